//! The addresses that a client uses. It follows a cluster that moves member by member. It never goes to another store,
//! or round a tunnel.

use crate::common::member::Member;
use crate::common::proxy::{self, Link, Mode};
use crate::common::{LONG, TestResult, get, soon, until};
use tenure::etcd_client::MemberAddOptions;
use tenure::testing::Port;
use tenure::{Session, SessionBuilder, connect_client};
use tokio_util::task::AbortOnDropHandle;

/// The session knows the first address only, at which nobody is any more in the end.
async fn moves(authentication: Authentication) -> TestResult {
    let (first, options) = (Member::first().await?, tenure::connect_options());
    let mut client = first.client(options.clone()).await?;
    let second = Member::join(&mut client, &[&first], MemberAddOptions::new()).await?;
    // A new member may vote for seconds before the list has its address. Only then does it serve.
    let operator = second.client(options.clone()).await?;
    until("both members are there", async || operator.clone().put("ready", "", None).await.is_ok()).await;
    let options = match authentication {
        Authentication::Off => options,
        Authentication::On => {
            client.user_add("root", "root", None).await?;
            client.role_add("root").await?;
            client.user_grant_role("root", "root").await?;
            client.auth_enable().await?;
            options.with_user("root", "root")
        }
    };
    let session = SessionBuilder::connect_with(&first.address, options.clone()).open().await?;
    let guard = session.mutex("name").lock().await?;
    first.has_told(1).await;
    first.leave(&second.client(options).await?).await?;

    soon("another lock", session.mutex("other").lock()).await?.unlock().await?;
    assert!(guard.is_valid());
    guard.unlock().await?;
    session.close().await?;
    Ok(())
}

enum Authentication {
    Off,
    On,
}

#[tokio::test]
#[ignore = "long"]
async fn a_cluster_that_has_moved_is_found_again() -> TestResult {
    moves(Authentication::Off).await
}

#[tokio::test]
#[ignore = "long"]
async fn a_cluster_that_has_moved_is_found_again_with_a_password() -> TestResult {
    moves(Authentication::On).await
}

/// A learner refuses faster than a voter answers.
#[tokio::test]
async fn a_learner_among_the_endpoints_fails_nothing() -> TestResult {
    let voter = Member::first().await?;
    let mut client = voter.client(tenure::connect_options()).await?;
    let learner = Member::join(&mut client, &[&voter], MemberAddOptions::new().with_is_learner()).await?;
    for _ in 0..20 {
        let session = Session::connect([&voter.address, &learner.address]).await?;
        for _ in 0..5 {
            session.client().put("key", "", None).await?;
        }
        session.close().await?;
    }
    Ok(())
}

/// A client without a session has no lease. Its proof is the member that has joined while it was connected.
#[tokio::test]
#[ignore = "long"]
async fn a_client_without_a_session_follows_a_cluster_that_moves() -> TestResult {
    let first = Member::first().await?;
    let client = connect_client(&first.address, || Ok(tenure::connect_options())).await?;
    until("it serves", async || client.clone().put("key", "", None).await.is_ok()).await;
    first.has_told(1).await;
    let second = Member::join(&mut client.clone(), &[&first], MemberAddOptions::new()).await?;
    let operator = second.client(tenure::connect_options()).await?;
    until("both members are there", async || operator.clone().put("key", "", None).await.is_ok()).await;
    // After a change of its endpoints the client connects anew, and so it asks for the members before a minute is over.
    let nobody = Port::reserve()?;
    client.add_endpoint(nobody.address.to_string()).await?;
    client.clone().get("key", None).await?;
    first.has_told(2).await;
    first.leave(&operator).await?;
    until("the client has followed", async || client.clone().get("key", None).await.is_ok()).await;
    Ok(())
}

/// Which addresses the etcd behind a tunnel advertises.
#[derive(Clone, Copy)]
enum Advertised {
    /// Its own, which the client could reach.
    Itself,
    /// That of another etcd on the client's machine, as `localhost:2379` is.
    Twin,
    /// That of the tunnel, too. So nothing shows that there is a tunnel.
    TunnelAndTwin,
}

/// Two stores have the same ids of cluster and member, as all with etcd's default settings do.
async fn stays_behind_a_broken_tunnel(advertised: Advertised) -> TestResult {
    let peer = Port::reserve()?;
    let peer = format!("http://{}", peer.address);
    let alike =
        ["--name=default", "--initial-advertise-peer-urls", &peer, &format!("--initial-cluster=default={peer}")];
    let twin = Member::first_with(&alike).await?;
    let (listener, tunnel) = proxy::listen()?;
    let flag = match advertised {
        Advertised::Itself => None,
        Advertised::Twin => Some(format!("--advertise-client-urls=http://{}", twin.address)),
        Advertised::TunnelAndTwin => Some(format!("--advertise-client-urls=http://{tunnel},http://{}", twin.address)),
    };
    let far = Member::first_with(&[&alike[..], flag.as_deref().as_slice()].concat()).await?;
    let link = Link::new();
    let over = link.clone();
    let forwarding = proxy::serve(listener, far.address.parse()?, move |_| std::future::ready(over.clone()));
    let _forwarding = AbortOnDropHandle::new(tokio::spawn(forwarding));
    for member in [&far, &twin] {
        let client = member.client(tenure::connect_options()).await?;
        until("it serves", async || client.clone().get("key", None).await.is_ok()).await;
    }

    let session = SessionBuilder::connect(tunnel.to_string()).ttl(LONG).open().await?;
    let mut viewer = connect_client(tunnel.to_string(), || Ok(tenure::connect_options())).await?;
    viewer.get("key", None).await?;
    far.has_told(2).await;
    // These replies arrive after the lists.
    session.client().get("key", None).await?;
    viewer.get("key", None).await?;

    link.set(Mode::Cut);
    until("the tunnel is broken", async || get(&tunnel.to_string(), "/version").await.unwrap_or_default().is_empty())
        .await;
    for mut client in [session.client(), viewer] {
        for _ in 0..5 {
            let answer = client.get("key", None).await;
            assert!(answer.is_err(), "{answer:?}");
        }
    }
    link.set(Mode::Pass);
    soon("a lock", session.mutex("name").lock()).await?.unlock().await?;
    Ok(session.close().await?)
}

#[tokio::test]
async fn a_broken_tunnel_does_not_lead_to_another_etcd() -> TestResult {
    stays_behind_a_broken_tunnel(Advertised::Twin).await
}

#[tokio::test]
async fn the_ids_of_cluster_and_member_prove_nothing() -> TestResult {
    stays_behind_a_broken_tunnel(Advertised::TunnelAndTwin).await
}

#[tokio::test]
async fn a_client_does_not_go_round_its_tunnel() -> TestResult {
    stays_behind_a_broken_tunnel(Advertised::Itself).await
}

/// Two stores tell the endpoints apart.
#[tokio::test]
async fn endpoints_are_added_and_removed_through_the_client() -> TestResult {
    let (first, second) = (Member::first().await?, Member::first().await?);
    for member in [&first, &second] {
        let client = member.client(tenure::connect_options()).await?;
        until("it serves", async || client.clone().put("address", &*member.address, None).await.is_ok()).await;
    }
    let session = Session::connect(&first.address).await?;
    let mut client = session.client();
    for (from, to) in [(&first, &second), (&second, &first)] {
        client.add_endpoint(&to.address).await?;
        client.remove_endpoint(format!("http://{}", from.address)).await?;
        assert_eq!(client.get("address", None).await?.kvs()[0].value_str()?, to.address);
    }
    Ok(session.close().await?)
}
