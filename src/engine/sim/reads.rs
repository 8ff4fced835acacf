//! Promise 6: no session reads again and again, and no place lists all keys while the keys of its part leave no room.

use super::stream::StreamState;
use super::world::World;
use crate::engine::messages::{Listed, Op, PlaceId, Reply, Request, RequestId};
use crate::testing::fake::store::Record;

/// A list of a part of a queue.
pub(super) enum SimPart {
    Asked(RequestId),
    /// The keys that are older than the place.
    Listed(PlaceId, Vec<Listed>),
}

impl World {
    /// A probe of a new key does not count: the simulator's probes are so short that many keys take many of them.
    pub(super) fn count_read(&mut self, s: usize, request: &Request) {
        let session = &mut self.sessions[s];
        match &request.op {
            Op::Probe(keys) if keys.iter().any(|key| !session.probed.contains(key)) => {
                session.probed.extend(keys.iter().cloned());
            }
            Op::List(_) | Op::ListPart(..) | Op::Probe(_) | Op::ListOwn(_) => session.idle_reads += 1,
            _ => {}
        }
        let is_frugal = session.idle_reads < 16 || session.stream.state != StreamState::Open;
        assert!(is_frugal, "session {s} reads again and again");
    }

    /// A session sends a request.
    pub(super) fn check_read(&mut self, s: usize, request: &Request) {
        // A hedge was decided on earlier, when the session knew less.
        if request.is_hedge {
            return;
        }
        match (&request.op, &self.sessions[s].part) {
            (Op::ListPart(..), _) => self.sessions[s].part = Some(SimPart::Asked(request.id)),
            (Op::List(_), Some(SimPart::Listed(id, keys))) if *id == request.place => {
                let place = &self.sessions[s].places[id];
                let was_listed = |record: &Record| {
                    keys.iter().any(|listed| listed.key == record.key && listed.created == record.created)
                };
                let counts = |record: &Record| was_listed(record) && !self.is_given(place, record);
                // A rewind can bring back keys that the session knows to be gone.
                let may_list = self.has_room(place, &self.etcd.store.live, counts) || self.ledger.tally.rewinds > 0;
                assert!(may_list, "task {} lists all keys while its part blocks it", place.task);
                self.sessions[s].part = None;
            }
            (Op::List(_), _) => self.sessions[s].part = None,
            _ => {}
        }
    }

    /// A reply reaches a session. Of a request and its hedges, only the first reply counts.
    pub(super) fn note_part(&mut self, s: usize, request: &Request, reply: &Reply) {
        let session = &mut self.sessions[s];
        let is_awaited = matches!(session.part, Some(SimPart::Asked(id)) if id == request.id);
        if !is_awaited || request.config.lease != session.lease {
            return;
        }
        session.part = None;
        if let Reply::Listed(listing) = reply
            && let Some(place) = session.places.get_mut(&request.place)
        {
            let older: Vec<_> =
                listing.keys.iter().filter(|listed| Some(listed.created) < place.created).cloned().collect();
            place.has_part |= !older.is_empty();
            session.part = Some(SimPart::Listed(request.place, older));
        }
    }
}
