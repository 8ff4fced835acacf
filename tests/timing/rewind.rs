//! A session learns the reason of a loss in time: it waits only half a second for it.

use crate::common::rewind::wipe;
use crate::common::{TestResult, World, on_etcd, soon};
use tenure::Loss;

#[tokio::test]
#[ignore = "measures time"]
async fn deleted_data_are_a_rewind_although_the_lease_is_gone() -> TestResult {
    let _machine = crate::whole_machine().await;
    on_etcd(async |world: &World| {
        let session = world.session().await?;
        // The new history must not reach the revision of the old one.
        for _ in 0..20 {
            session.mutex("earlier").lock().await?.unlock().await?;
        }
        let held = session.mutex("held").lock().await?;
        wipe(&world.etcd).await?;
        assert_eq!(soon("the hold is lost", held.lost()).await, Loss::Rewound);
        Ok(())
    })
    .await
}
