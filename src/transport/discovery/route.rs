//! What the connections to one cluster share.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use etcd_client::MemberListResponse;
use tokio::time::sleep;

use super::endpoint_list::EndpointList;
use super::members::{KnownMembers, cluster_of};
use super::names::{Lookup, Names};
use super::settings::{Options, Settings};
use crate::transport::connection::link::Link;
use crate::transport::connection::route_facts::RouteFacts;
use crate::transport::failover::slowness::ComparisonPause;
use crate::transport::login::disabled::Login;
use crate::transport::warnings;

/// All that a search needs to know.
pub(crate) struct Route {
    pub(crate) given: EndpointList,
    pub(crate) settings: Settings,
    pub(crate) members: KnownMembers,
    pub(crate) login: Login,
    pub(crate) names: Names,
    pub(crate) facts: Arc<RouteFacts>,
    pub(crate) comparison_pause: Mutex<ComparisonPause>,
    has_warned_of_lone_member: AtomicBool,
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
                self.warn_if_lone(&list, link);
                self.members.learn(&list, link, &self.names).await;
            }
            delay = Duration::from_millis(fastrand::u64(30_000..60_000));
        }
    }

    /// Warns once if the endpoints may lead to etcds that never formed a cluster. Their cluster ids would not show
    /// that: all etcds with the default name have the same.
    fn warn_if_lone(&self, list: &MemberListResponse, link: &Link) {
        let is_lone = cluster_of(list).is_some() && list.members().len() == 1;
        if is_lone && self.given.endpoints().len() > 1 {
            let has_warned = self.has_warned_of_lone_member.swap(true, Ordering::Relaxed);
            if !has_warned {
                warnings::lone_member(&self.names.of_link(link));
            }
        }
    }
}
