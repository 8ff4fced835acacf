//! The row `comeback`: a fleet loses all its leases on an etcd that has little CPU.

use super::{Case, figure};
use crate::comeback::{ABSENCE, Absence, Comeback};
use crate::figure::Unit;
use crate::place::Place;

pub const ROW: &str = "comeback";

const STALL: &str = "comeback/stall";
const USER_CLIENTS: &str = "comeback/user-clients";
const THREE_MEMBERS: &str = "comeback/three";
const RESTART: &str = "comeback/restart";
pub const CASES: &[&str] = &[STALL, USER_CLIENTS, THREE_MEMBERS, RESTART];

/// The first case, once. The whole row does not fit into the time of a run with other rows.
pub fn sample(sessions: u32) -> Case {
    Case { rounds: 1, peer_rounds: 1, ..stall(sessions) }
}

pub fn cases(sessions: u32) -> [Case; 4] {
    let user_clients = Case {
        id: USER_CLIENTS.into(),
        title: title(sessions, "on the user's own clients, etcd stalls"),
        tenure: format!("{} --connection user", fleet(sessions)),
        go: None,
        ..stall(sessions)
    };
    // A session costs three members about three times as much as one, and they have only twice the CPU.
    let fewer = (sessions * 7 / 10).max(1);
    let three_members = Case { id: THREE_MEMBERS.into(), places: vec![Place::ThreeMembers], ..stall(fewer) };
    let restart = Case {
        id: RESTART.into(),
        title: title(sessions, "etcd is killed and stays down"),
        comeback: Some(Comeback { sessions, absence: Absence::Restart }),
        ..stall(sessions)
    };
    [stall(sessions), user_clients, three_members, restart]
}

/// Returns the case that has Go's figure for `case`. Go has only one kind of client.
pub fn with_go(case: &str) -> &str {
    if case == USER_CLIENTS { STALL } else { case }
}

fn stall(sessions: u32) -> Case {
    Case {
        id: STALL.into(),
        row: ROW,
        title: title(sessions, "etcd stalls"),
        places: vec![Place::Memory],
        floor: None,
        ring: None,
        tenure: fleet(sessions),
        direct: None,
        go: Some(fleet(sessions)),
        others: None,
        rounds: 3,
        peer_rounds: 3,
        fresh: true,
        comeback: Some(Comeback { sessions, absence: Absence::Stall }),
        figures: vec![
            figure("until the fleet is back, ms (60,000: it is not)", "back_ms", Unit::Millis),
            figure("requests for a session", "requests_each", Unit::Count),
            figure("sessions without a lease at the end", "without_lease", Unit::Count),
            figure("elections without a leader at the end", "without_leader", Unit::Count),
        ],
    }
}

fn fleet(sessions: u32) -> String {
    format!("fleet --n {sessions} --ttl 10")
}

fn title(sessions: u32, event: &str) -> String {
    format!("{sessions} sessions with a TTL of 10 s, {event} for {} s", ABSENCE.as_secs())
}
