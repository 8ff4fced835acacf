//! The model behind a lock, and the task that lets time pass for it.

use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::Duration;

use etcd_client::proto::PbWatchResponse;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::{Notify, watch};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep_until};

use super::faults::{Fault, LineId, Network};
use super::lease::Time;
use super::model::Model;
use super::watch::StreamId;
use crate::sync::lock;

/// A watch response, and when it arrives.
type Arrival = (Instant, PbWatchResponse);

pub(super) struct Server {
    state: Mutex<ServerState>,
    pub(super) network: watch::Sender<Network>,
    /// How many calls have reached it. To open a stream is one.
    pub(super) calls: AtomicU64,
    wake: Arc<Notify>,
    start: Instant,
}

struct ServerState {
    model: Model,
    streams: BTreeMap<StreamId, UnboundedSender<Arrival>>,
    /// Whose request granted a lease.
    grants: BTreeMap<i64, LineId>,
    faults: VecDeque<Fault>,
    latency: Latency,
    clock: Option<JoinHandle<()>>,
    /// When the clock wakes.
    alarm: Option<Time>,
}

/// How long a message travels.
#[derive(Debug, Default)]
pub(super) struct Latency {
    pub(super) least: Duration,
    pub(super) jitter: Duration,
    pub(super) random: fastrand::Rng,
}

impl Latency {
    fn draw(&mut self) -> Duration {
        let jitter = u64::try_from(self.jitter.as_nanos()).unwrap_or(u64::MAX);
        self.least + Duration::from_nanos(if jitter == 0 { 0 } else { self.random.u64(..=jitter) })
    }
}

impl Server {
    pub(super) fn new() -> Arc<Self> {
        let state = ServerState {
            model: Model::new(),
            streams: BTreeMap::new(),
            grants: BTreeMap::new(),
            faults: VecDeque::new(),
            latency: Latency { random: fastrand::Rng::with_seed(0), ..Latency::default() },
            clock: None,
            alarm: None,
        };
        let network = watch::Sender::new(Network::default());
        Arc::new(Self {
            state: Mutex::new(state),
            network,
            calls: 0.into(),
            wake: Arc::default(),
            start: Instant::now(),
        })
    }

    /// Starts the clock, in the runtime of the caller, if there is none that runs.
    pub(super) fn start_clock(self: &Arc<Self>) {
        let mut state = self.lock();
        if state.clock.as_ref().is_none_or(JoinHandle::is_finished) {
            state.clock = Some(tokio::spawn(tick(Arc::downgrade(self), self.wake.clone())));
        }
    }

    /// Lets the model do something, after all that was due before. If the server is frozen or down, nothing is due.
    pub(super) fn with<T>(&self, act: impl FnOnce(&mut Model, Time) -> T) -> T {
        let mut state = self.lock();
        let now = self.start.elapsed();
        let runs = self.network.borrow().server_runs();
        if runs {
            state.model.advance(now);
        }
        let outcome = act(&mut state.model, now);
        state.deliver();
        let next = state.model.next_due().filter(|_| runs);
        if next.is_some_and(|next| state.alarm.is_none_or(|alarm| next < alarm)) {
            state.alarm = next;
            self.wake.notify_one();
        }
        outcome
    }

    /// Does what is due, and says when there is something to do again.
    fn ring(&self) -> Option<Instant> {
        self.with(|_, _| ());
        let mut state = self.lock();
        state.alarm = state.model.next_due().filter(|_| self.network.borrow().server_runs());
        state.alarm.map(|alarm| self.start + alarm)
    }

    /// The conditions change, and whoever waits for them looks again.
    pub(super) fn change_network(&self, change: impl FnOnce(&mut Network)) {
        self.network.send_modify(change);
        self.wake.notify_one();
    }

    pub(super) fn open_stream(&self) -> (StreamId, UnboundedReceiver<Arrival>) {
        let (sender, receiver) = unbounded_channel();
        let stream = self.with(|model, _| model.open_stream());
        self.lock().streams.insert(stream, sender);
        (stream, receiver)
    }

    pub(super) fn close_stream(&self, stream: StreamId) {
        self.lock().streams.remove(&stream);
        self.with(|model, _| model.close_stream(stream));
    }

    pub(super) fn note_grant(&self, lease: i64, line: LineId) {
        self.lock().grants.insert(lease, line);
    }

    pub(super) fn line_of(&self, lease: i64) -> Option<LineId> {
        self.lock().grants.get(&lease).copied()
    }

    pub(super) fn add_fault(&self, fault: Fault) {
        self.lock().faults.push_back(fault);
    }

    pub(super) fn next_fault(&self) -> Option<Fault> {
        self.lock().faults.pop_front()
    }

    pub(super) fn set_latency(&self, change: impl FnOnce(&mut Latency)) {
        change(&mut self.lock().latency);
    }

    pub(super) fn delay(&self) -> Duration {
        self.lock().latency.draw()
    }

    fn lock(&self) -> MutexGuard<'_, ServerState> {
        lock(&self.state)
    }
}

impl ServerState {
    /// Sends off what the watches were told.
    fn deliver(&mut self) {
        for (stream, reply) in self.model.take_responses() {
            if let Some(sender) = self.streams.get(&stream) {
                // Whoever does not listen any more is about to close the stream.
                let _ = sender.send((Instant::now() + self.latency.draw(), reply));
            }
        }
    }
}

/// The clock ends with the server.
impl Drop for Server {
    fn drop(&mut self) {
        self.wake.notify_one();
    }
}

async fn tick(server: Weak<Server>, wake: Arc<Notify>) {
    loop {
        let Some(alarm) = server.upgrade().map(|server| server.ring()) else { return };
        match alarm {
            Some(alarm) => tokio::select! {
                () = sleep_until(alarm) => {}
                () = wake.notified() => {}
            },
            None => wake.notified().await,
        }
    }
}
