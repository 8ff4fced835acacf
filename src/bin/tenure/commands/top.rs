//! `tenure top`: shows names, holders and waiters live.
//!
//! One task follows etcd and updates a model in memory. The visible part of the model is drawn.

mod cells;
mod screen;
mod view;

use std::collections::BTreeMap;
use std::env;
use std::io::{self, IsTerminal as _, stdout};
use std::mem::ManuallyDrop;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use crossterm::event::{Event, EventStream};
use ratatui::DefaultTerminal;
use serde_json::{Value, json};
use tokio::task::LocalSet;
use tokio::time::{Interval, MissedTickBehavior, interval};
use tokio_stream::StreamExt as _;

use self::screen::{Now, Screen};
use self::view::View;
use super::list::object;
use super::session::interruptible;
use crate::args::{Common, Top};
use crate::cluster::live::Live;
use crate::cluster::live::listed::Name;
use crate::failure::{Exit, Failure, USAGE};
use crate::output::Output;
use crate::printable::masked;
use crate::process::signals::{ENDING, Signals};

/// The shortest time between two drawings, and between two questions for a lease.
const SHORTEST_DRAW_INTERVAL: Duration = Duration::from_millis(50);

/// The longest time between two drawings, because ages grow.
const LONGEST_DRAW_INTERVAL: Duration = Duration::from_millis(500);

/// In JSON.
const JSON_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) async fn top(common: &Common, top: Top, output: Output) -> Result<Exit, Failure> {
    check(&top, output)?;
    // What follows etcd runs beside the screen, and ends with it.
    LocalSet::new().run_until(watch(common, top, output)).await
}

fn check(top: &Top, output: Output) -> Result<(), Failure> {
    match output {
        Output::Text if top.count.is_some() => Err(Failure::new(USAGE, "top: --count needs --json")),
        Output::Text if !stdout().is_terminal() => {
            Err(Failure::new(USAGE, "top: no terminal to draw on; use --json, which prints a document a second"))
        }
        _ => Ok(()),
    }
}

async fn watch(common: &Common, top: Top, output: Output) -> Result<Exit, Failure> {
    let mut signals = Signals::listen(&ENDING)?;
    let live = tokio::select! {
        live = Live::start(common, &top.scope) => live?,
        signal = signals.next() => return Ok(Exit::by(signal)),
    };
    match output {
        Output::Text => show(live, &top.scope.prefix, signals).await,
        Output::Json => interruptible(&mut signals, print(live, top.count, output)).await,
    }
}

async fn show(mut live: Live, prefix: &str, mut signals: Signals) -> Result<Exit, Failure> {
    let title = format!("tenure top {prefix}").trim_end().to_owned();
    let title = format!("{title} @ {}", masked(&live.reader.endpoints));
    let colour = env::var_os("NO_COLOR").is_none_or(|value| value.is_empty());
    let screen = Screen { title, colour };
    let mut view = View::default();
    let mut terminal = Fullscreen::enter()?;
    let mut keys = EventStream::new();

    // A key draws at once. Changes in etcd wait for the next tick, since a busy cluster has too many.
    let mut ticks = ticks(SHORTEST_DRAW_INTERVAL);
    let mut changed = true;
    let mut drawn = Instant::now();
    let mut wanted = Vec::new();
    loop {
        let draws = tokio::select! {
            biased;
            signal = signals.next() => return Ok(Exit::by(signal)),
            key = keys.next() => match key {
                Some(Ok(Event::Key(key))) if view.key(key).is_break() => return Ok(Exit::SUCCESS),
                // A change of the size, too.
                Some(Ok(_)) => true,
                Some(Err(error)) => return Err(error.into()),
                None => return Ok(Exit::SUCCESS),
            },
            _ = ticks.tick() => {
                live.ask(&wanted);
                changed || drawn.elapsed() >= LONGEST_DRAW_INTERVAL
            }
            () = live.hear() => {
                changed = true;
                false
            }
        };

        if draws {
            changed = false;
            drawn = Instant::now();
            live.tick();
            let now = Now { wall: SystemTime::now(), instant: drawn, away: live.away.as_ref() };
            terminal.0.draw(|frame| wanted = screen.draw(frame, &live.model, &mut view, &now))?;
            // However long that took, etcd is heard before the next time.
            ticks.reset();
        }
    }
}

/// Prints a document a second: `count` of them, or without end.
async fn print(mut live: Live, count: Option<u64>, output: Output) -> Result<Exit, Failure> {
    let mut periods = ticks(JSON_INTERVAL);
    let mut asks = ticks(SHORTEST_DRAW_INTERVAL);
    // The first one comes at once.
    periods.tick().await;
    let mut left = count;
    while left != Some(0) {
        tokio::select! {
            biased;
            _ = periods.tick() => {
                live.tick();
                let document = document(&live);
                output.line("", &document).await?;
                left = left.map(|left| left - 1);
            }
            _ = asks.tick() => {
                live.ask_for_holders();
                asks.reset();
            }
            () = live.hear() => {}
        }
    }
    Ok(Exit::SUCCESS)
}

fn document(live: &Live) -> Value {
    let model = &live.model;
    let name = |name: &Name| {
        let holder = |place| object(place, &model.sessions, model.lease(place.waiter.lease()));
        json!({
            "name": name.queue.name,
            "kind": name.kind,
            "holders": name.queue.holders().map(holder).collect::<Vec<_>>(),
            "waiting": name.queue.waiting(),
            "handoffs_per_second": model.rate(name.handoffs()),
        })
    };
    json!({
        "time": SystemTime::now().duration_since(UNIX_EPOCH).ok().map(|time| time.as_secs()),
        "revision": model.revision,
        "away": live.away.as_ref().map(|(why, _)| why),
        "names": model.names().map(name).collect::<Vec<_>>(),
        "jobs": model.jobs.names().map(|name| (name, model.job(name))).collect::<BTreeMap<_, _>>(),
    })
}

fn ticks(period: Duration) -> Interval {
    let mut ticks = interval(period);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    ticks
}

/// The terminal, until this is dropped. A panic also restores it.
///
/// If the terminal has closed, ratatui's own `drop` and `restore` print an error on it, which panics.
struct Fullscreen(ManuallyDrop<DefaultTerminal>);

impl Fullscreen {
    fn enter() -> io::Result<Self> {
        let terminal = ratatui::try_init();
        if terminal.is_err() {
            let _ = ratatui::try_restore();
        }
        Ok(Self(ManuallyDrop::new(terminal?)))
    }
}

impl Drop for Fullscreen {
    fn drop(&mut self) {
        let _ = self.0.show_cursor();
        let _ = ratatui::try_restore();
    }
}
