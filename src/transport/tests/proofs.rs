//! What proves that an earlier address still leads to the same store.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::{Duration, Instant};

use etcd_client::PutOptions;
use futures_util::FutureExt as _;
use tokio::sync::watch;
use tokio::time::sleep;

use super::{LIMIT, addresses, connect, link, name_server, put};
use crate::connect_options;
use crate::testing::Etcd;
use crate::transport::discovery::members::KnownMembers;
use crate::transport::discovery::names::{self, Lookup};
use crate::transport::discovery::proof::ClusterIdentity;
use crate::transport::{LeaseProof, Transport};

async fn knows_members(transport: &Transport) {
    let begun = Instant::now();
    while transport.route.members.member_list().is_none() {
        assert!(begun.elapsed() < LIMIT, "the members are not known");
        sleep(Duration::from_millis(10)).await;
    }
}

/// The name server fails together with a member.
#[tokio::test]
async fn earlier_addresses_are_used_with_proof_while_a_name_cannot_be_resolved() {
    let etcd = Etcd::start().await.unwrap();
    let (found, fails) = (addresses(&etcd), Arc::new(AtomicBool::new(false)));
    let lookup: Lookup = Arc::new({
        let fails = fails.clone();
        move |_, _| {
            let answer = if fails.load(SeqCst) { Err(io::Error::other("no answer")) } else { Ok(found.clone()) };
            std::future::ready(answer).boxed()
        }
    });
    let (transport, client) = connect(&["etcd.example:2379"], lookup).await;
    put(&client).await;
    knows_members(&transport).await;
    fails.store(true, SeqCst);
    link(&transport).health.end();
    assert!(client.kv_client().get("key", None).await.is_err(), "nothing proves that the store is the same");
    fails.store(false, SeqCst);
    put(&client).await;
    let id = client.lease_client().grant(120, None).await.unwrap().id();
    transport.remember_lease(LeaseProof { id, key: "none".into(), seen: 1 });
    fails.store(true, SeqCst);
    link(&transport).health.end();
    put(&client).await;
}

#[tokio::test]
async fn the_key_of_a_lease_that_has_ended_is_a_proof_until_it_is_compacted() {
    let etcd = Etcd::start().await.unwrap();
    let delay = watch::Sender::new(Some(Duration::ZERO));
    let (transport, mut client) = connect(&["etcd.example:2379"], name_server(&etcd, &delay)).await;
    let id = client.lease_grant(120, None).await.unwrap().id();
    let put = client.put("key", "", Some(PutOptions::new().with_lease(id))).await.unwrap();
    let seen = put.header().unwrap().revision();
    transport.remember_lease(LeaseProof { id, key: "key".into(), seen });
    client.lease_revoke(id).await.unwrap();
    knows_members(&transport).await;
    delay.send_replace(None);
    link(&transport).health.end();
    client.compact(seen + 1, None).await.expect("the key proves the earlier address");
    link(&transport).health.end();
    assert!(client.get("key", None).await.is_err(), "nothing proves that the store is the same");
}

#[tokio::test]
async fn only_what_no_other_store_has_is_a_proof() {
    let etcd = Etcd::start().await.unwrap();
    let (transport, mut client) = connect(&[&etcd.endpoints()[0]], names::system()).await;
    let living = client.lease_grant(120, None).await.unwrap().id();
    let header = client.put("key", "", None).await.unwrap().take_header().unwrap();
    let (cluster, member, now) = (header.cluster_id(), header.member_id(), header.revision());
    let lease = |id, key: &str, seen| Some(LeaseProof { id, key: key.into(), seen });
    for (what, cluster, joined, lease, is_proof) in [
        ("a member that has joined", cluster, member, None, true),
        ("a living lease", cluster, 1, lease(living, "none", now), true),
        ("the key of an ended lease", cluster, 1, lease(1, "key", now), true),
        ("a snapshot in another cluster", 1, member, lease(living, "key", now), false),
        ("the id of the cluster", cluster, 1, None, false),
        ("a revision without the key", cluster, 1, lease(1, "none", now), false),
        ("a future revision", cluster, 1, lease(1, "key", now + 1), false),
        ("a question that etcd refuses", cluster, 1, lease(1, "", now), false),
    ] {
        let identity = ClusterIdentity { cluster, lease, joined: vec![joined] };
        assert_eq!(identity.prove(&link(&transport), &connect_options()).await.is_ok(), is_proof, "{what}");
    }
}

/// It had left before the first list, and is back because the cluster was founded anew.
#[tokio::test]
async fn a_founder_never_counts_as_joined() {
    let etcd = Etcd::start().await.unwrap();
    let (transport, mut client) = connect(&[&etcd.endpoints()[0]], names::system()).await;
    let founded = client.member_list().await.unwrap();
    let mut replaced = founded.clone();
    replaced.0.members[0].id = 1;
    let members = KnownMembers::default();
    for list in [replaced, founded] {
        members.learn(&list, &link(&transport), &transport.route.names).await;
    }
    assert!(members.identity().is_none());
}
