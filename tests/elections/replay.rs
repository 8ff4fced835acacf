//! After a break, an observer makes etcd read 10,000 revisions at most, and misses nothing over a shorter gap.

use std::assert_matches;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use etcd_client::proto::{PbWatchRequest, PbWatchRequestUnion};
use etcd_client::{Channel, Client};
use http_body::Frame;
use http_body_util::BodyExt as _;
use prost::Message as _;
use tenure::testing::FakeEtcd;
use tenure::{Observation, Observations, Viewer};
use tokio::time::sleep;
use tokio_stream::StreamExt as _;
use tonic::body::Body;
use tower::util::BoxCloneSyncService;

use crate::common::proxy::Mode;
use crate::common::{TestResult, World, soon};

/// A viewer checks a silent watch after 10 s.
const UNTIL_CHECKED: Duration = Duration::from_secs(11);

/// Returns a client that notes the start revision of each watch of the past.
async fn tapped(etcd: Arc<FakeEtcd>, starts: Arc<Mutex<Vec<i64>>>) -> TestResult<Client> {
    let note = move |frame: Frame<Bytes>| {
        let mut rest = frame.data_ref().map_or(&[][..], |data| data);
        while let [_, a, b, c, d, messages @ ..] = rest {
            let (message, later) = messages.split_at(u32::from_be_bytes([*a, *b, *c, *d]) as usize);
            if let Some(PbWatchRequestUnion::CreateRequest(watch)) =
                PbWatchRequest::decode(message).unwrap().request_union
                && watch.start_revision != 0
            {
                starts.lock().unwrap().push(watch.start_revision);
            }
            rest = later;
        }
        frame
    };
    let service = tower::service_fn(move |mut request: http::Request<Body>| {
        if request.uri().path().ends_with("/Watch") {
            request = request.map(|body| Body::new(body.map_frame(note.clone())));
        }
        let response = etcd.serve(request);
        async move { Ok(response.await) }
    });
    Ok(Client::from_channel(Channel::Custom(BoxCloneSyncService::new(service)), None).await?)
}

async fn write_long_history(client: &mut Client) -> TestResult {
    for _ in 0..=10_000 {
        client.put("other", "", None).await?;
    }
    Ok(())
}

async fn proclaim(client: &mut Client, values: &[&str]) -> TestResult {
    for value in values {
        client.put("e/leader", *value, None).await?;
    }
    Ok(())
}

async fn sees(observer: &mut Observations, values: &[&str]) -> TestResult {
    for value in values {
        let seen = soon("an observation", observer.next()).await.ok_or("it has ended")??;
        assert_matches!(&seen, Observation::Leader(leader) if leader.value() == value.as_bytes());
    }
    Ok(())
}

/// Writes take no time on the paused clock. So the observer is away until the test waits for it.
#[tokio::test(start_paused = true)]
async fn an_observer_replays_only_a_short_gap() -> TestResult {
    let etcd = Arc::new(FakeEtcd::new());
    let mut client = etcd.client().await?;
    let starts = Arc::new(Mutex::new(Vec::new()));
    let replayed = || starts.lock().unwrap().drain(..).map(|start: i64| etcd.revision() - start).sum::<i64>();
    let break_watch = || {
        etcd.kill();
        etcd.restart();
    };
    proclaim(&mut client, &["a"]).await?;
    let mut observer = Viewer::new(tapped(etcd.clone(), starts.clone()).await?).observe("e").await?;
    sees(&mut observer, &["a"]).await?;

    write_long_history(&mut client).await?;
    sleep(UNTIL_CHECKED).await;
    break_watch();
    proclaim(&mut client, &["b", "c"]).await?;
    sees(&mut observer, &["b", "c"]).await?;
    assert_eq!(replayed(), 2, "after a long term");

    break_watch();
    client.put("other", "", None).await?;
    sleep(UNTIL_CHECKED).await;
    assert_eq!(replayed(), 0, "under the same leader");

    client.put("e/deeper/key", "", None).await?;
    sleep(Duration::from_secs(1)).await;
    break_watch();
    proclaim(&mut client, &["d", "c"]).await?;
    sees(&mut observer, &["d", "c"]).await?;
    assert_eq!(replayed(), 2, "after a deeper key has put the check off");

    break_watch();
    write_long_history(&mut client).await?;
    proclaim(&mut client, &["e", "f"]).await?;
    sees(&mut observer, &["f"]).await?;
    assert_eq!(replayed(), 0, "after a long absence");
    Ok(())
}

#[tokio::test]
#[ignore = "is long"]
async fn an_observer_skips_only_a_long_gap_of_a_real_etcd() -> TestResult {
    let world = World::start().await?;
    let (mut client, detour) = (world.client(), world.detour()?);
    proclaim(&mut client, &["a"]).await?;
    let mut observer = Viewer::new(detour.client().await?).observe("e").await?;
    sees(&mut observer, &["a"]).await?;

    detour.link.set(Mode::Cut);
    proclaim(&mut client, &["b", "c"]).await?;
    detour.link.set(Mode::Pass);
    sees(&mut observer, &["b", "c"]).await?;

    detour.link.set(Mode::Cut);
    write_long_history(&mut client).await?;
    proclaim(&mut client, &["d", "e"]).await?;
    detour.link.set(Mode::Pass);
    sees(&mut observer, &["e"]).await
}
