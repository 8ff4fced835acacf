//! `tenure observe`.

use serde_json::json;
use tenure::{Observation, Viewer};
use tokio_stream::StreamExt as _;

use super::session::interruptible;
use crate::args::Common;
use crate::cluster::queues::ends_in_lease;
use crate::connect;
use crate::failure::{Exit, Failure, OTHER};
use crate::output::{Output, base64_unless_text, with_field};
use crate::printable::masked;
use crate::process::signals::{ENDING, Signals};

pub(crate) async fn observe(common: &Common, name: &str, output: Output) -> Result<Exit, Failure> {
    let mut signals = Signals::listen(&ENDING)?;
    let following = async {
        let failed = |error| Failure::of(name, &error);
        let viewer = Viewer::new(connect::client(common).await?).namespace(&common.namespace);
        // An observer waits for an etcd that is away. One that was never there is an error.
        let there = viewer.leader(name).await;
        there.map_err(|error| Failure::of(&masked(&common.endpoints), &error))?;
        let mut seen = viewer.observe(name).await.map_err(failed)?;
        while let Some(seen) = seen.next().await {
            match seen.map_err(failed)? {
                Observation::Leader(leader) => {
                    let bytes = if ends_in_lease(leader.key(), leader.lease()) { leader.value() } else { &[] };
                    let value = String::from_utf8_lossy(bytes);
                    let token = leader.token();
                    let object = json!({
                        "event": "leader", "name": name, "value": value, "key": leader.key(),
                        "token": i64::from(token), "lease": format!("{:x}", leader.lease()),
                    });
                    let object = with_field(object, "value_base64", base64_unless_text(bytes));
                    output.line(format_args!("leader {name} token {token}: {value}"), &object).await?;
                }
                _ => output.line(format_args!("vacant {name}"), &json!({ "event": "vacant", "name": name })).await?,
            }
        }
        Err(Failure::new(OTHER, format_args!("{name}: the observation has ended")))
    };
    interruptible(&mut signals, following).await
}
