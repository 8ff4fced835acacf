//! Random faults on a real cluster: the promises hold for real processes, too. It runs only with `--ignored` or
//! `--include-ignored`.
//!
//! Four worker processes use every kind of lock, several locks at once, numbers, elections with and without priorities,
//! transfers, requests to release and observers. The commands `tenure` and `etcdctl` take part.
//! The cluster has three members. Members, workers
//! and their connections are killed, paused, cut and slowed down, and the database is full for a while. One worker
//! reaches the cluster through etcd's own `grpc-proxy`, another one through its `gateway`, and a third through proxies
//! that sometimes answer by themselves. Each worker also has a session that connects by itself, to members that can
//! half work. All events are recorded in one history, and a checker reads it afterwards. It also demands that every
//! kind of request has succeeded now and then, since a kind that always fails breaks no other promise.
//!
//! | variable | meaning |
//! |---|---|
//! | `TENURE_CHAOS_SECONDS` | the duration |
//! | `TENURE_SEED` | the seed of the faults. Two runs with the same seed still differ, because the machine's timing does |
//! | `TENURE_CHAOS_FAULTS` | the kinds of faults, such as `FullDatabase,RestartProxy`. All by default |
//! | `TENURE_CHAOS_OLDER` | this program as an older commit has it. Half of the workers run it. `scripts/soak --beside` sets it |
//! | `TENURE_CHAOS_LONG` | the workers and `etcdctl` only wait in one long queue. It needs older workers. `scripts/soak --beside` sets it for its second run |
//! | `TENURE_CHAOS_KEEP` | keeps the history and all logs. A run that fails always keeps them, and prints where they are |
//!
//! `cargo test --test chaos -- --check FILE` checks a history again.
//!
//! A proxy of the test delays and cuts connections. `tc netem` would need a kernel module that many machines do not
//! have. Restored snapshots and deleted data are no faults here, since the checker reads one history:
//! `tests/faults/restored_often.rs` has them.

mod check;
mod commands;
mod datagrams;
mod duty;
mod faults;
mod figures;
mod gateway;
#[path = "../common/grpc_proxy.rs"]
mod grpc_proxy;
mod held;
mod history;
mod leaders;
mod locks;
mod long;
#[path = "../common/mesh.rs"]
mod mesh;
mod numbers;
#[path = "../common/proxy.rs"]
mod proxy;
mod requests;
#[path = "../common/secured.rs"]
mod secured;
mod shares;
mod stage;
mod steady;
mod store;
mod together;
#[path = "../common/tools.rs"]
mod tools;
#[path = "../common/tries.rs"]
mod tries;
mod work;
mod worker;

use std::env;
use std::fs::{self, File};
use std::io::{BufWriter, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use libtest_mimic::{Arguments, Trial};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::check::measures::Measures;
use crate::check::{RECOVERY, Violation};
use crate::faults::Injector;
use crate::figures::Figures;
use crate::history::{Event, Nanos, What};
use crate::stage::{Result, SLOTS, Stage};
use crate::store::Store;
use crate::worker::Workload;

const TTL: Duration = Duration::from_secs(3);

const SECONDS: u64 = 10;

fn main() -> ExitCode {
    if let Ok(config) = env::var(worker::VARIABLE) {
        worker::main(&config);
        return ExitCode::SUCCESS;
    }
    let arguments: Vec<String> = env::args().skip(1).collect();
    if let [option, file] = arguments.as_slice()
        && option == "--check"
    {
        return check_again(Path::new(file));
    }
    // It is long, and measures time.
    let chaos = Trial::test("chaos", || Ok(direct()?)).with_ignored_flag(true);
    libtest_mimic::run(&Arguments::from_args(), vec![chaos]).exit_code()
}

fn direct() -> Result {
    let number = |variable| env::var(variable).ok().map(|value| value.parse::<u64>()).transpose();
    let seed = number("TENURE_SEED")?.unwrap_or(1);
    let length = Duration::from_secs(number("TENURE_CHAOS_SECONDS")?.unwrap_or(SECONDS));
    println!("chaos: seed {seed}, {} s (TENURE_SEED, TENURE_CHAOS_SECONDS)", length.as_secs());
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    runtime.block_on(async {
        tokio::select! {
            outcome = play(seed, length) => outcome,
            () = interrupted() => Err("interrupted".into()),
        }
    })
}

async fn interrupted() {
    use tokio::signal::unix::{SignalKind, signal};
    let mut terminated = signal(SignalKind::terminate()).expect("signals can be heard");
    tokio::select! {
        _ = tokio::signal::ctrl_c() => {}
        _ = terminated.recv() => {}
    }
}

async fn play(seed: u64, length: Duration) -> Result {
    let workload = if env::var_os("TENURE_CHAOS_LONG").is_some() { Workload::LongQueue } else { Workload::Mixed };
    let stage = Arc::new(Stage::build(seed, TTL, workload).await?);
    if workload == Workload::LongQueue {
        stage.note(What::LongQueue);
    }
    let played = act(&stage, seed, length).await;
    let mut events = stage.close();
    events.sort_by_key(|event| event.at);
    let violations = check::check(&events, nanos(TTL));
    println!("{}", Figures::of(&events));
    println!("{}", Measures::of(&events, nanos(TTL)));
    let passed = played.is_ok() && violations.is_empty();
    if passed && env::var_os("TENURE_CHAOS_KEEP").is_none() {
        return Ok(());
    }
    let dir = keep(&stage, seed, &events, &violations)?;
    println!("the history and the logs are in {}", dir.display());
    report(&violations);
    played?;
    if passed {
        return Ok(());
    }
    Err(format!("{} violations, with seed {seed}: see {}", violations.len(), dir.display()).into())
}

async fn act(stage: &Arc<Stage>, seed: u64, length: Duration) -> Result {
    let store = Store::new(stage).await?;
    let (follow, compact, probe) = (store.clone().follow(), store.clone().compact(), store.clone().probe());
    let scribes = [tokio::spawn(follow), tokio::spawn(compact), tokio::spawn(probe)];
    for slot in 0..SLOTS {
        stage.start(slot)?;
    }
    let over = CancellationToken::new();
    let faults = faults::chosen(&env::var("TENURE_CHAOS_FAULTS").unwrap_or_default());
    let injector = Arc::new(Injector::new(stage.clone(), store.clone(), faults, over.clone()));
    let injecting = injector.run(fastrand::Rng::with_seed(seed));
    let commanding = tokio::spawn({
        let (stage, over) = (stage.clone(), over.clone());
        async move {
            match stage.workload {
                Workload::Mixed => commands::turns(&stage, over).await,
                Workload::LongQueue => commands::long_turns(&stage, over).await,
            }
        }
    });
    let (mut injecting, begun) = (std::pin::pin!(injecting), Instant::now());
    loop {
        tokio::select! {
            outcome = &mut injecting => break outcome?,
            () = sleep(Duration::from_secs(10)) => {}
        }
        println!(
            "chaos: {} of {} s, {}",
            begun.elapsed().as_secs(),
            length.as_secs(),
            Figures::of(&stage.history()).short()
        );
        if begun.elapsed() >= length {
            over.cancel();
        }
    }
    proxy::all_answer(&stage.etcd).await;
    stage.note(What::Healed);
    commanding.await?;
    let deserter = stage.deserter();
    stage.finish();
    let limit = 2 * stage.ttl + Duration::from_nanos(RECOVERY);
    let ended = async {
        while !stage.all_ended() {
            sleep(Duration::from_millis(50)).await;
        }
    };
    // Those that do not finish are found by the check.
    tokio::join!(timeout(limit + Duration::from_nanos(RECOVERY), ended), commands::last_turn(stage, limit)).0.ok();
    stage.note(store.remains(limit).await?);
    store.catch_up().await?;
    for scribe in &scribes {
        scribe.abort();
    }
    deserter.map_or(Ok(()), |deserter| Err(deserter.into()))
}

fn nanos(duration: Duration) -> Nanos {
    u64::try_from(duration.as_nanos()).expect("it is short")
}

/// Keeps what is needed to find out what happened.
fn keep(stage: &Stage, seed: u64, events: &[Event], violations: &[Violation]) -> Result<PathBuf> {
    let target = Path::new(env!("CARGO_TARGET_TMPDIR")).parent().expect("it is in the target directory");
    let dir = target.join("chaos").join(format!("{seed}-{}", std::process::id()));
    fs::create_dir_all(&dir)?;
    stage.copy_logs(&dir)?;
    let mut history = BufWriter::new(File::create(dir.join("history.jsonl"))?);
    for event in events {
        serde_json::to_writer(&mut history, event)?;
        history.write_all(b"\n")?;
    }
    history.flush()?;
    let mut notes = format!("seed {seed}\n");
    for violation in violations {
        notes += &format!("{violation}\n");
    }
    fs::write(dir.join("violations"), notes)?;
    Ok(dir)
}

fn report(violations: &[Violation]) {
    violations.iter().take(50).for_each(|violation| println!("VIOLATED {violation}"));
}

fn check_again(file: &Path) -> ExitCode {
    let text = fs::read_to_string(file).expect("the history can be read");
    let events: Vec<Event> = text.lines().map(|line| serde_json::from_str(line).expect("an event a line")).collect();
    let violations = check::check(&events, nanos(TTL));
    println!("{}\n{}", Figures::of(&events), Measures::of(&events, nanos(TTL)));
    report(&violations);
    if violations.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
