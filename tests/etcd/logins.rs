//! Users and passwords, while authentication is off and when it is switched on.

use std::process::Output;

use crate::common::tools::{self, TENURE};
use crate::common::{self, LONG, TestResult, World, on_etcd, soon};
use tenure::{Error, SessionBuilder};

/// Takes a lock as whoever has this password.
async fn lock(world: &World, password: &str) -> TestResult<Output> {
    let mut command = tools::command(TENURE);
    command.args(["--endpoints", &world.etcd.endpoints().join(","), "--user", "root", "--password", password]);
    Ok(soon("it ends", command.args(["lock", "by-command", "--", "true"]).output()).await?)
}

/// Operators give the password to all services first, and switch authentication on then. `etcdctl` goes on, too.
#[tokio::test]
async fn a_password_is_no_error_before_authentication_is_enabled() -> TestResult {
    on_etcd(async |world: &World| {
        let connect = |password| {
            let options = tenure::connect_options().with_user("root", password);
            SessionBuilder::connect_with(world.etcd.endpoints(), options).ttl(LONG).open()
        };
        let session = connect("root").await?;
        let guard = session.mutex("before").lock().await?;
        let done = lock(world, "root").await?;
        assert!(done.status.success(), "{done:?}");

        let mut client = world.client();
        client.user_add("root", "root", None).await?;
        client.role_add("root").await?;
        client.user_grant_role("root", "root").await?;
        client.auth_enable().await?;

        let (before, other) = (session.mutex("before"), connect("root").await?);
        let mut next = soon("a place", other.mutex("before").enqueue()).await?;
        soon("another lock", session.mutex("after").lock()).await?.unlock().await?;
        guard.unlock().await?;
        soon("its turn", next.granted()).await?.unlock().await?;
        soon("a lock again", before.lock()).await?.unlock().await?;
        other.close().await?;
        let done = lock(world, "root").await?;
        assert!(done.status.success(), "{done:?}");

        let refused = connect("wrong").await.unwrap_err();
        assert!(matches!(refused, Error::Etcd { code: 3, .. }) && !refused.is_transient(), "{refused:?}");
        assert!(refused.to_string().contains("authentication failed"), "{refused}");
        let refused = lock(world, "wrong").await?;
        let said = String::from_utf8_lossy(&refused.stderr);
        assert!(refused.status.code() == Some(1) && said.contains("authentication failed"), "{refused:?}");
        session.close().await?;
        common::disable_auth(world).await
    })
    .await
}
