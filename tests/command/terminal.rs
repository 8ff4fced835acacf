//! `tenure lock` at a terminal, alone and under a shell. `script` of util-linux provides the terminal.
#![cfg(target_os = "linux")]

use std::path::Path;
use std::process::Stdio;

use crate::common::command::{Running, program};
use crate::common::tools::TENURE;
use crate::common::{TestResult, World, equals, on_etcd, soon, today, until};
use tokio::io::AsyncWriteExt as _;
use tokio::process::{ChildStdin, Command};

/// In a command of `tenure`: fails once `tenure` is in the foreground.
const IN_BACKGROUND: &str = "read -r _ _ _ _ group _ _ owner _ </proc/$PPID/stat; [ $group != $owner ]";

/// Reports at once when a job stops. Without its line editor, which can lose what is typed before the prompt.
const SHELL: &str = "bash --norc --noediting -i -b";

/// Runs `script` in a terminal, with what is typed there.
fn in_terminal(world: &World, script: &str) -> TestResult<(Running, ChildStdin)> {
    let mut typing = program("script", world, &["-qec", script, "/dev/null"]);
    typing.stdin(Stdio::piped());
    let mut typing = Running::start(typing)?;
    let keys = typing.child.stdin.take().expect("it is piped");
    Ok((typing, keys))
}

/// As under a shell: what is typed is the command's, from its first moment, and Ctrl-C reaches it once.
#[tokio::test]
async fn the_command_has_the_terminal() -> TestResult {
    on_etcd(async |world: &World| {
        let script = "read word </dev/tty; trap 'echo interrupted; exit 3' INT; echo got \\$word; \
                      while :; do sleep 0.02; done";
        // In a pipeline, it gets the terminal when it reads.
        for (input, output, code) in [("", "", 3), ("", "| cat", 0), ("echo redirected |", "", 3)] {
            let lock = format!("{input} {TENURE} lock name -- sh -c \"{script}\" {output}");
            let (mut typing, mut keys) = in_terminal(world, &lock)?;
            keys.write_all(b"hello\n").await?;
            typing.says("got hello").await?;
            keys.write_all(b"\x03").await?;
            let mut said = String::new();
            while let Some(line) = soon("it ends", typing.lines.next_line()).await? {
                said.push_str(&line);
            }
            assert_eq!(said.matches("interrupted").count(), 1, "{said}");
            typing.ends_with(code).await?;
        }
        Ok(())
    })
    .await
}

/// Otherwise a loop that retries would start the job again.
#[tokio::test]
async fn ctrl_c_ends_the_script_while_the_processes_of_a_failed_command_end() -> TestResult {
    on_etcd(async |world: &World| {
        for (hold, script, note) in [
            ("lock name", "sleep 600 & exit 3", "waiting up to 10s"),
            ("elect office value", r#"trap \"\" TERM; sleep 600 & exit 3"#, "Ctrl-C kills them"),
        ] {
            let around = format!("bash -c '{TENURE} {hold} -- sh -c \"{script}\"; echo after'");
            let (mut typing, mut keys) = in_terminal(world, &around)?;
            while !typing.line().await?.contains(note) {}
            keys.write_all(b"\x03").await?;
            while let Some(line) = soon("it ends", typing.lines.next_line()).await? {
                assert!(!line.contains("after"), "{line}");
            }
            typing.ends_with(130).await?;
        }
        Ok(())
    })
    .await
}

/// A script that was started without a shell, as in a container, has nobody who could continue it after Ctrl-Z.
#[tokio::test]
async fn the_command_continues_after_ctrl_z_if_no_shell_could_continue_it() -> TestResult {
    on_etcd(async |world: &World| {
        let script = "echo ready; read word; echo got \\$word";
        let around = format!("bash -c '{TENURE} lock name -- sh -c \"{script}\"; echo after'");
        let (mut typing, mut keys) = in_terminal(world, &around)?;
        typing.says("ready").await?;
        keys.write_all(b"\x1ahello\n").await?;
        typing.says("got hello").await?;
        typing.says("after").await?;
        typing.ends_with(0).await
    })
    .await
}

#[tokio::test]
async fn a_shell_stops_and_continues_the_command() -> TestResult {
    on_etcd(async |world: &World| {
        let (mut typing, mut keys) = in_terminal(world, SHELL)?;
        let script = "echo ready; read word; echo got $word; read word; echo got $word";
        keys.write_all(format!("{TENURE} lock --ttl=60s name -- sh -c '{script}'\n").as_bytes()).await?;
        typing.says("ready").await?;
        for _ in 0..2 {
            keys.write_all(b"\x1a").await?;
            while !typing.line().await?.contains("name: stopped; continue within ") {}
            keys.write_all(b"fg\nhello\n").await?;
            typing.says("got hello").await?;
        }
        keys.write_all(b"exit\n").await?;
        typing.ends_with(0).await
    })
    .await
}

/// Bash continues a job with a signal only if the job has stopped.
#[tokio::test]
async fn a_background_command_reads_once_it_is_in_the_foreground() -> TestResult {
    on_etcd(async |world: &World| {
        let (mut typing, mut keys) = in_terminal(world, SHELL)?;
        let script = format!("echo ready; while {IN_BACKGROUND}; do sleep 0.02; done; read word; echo got $word");
        keys.write_all(format!("{TENURE} lock --ttl=60s name -- sh -c '{script}' &\n").as_bytes()).await?;
        typing.says("ready").await?;
        keys.write_all(b"fg\nhello\n").await?;
        typing.says("got hello").await?;

        // It stops if it reads before, although neither its input nor its output is the terminal.
        let script = "read word </dev/tty; echo got $word >/dev/tty";
        let redirected = format!("{TENURE} lock --ttl=60s name -- sh -c '{script}' </dev/null >/dev/null &\n");
        keys.write_all(redirected.as_bytes()).await?;
        while !typing.line().await?.contains("Stopped") {}
        keys.write_all(b"fg\nhello\n").await?;
        typing.says("got hello").await?;
        keys.write_all(b"exit\n").await?;
        typing.ends_with(0).await
    })
    .await
}

/// In a terminal, a script of Bash that runs `tenure`, and then continues unless it was interrupted.
fn script_around_it(world: &World) -> TestResult<(Running, ChildStdin)> {
    let lock = format!("{TENURE} lock name -- sh -c \"echo parent \\$PPID; exec sleep 100\"");
    in_terminal(world, &format!("bash -c '{lock}; echo continued'"))
}

/// Bash continues a script if the interrupted command returns an exit code.
#[tokio::test]
async fn ctrl_c_ends_the_script_around_it() -> TestResult {
    on_etcd(async |world: &World| {
        for waits in [false, true] {
            let guard = if waits { Some(world.session().await?.mutex("name").lock().await?) } else { None };
            let (mut typing, mut keys) = script_around_it(world)?;
            if waits {
                equals("it queues", 2, async || world.keys("name/").await.len()).await;
            } else {
                while !typing.line().await?.contains("parent") {}
            }
            keys.write_all(b"\x03").await?;
            while let Some(line) = soon("it ends", typing.lines.next_line()).await? {
                assert!(!line.contains("continued"), "{line}");
            }
            typing.ends_with(130).await?;
            assert_eq!(world.keys("name/").await.len(), usize::from(waits));
            drop(guard);
        }
        Ok(())
    })
    .await
}

#[tokio::test]
async fn an_interrupt_of_it_alone_does_not_end_the_script_around_it() -> TestResult {
    on_etcd(async |world: &World| {
        let (mut typing, _keys) = script_around_it(world)?;
        let parent = typing.line().await?;
        let parent = parent.trim().rsplit(' ').next().ok_or("it names its parent")?;
        assert!(Command::new("kill").args(["-INT", parent]).status().await?.success());
        while !typing.line().await?.contains("continued") {}
        typing.ends_with(0).await
    })
    .await
}

/// Only `tenure` gets Ctrl-Z if the command does not have the terminal.
#[tokio::test]
async fn ctrl_z_stops_a_command_with_redirected_output() -> TestResult {
    on_etcd(async |world: &World| {
        let (mut typing, mut keys) = in_terminal(world, SHELL)?;
        let script = "trap \"echo continued; exit\" CONT; echo ready; while :; do sleep 0.02; done";
        for redirected in [">/dev/null", "| cat", "</dev/null >/dev/null"] {
            // Not `sh`: some cannot stop while they start a process.
            let lock = format!("{TENURE} lock --ttl=60s name -- bash -c 'exec >/dev/tty; {script}' {redirected}\n");
            keys.write_all(lock.as_bytes()).await?;
            typing.says("ready").await?;
            keys.write_all(b"\x1a").await?;
            while !typing.line().await?.contains("name: stopped; continue within ") {}
            keys.write_all(b"fg\n").await?;
            typing.says("continued").await?;
        }
        keys.write_all(b"exit\n").await?;
        typing.ends_with(0).await
    })
    .await
}

/// While one command of a script has the terminal, another one that needs it waits.
#[tokio::test]
async fn two_commands_of_a_script_read_one_after_the_other() -> TestResult {
    on_etcd(async |world: &World| {
        let read = "read word </dev/tty; echo got $word";
        let second = format!("until {IN_BACKGROUND}; do sleep 0.02; done; echo ready; {read}");
        let lock = |name, script: &str| format!("{TENURE} lock {name} -- sh -c \"{}\" &", script.replace('$', "\\$"));
        let (mut typing, mut keys) = in_terminal(world, SHELL)?;
        let script = format!("{} {} wait; echo after", lock("a", read), lock("b", &second));
        keys.write_all(format!("bash -c '{script}'\n").as_bytes()).await?;
        typing.says("ready").await?;
        for word in ["one", "two"] {
            keys.write_all(format!("{word}\n").as_bytes()).await?;
            typing.says(&format!("got {word}")).await?;
        }
        typing.says("after").await?;
        keys.write_all(b"exit\n").await?;
        typing.ends_with(0).await
    })
    .await
}

/// The inner `tenure` asks the outer one, which has the terminal.
#[tokio::test]
async fn a_command_below_two_locks_gets_the_terminal() -> TestResult {
    on_etcd(async |world: &World| {
        let inner = format!("{TENURE} lock b -- sh -c \"read word </dev/tty; echo got \\$word\"; true");
        let (mut typing, mut keys) = in_terminal(world, &format!("{TENURE} lock a -- sh -c '{inner}' | cat"))?;
        keys.write_all(b"hello\n").await?;
        typing.says("got hello").await?;
        typing.ends_with(0).await
    })
    .await
}

/// The kernel does not stop a process group that no shell can continue. It would wait for ever, and keep the lock.
#[tokio::test]
async fn a_command_that_no_shell_can_give_the_terminal_ends() -> TestResult {
    on_etcd(async |world: &World| {
        let (mut typing, mut keys) = in_terminal(world, SHELL)?;
        let script = format!("{TENURE} lock name -- sh -c \"read word </dev/tty\"; echo ended by $?");
        keys.write_all(format!("(sh -c '{script}' &)\n").as_bytes()).await?;
        typing.says("ended by 129").await?;
        keys.write_all(b"exit\n").await?;
        typing.ends_with(0).await
    })
    .await
}

/// As `psql | less`, if `psql` asks for a password.
#[tokio::test]
async fn a_pager_gets_the_terminal_after_the_command() -> TestResult {
    on_etcd(async |world: &World| {
        let (mut typing, mut keys) = in_terminal(world, SHELL)?;
        let script = "read word </dev/tty; while echo $word; do sleep 0.02; done";
        let pager = "read word; echo got $word; for i in 1 2; do read word </dev/tty; echo got $word; done";
        let line = format!("{TENURE} lock --ttl=60s name -- sh -c '{script}' | sh -c '{pager}'\none\n");
        keys.write_all(line.as_bytes()).await?;
        typing.says("got one").await?;
        while !typing.line().await?.contains("Stopped") {}
        keys.write_all(b"fg\ntwo\n").await?;
        typing.says("got two").await?;
        keys.write_all(b"three\n").await?;
        typing.says("got three").await?;
        keys.write_all(b"exit\n").await?;
        typing.ends_with(0).await
    })
    .await
}

#[tokio::test]
async fn ctrl_c_during_the_release_ends_the_script_around_it() -> TestResult {
    on_etcd(async |world: &World| {
        for command in ["lock --ttl=3s name", "once --ttl=3s --keep=3s report monday"] {
            let lock = format!("{TENURE} {command} -- sh -c \"echo process \\$\\$; read word\"");
            let (mut typing, mut keys) = in_terminal(world, &format!("bash -c '{lock}; echo continued'"))?;
            let process = typing.line().await?;
            let process = process.trim().rsplit(' ').next().ok_or("it names its process")?;
            world.etcd.pause(0)?;
            keys.write_all(b"end\n").await?;
            until("the command has ended", async || !Path::new("/proc").join(process).exists()).await;
            keys.write_all(b"\x03").await?;
            while let Some(line) = soon("it ends", typing.lines.next_line()).await? {
                assert!(!line.contains("continued"), "{line}");
            }
            typing.ends_with(130).await?;
            world.etcd.resume(0)?;
        }
        Ok(())
    })
    .await
}

/// While a shell reads a line, the terminal has the settings of its editor.
#[tokio::test]
async fn the_settings_of_the_shell_are_not_restored() -> TestResult {
    on_etcd(async |world: &World| {
        let (mut typing, mut keys) = in_terminal(world, "bash --norc -i")?;
        let script = format!("echo ready; while {IN_BACKGROUND}; do sleep 0.02; done; kill -KILL $$");
        let script = script.replace('$', "\\$");
        let around = format!("{TENURE} lock --ttl=60s name -- sh -c \"{script}\"; stty -a | grep -o .icanon");
        keys.write_all(format!("bash -c '{around}' &\n").as_bytes()).await?;
        typing.says("ready").await?;
        keys.write_all(b"fg\n").await?;
        typing.says(" icanon").await?;
        keys.write_all(b"exit\n").await?;
        typing.ends_with(0).await
    })
    .await
}

/// ssh breaks, and the migration takes longer to stop than a server takes to survive SIGHUP.
#[tokio::test]
async fn a_job_that_stops_because_its_terminal_has_gone_is_not_done() -> TestResult {
    on_etcd(async |world: &World| {
        let script =
            r#"trap "trap \"\" HUP; sleep 1.5; exit 0" HUP; echo ready; exec 2>&-; while :; do sleep 0.02; done"#;
        // The kernel signals the leader of the session, and the foreground when that has ended.
        for (slot, start) in
            [(&*format!("as leader {}", today()), "exec"), (&*format!("below a script {}", today()), "")]
        {
            let (mut typing, _keys) =
                in_terminal(world, &format!("{start} {TENURE} once job '{slot}' -- sh -c '{script}'; :"))?;
            typing.says("ready").await?;
            typing.child.kill().await?;
            let again = soon("the next try", world.session().await?.once("job").run(slot, async || ())).await?;
            assert!(again.is_some(), "{slot}");
        }
        crate::fleet::forget_all(world).await
    })
    .await
}

#[tokio::test]
async fn a_job_that_ignores_the_end_of_its_terminal_is_done() -> TestResult {
    on_etcd(async |world: &World| {
        let script = r#"trap "" HUP; sleep 1.5; echo ready; read word; sleep 2"#;
        let (mut typing, _keys) =
            in_terminal(world, &format!("exec {TENURE} once job {} -- sh -c '{script}'", today()))?;
        typing.says("ready").await?;
        typing.child.kill().await?;
        let again = soon("the next try", world.session().await?.once("job").run(today(), async || ())).await?;
        assert!(again.is_none());
        crate::fleet::forget_all(world).await
    })
    .await
}
