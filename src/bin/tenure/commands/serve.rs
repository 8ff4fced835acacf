//! `tenure serve`: names, holders and waiters in a browser, and as metrics.
//!
//! One task keeps a model of the queues in etcd, and publishes what the pages show. The pages read only that. So a
//! visitor does not cause requests to etcd.

mod metrics;
mod news;
mod opened;
mod pages;
mod summary;

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use serde_json::{Value, json};
use tokio::sync::{mpsc, watch};
use tokio::task::LocalSet;
use tokio::time::{MissedTickBehavior, interval};

use self::pages::Question;
use self::summary::{Shown, Summary};
use super::list::{object, queues};
use super::listener::LimitedListener;
use crate::args::{Common, Serve};
use crate::cluster::live::Live;
use crate::cluster::live::model::Model;
use crate::cluster::partitions::of_group;
use crate::failure::{Exit, Failure};
use crate::output::Output;
use crate::process::signals::{ENDING, Signals};

/// How often there is something new to show, at most.
const SUMMARY_INTERVAL: Duration = Duration::from_millis(500);

/// How often a lease is asked for, at most.
const LEASE_REQUEST_INTERVAL: Duration = Duration::from_millis(50);

/// A connection that has been silent for so long is no open page, and may be closed for another one.
const IDLE_CONNECTION_THRESHOLD: Duration = Duration::from_secs(5);

pub(crate) async fn serve(common: &Common, serve: Serve, output: Output) -> Result<Exit, Failure> {
    // What follows etcd runs beside the server, and ends with it.
    LocalSet::new().run_until(run(common, serve, output)).await
}

async fn run(common: &Common, serve: Serve, output: Output) -> Result<Exit, Failure> {
    let mut signals = Signals::listen(&ENDING)?;
    let (listener, address) = LimitedListener::bind(serve.listen, IDLE_CONNECTION_THRESHOLD).await?;
    let mut live = tokio::select! {
        live = Live::start(common, &serve.scope) => live?,
        signal = signals.next() => return Ok(Exit::by(signal)),
    };
    if !address.ip().is_loopback() {
        output.note(format_args!(
            "there is no authentication: whoever reaches {address} can read all names, holders and values"
        ));
    }
    let object = json!({ "event": "serving", "address": address.to_string() });
    output.event(format_args!("http://{address}/"), &object).await?;

    let (publisher, shown) = watch::channel(Arc::new(Shown::default()));
    let (questions, mut asked) = mpsc::channel(16);
    let mut summary = Summary::new();
    publisher.send_replace(show(&mut summary, &mut live));
    let prefix = format!("{}{}", common.namespace, serve.scope.prefix);
    let server =
        tokio::spawn(axum::serve(listener, pages::routes(address.ip(), prefix, shown, questions)).into_future());
    let mut periods = interval(SUMMARY_INTERVAL);
    let mut asks = interval(LEASE_REQUEST_INTERVAL);
    periods.set_missed_tick_behavior(MissedTickBehavior::Delay);
    asks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            biased;
            _ = signals.next() => {
                server.abort();
                return Ok(Exit::SUCCESS);
            }
            _ = periods.tick() => {
                publisher.send_replace(show(&mut summary, &mut live));
                // However long that took, etcd is heard before the next time.
                periods.reset();
            }
            _ = asks.tick() => {
                live.ask_for_holders();
                asks.reset();
            }
            Some(question) = asked.recv() => answer(question, &mut live.model),
            () = live.hear() => {}
        }
    }
}

fn show(summary: &mut Summary, live: &mut Live) -> Arc<Shown> {
    live.tick();
    live.model.want_leases_of_numbers();
    let away = live.away.as_ref().map(|(why, _)| why.as_str());
    Arc::new(summary.show(&live.model, away, SystemTime::now()))
}

/// In the JSON of `tenure ls`, `tenure show`, `tenure members` and `tenure partitions`, or of the page.
fn answer(question: Question, model: &mut Model) {
    let (answer, value): (_, Value) = match question {
        Question::Queues(answer) => (answer, queues(model).into()),
        Question::Queue(name, answer) => {
            let entry = |place| object(place, &model.sessions, model.lease(place.waiter.lease()));
            (answer, model.entries(&name).into_iter().map(entry).collect())
        }
        Question::Group(name, answer) => (answer, of_group(model, &name)),
        Question::Details(opened, answer) => {
            model.want_leases(opened.name());
            (answer, opened.details(model))
        }
    };
    // Whoever asked may be gone.
    let _ = answer.send(value);
}
