//! What the connections to one cluster share.

use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::time::sleep;

use super::endpoint_list::EndpointList;
use super::members::{KnownMembers, is_lone};
use super::names::{Lookup, Names};
use super::settings::{Options, Settings};
use crate::transport::connection::link::Link;
use crate::transport::connection::route_facts::RouteFacts;
use crate::transport::failover::slowness::ComparisonPause;
use crate::transport::login::disabled::Login;

/// All that a search needs to know.
pub(crate) struct Route {
    pub(crate) given: EndpointList,
    pub(crate) settings: Settings,
    pub(crate) members: KnownMembers,
    pub(crate) login: Login,
    pub(crate) names: Names,
    pub(crate) facts: Arc<RouteFacts>,
    pub(crate) comparison_pause: Mutex<ComparisonPause>,
    pub(super) has_warned_of_lone_member: AtomicBool,
}

impl Route {
    pub(crate) fn new(endpoints: Vec<String>, options: Options, lookup: Lookup) -> Self {
        let endpoints: Arc<[String]> = endpoints.into();
        Self {
            given: EndpointList::new(endpoints.clone()),
            settings: Settings::new(endpoints.clone(), options),
            members: KnownMembers::default(),
            login: Login::default(),
            names: Names::new(lookup, endpoints),
            facts: Arc::default(),
            comparison_pause: Mutex::default(),
            has_warned_of_lone_member: AtomicBool::new(false),
        }
    }

    /// Waits until the name of some endpoint has an address, or none has. Fails if that takes longer than `limit`.
    pub(crate) async fn look_up(&self, limit: Duration) -> Result<(), String> {
        let Some(valid) = self.settings.last() else { return Ok(()) };
        self.names.prepare(&self.settings.endpoints(&self.given.endpoints(), &valid), limit).await
    }

    /// Learns from time to time where the members are, for a later search.
    pub(crate) async fn follow(&self, link: &Link) {
        // A program that ends at once needs no list.
        let mut delay = Duration::from_millis(fastrand::u64(500..1_500));
        while !link.health.is_over() {
            sleep(delay).await;
            if let Ok(list) = link.member_list().await {
                if is_lone(&list) && self.given.endpoints().len() > 1 {
                    self.warn_of_lone_member(link);
                }
                self.members.learn(&list, link, &self.names).await;
            }
            delay = Duration::from_millis(fastrand::u64(30_000..60_000));
        }
    }
}
