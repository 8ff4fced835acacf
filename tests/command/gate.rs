//! The command starts only when its kill helper knows its group and its deadline, wherever `tenure` is held up.
#![cfg(all(target_os = "linux", target_env = "gnu"))]

use std::fs;
use std::path::Path;
use std::process::Stdio;

use futures_util::future::try_join_all;
use tempfile::TempDir;

use crate::cli::output;
use crate::common::command::{program, tenure};
use crate::common::proxy::Mode;
use crate::common::tools::{self, TENURE};
use crate::common::{Detour, TestResult, World, on_etcd, soon, until};
use crate::fleet::forget_all;
use crate::late_helper::library;
use crate::processes::{PATIENT, Script, lives};

/// A library that stops `tenure` at the moments that `STOP` names, and delays one thread at those that `SLOW` names.
/// `LAG` delays each message for the helper. Each stop leaves a file with the name of its moment, and a launcher that
/// waits leaves one, too.
const HOLD_UP: &str = r#"
    #define _GNU_SOURCE
    #include <dlfcn.h>
    #include <errno.h>
    #include <fcntl.h>
    #include <signal.h>
    #include <stdlib.h>
    #include <string.h>
    #include <sys/prctl.h>
    #include <unistd.h>
    #define NEXT(name) ((typeof(name) *)dlsym(RTLD_NEXT, #name))

    static int is_launcher;
    static int launches(char *const *args) { return args[1] && !strcmp(args[1], "__exec-as-child-of"); }
    __attribute__((constructor)) void begin(int count, char **args) { is_launcher = launches(args); }

    static int is_watchdog(void) {
        char name[16];
        return !prctl(PR_GET_NAME, name) && !strcmp(name, "watchdog");
    }
    static void note(const char *what) { close(creat(what, 0600)); }
    static void reach(const char *moment) {
        if (strstr(getenv("SLOW") ?: "", moment)) sleep(11);
        if (strstr(getenv("STOP") ?: "", moment) && access(moment, F_OK)) {
            note(moment);
            raise(SIGSTOP);
        }
    }

    int posix_spawnp(pid_t *id, const char *file, void *actions, void *settings, char **args, char **variables) {
        if (launches(args)) reach("before-start");
        int error = NEXT(posix_spawnp)(id, file, actions, settings, args, variables);
        if (launches(args)) reach("after-start");
        return error;
    }
    // The gate gets the byte 0, and tokio's signal handler sends a 1.
    static int opens(const char *bytes, size_t length) { return length == 1 && !*bytes && is_watchdog(); }
    ssize_t send(int socket, const void *bytes, size_t length, int flags) {
        if (opens(bytes, length)) reach("before-opening");
        ssize_t sent = NEXT(send)(socket, bytes, length, flags);
        if (opens(bytes, length)) reach("after-opening");
        return sent;
    }
    ssize_t write(int file, const void *bytes, size_t length) {
        // Older versions of Rust open the gate with this call.
        if (opens(bytes, length)) return send(file, bytes, length, 0);
        if (length == 12 && is_watchdog()) reach("before-deadline");
        if (length == 12 && is_watchdog() && getenv("LAG")) usleep(150000);
        return NEXT(write)(file, bytes, length);
    }
    // A signal interrupts the first wait of each launcher.
    ssize_t recv(int socket, void *bytes, size_t length, int flags) {
        static int calls;
        if (is_launcher && !calls++) {
            errno = EINTR;
            return -1;
        }
        if (is_launcher) note("waiting");
        return NEXT(recv)(socket, bytes, length, flags);
    }
"#;

/// The work prints its id, and lives until the input of `tenure` ends.
const PLAIN: &str = "touch ran; echo $$; read word; true";

/// The same in a session of its own, as below `su -c`.
const STEP: &str = "setsid --fork --wait sh -c 'touch ran; echo $$; read word'; true";

/// A `tenure` that loads [`HOLD_UP`].
struct HeldUp<'a> {
    world: &'a World,
    script: Script,
    detour: Detour,
    dir: TempDir,
    prefix: String,
}

impl<'a> HeldUp<'a> {
    /// `variable` is for the library. Its command ignores SIGTERM, so only the gate keeps it from starting.
    fn start(world: &'a World, library: &Path, hold: &str, variable: &str, work: &str) -> TestResult<Self> {
        let (dir, detour) = (tempfile::tempdir()?, world.detour()?);
        let name = dir.path().file_name().ok_or("it has a name")?.to_string_lossy().replace('.', "");
        let line = format!("{} --ttl=10s {PATIENT} --endpoints={}", hold.replace("NAME", &name), detour.endpoint);
        let mut command = program("env", world, &["--ignore-signal=TERM", variable, TENURE]);
        command.args(line.split(' ')).env("LD_PRELOAD", library).current_dir(&dir);
        Ok(Self { world, script: Script::start(command, work)?, detour, dir, prefix: format!("{name}/") })
    }

    fn has(&self, file: &str) -> bool {
        self.dir.path().join(file).exists()
    }

    async fn stops(&self, moment: &str) -> TestResult {
        let stat = format!("/proc/{}/stat", self.script.running.child.id().ok_or("it has ended")?);
        let is_stopped = || fs::read_to_string(&stat).is_ok_and(|stat| stat.contains(") T "));
        until(&format!("it stops {moment}"), async || self.has(moment) && is_stopped()).await;
        Ok(())
    }

    /// Lets no renewal pass any more, and waits until the only lease has less than so many seconds left.
    async fn runs_down_to(&self, seconds: i64) {
        self.detour.link.set(Mode::Freeze);
        let lease = self.world.leases().await[0];
        let left = async || self.world.client().lease_time_to_live(lease, None).await.unwrap().ttl();
        until("the lease runs down", async || left().await < seconds).await;
    }

    async fn expires(&self) {
        until("the hold has ended", async || self.world.keys(&self.prefix).await.is_empty()).await;
    }

    /// Continues `tenure`, which has to give up without having started the work.
    async fn gives_up(&mut self) -> TestResult {
        until("the launcher waits", async || self.has("waiting") || self.has("ran")).await;
        assert!(!self.has("ran"), "the work has begun");
        self.script.running.signal("-CONT").await?;
        self.script.running.ends_with(125).await?;
        assert_eq!(soon("all processes have ended", self.script.running.lines.next_line()).await?, None);
        assert!(!self.has("ran"), "the work has begun");
        Ok(())
    }
}

#[tokio::test]
async fn no_work_begins_if_tenure_is_stopped_before_it_opens_the_gate() -> TestResult {
    on_etcd(async |world| {
        let library = library(world, HOLD_UP).await?;
        let case = async |(hold, moment, work)| -> TestResult {
            // If the gate opened, `tenure` would never end.
            let mut held = HeldUp::start(world, &library, hold, &format!("STOP={moment},after-opening"), work)?;
            held.stops(moment).await?;
            held.expires().await;
            held.gives_up().await?;
            held.script.note("tenure: lost").await.map(drop)
        };
        let cases = [
            ("lock NAME", "after-start", PLAIN),
            ("elect NAME value", "after-start", STEP),
            // The watchdog has read the time that is left, and that is wrong after the stop.
            ("once --keep=7d NAME monday", "before-deadline", PLAIN),
        ];
        try_join_all(cases.map(case)).await?;
        forget_all(world).await
    })
    .await
}

/// The second stop gives the launcher the time to start the work.
#[tokio::test]
async fn no_work_begins_after_a_stop_before_the_start_that_outlasts_the_lease() -> TestResult {
    on_etcd(async |world| {
        let library = library(world, HOLD_UP).await?;
        let mut held = HeldUp::start(world, &library, "lock NAME", "STOP=before-start,after-start", PLAIN)?;
        held.stops("before-start").await?;
        held.expires().await;
        held.script.running.signal("-CONT").await?;
        held.stops("after-start").await?;
        held.gives_up().await?;
        held.script.note("tenure: lost").await.map(drop)
    })
    .await
}

#[tokio::test]
async fn no_work_begins_when_sigterm_is_due() -> TestResult {
    on_etcd(async |world| {
        let library = library(world, HOLD_UP).await?;
        let mut held = HeldUp::start(world, &library, "lock NAME", "STOP=after-start,after-opening", PLAIN)?;
        held.stops("after-start").await?;
        held.runs_down_to(2).await;
        held.gives_up().await?;
        // On a busy machine, SIGKILL can be due by now.
        let notes = held.script.last_notes().await?;
        assert!(notes.matches("sending SIGTERM").count() == 1 || notes.contains("tenure: lost"), "{notes}");
        held.detour.link.set(Mode::Pass);
        forget_all(world).await
    })
    .await
}

#[tokio::test]
async fn the_work_ends_in_time_if_tenure_is_stopped_as_the_gate_opens() -> TestResult {
    on_etcd(async |world| {
        let library = library(world, HOLD_UP).await?;
        let after = async |work| -> TestResult {
            let mut held = HeldUp::start(world, &library, "lock NAME", "STOP=after-opening", work)?;
            let work = held.script.running.line().await?;
            held.expires().await;
            assert!(!lives(&work), "it works beside the next holder");
            held.script.running.signal("-CONT").await?;
            held.script.running.ends_with(125).await
        };
        let before = async {
            let mut held = HeldUp::start(world, &library, "lock NAME", "STOP=before-opening", PLAIN)?;
            held.stops("before-opening").await?;
            held.expires().await;
            held.gives_up().await
        };
        tokio::try_join!(after(PLAIN), after(STEP), before).map(drop)
    })
    .await
}

/// The helper gets a time, not an instant. So the first stop makes that time too long.
#[tokio::test]
async fn the_work_ends_in_time_after_a_short_stop_and_a_long_one() -> TestResult {
    on_etcd(async |world| {
        let library = library(world, HOLD_UP).await?;
        let mut held = HeldUp::start(world, &library, "lock NAME", "STOP=before-deadline,after-opening", PLAIN)?;
        held.stops("before-deadline").await?;
        held.runs_down_to(7).await;
        held.script.running.signal("-CONT").await?;
        held.stops("after-opening").await?;
        let work = held.script.running.line().await?;
        held.expires().await;
        assert!(!lives(&work), "it works beside the next holder");
        held.detour.link.set(Mode::Pass);
        held.script.running.signal("-CONT").await?;
        held.script.running.ends_with(125).await
    })
    .await
}

/// The lease is renewed meanwhile. Nor may the gate wait for ever for a message that is not late.
#[tokio::test]
async fn a_start_that_takes_longer_than_the_ttl_kills_no_work() -> TestResult {
    on_etcd(async |world| {
        let library = library(world, HOLD_UP).await?;
        let case = async |variable| -> TestResult {
            let work = "sleep 0.5; echo done";
            let mut held = HeldUp::start(world, &library, "lock NAME", variable, work)?;
            held.script.running.says("done").await?;
            held.script.running.ends_with(0).await
        };
        try_join_all(["SLOW=before-start", "SLOW=after-start", "LAG=on"].map(case)).await.map(drop)
    })
    .await
}

#[tokio::test]
async fn the_command_inherits_no_descriptor_of_the_gate() -> TestResult {
    on_etcd(async |world| {
        let list = ["ls", "/proc/self/fd"];
        let alone = output(program("env", world, &list)).await?.stdout;
        for hold in [&["lock", "name", "--"][..], &["join", "name", "value", "--"]] {
            assert_eq!(output(tenure(world, &[hold, &list].concat())).await?.stdout, alone, "{hold:?}");
        }
        Ok(())
    })
    .await
}

/// Without Linux, the launcher is whatever file has the name of `tenure` by then. So it can be of another release.
#[tokio::test]
async fn the_arguments_of_the_launcher_keep_their_places() -> TestResult {
    let parent = std::process::id().to_string();
    for mark in ["4611686018427387904", ""] {
        let mut launcher = tools::command(TENURE);
        launcher.args(["__exec-as-child-of", &parent, "0", mark, "echo", "echo", "a"]).stdin(Stdio::null());
        assert_eq!(output(launcher).await?.stdout, b"echo a\n");
    }
    Ok(())
}
