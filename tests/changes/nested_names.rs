//! Under `etcdctl lock`, `deploy` waits for `deploy/prod`. Scripts keep that while they move to `tenure lock`.

use std::fs;
use std::path::PathBuf;

use tenure::etcd_client::GetOptions;

use self::Tool::*;
use crate::common::command::{Running, program};
use crate::common::tools::{self, TENURE};
use crate::common::{TestResult, World, equals, on_etcd};

#[derive(Clone, Copy, Debug)]
enum Tool {
    Etcdctl,
    Tenure,
    /// `tenure`, which first takes `deploy` for reading.
    TenureAsReader,
}

impl Tool {
    /// Returns the words before CMD.
    fn lock(self, name: &str) -> Vec<String> {
        let lock = |tool: &str, flags: &[&str]| -> Vec<String> {
            [&[tool, "lock", "--ttl=120"], flags, &["--"]].concat().into_iter().map(str::to_owned).collect()
        };
        match self {
            Etcdctl => lock(&tools::etcdctl(), &[name]),
            Tenure => lock(TENURE, &[name]),
            TenureAsReader => [lock(TENURE, &["--shared", "deploy"]), lock(TENURE, &[name])].concat(),
        }
    }

    fn run(self, world: &World, name: &str, command: &[&str]) -> TestResult<Running> {
        let words = self.lock(name);
        let mut lock = program(&words[0], world, &[]);
        lock.args(&words[1..]).args(command);
        Running::start(lock)
    }
}

/// A script that works under a lock as long as its file exists.
struct Script {
    running: Running,
    file: PathBuf,
}

impl Script {
    /// Returns when the script holds the lock, or waits for it.
    async fn start(world: &World, tool: Tool, name: &str) -> TestResult<Self> {
        let keys = world.keys("deploy/").await.len();
        let file = world.etcd.dir().join(format!("works-{}", world.revision().await));
        fs::write(&file, "")?;
        let work = format!("echo $ETCD_LOCK_REV; while [ -e '{}' ]; do sleep 0.02; done", file.display());
        let running = tool.run(world, name, &["sh", "-c", &work])?;
        equals("it has asked", true, async || world.keys("deploy/").await.len() > keys).await;
        Ok(Self { running, file })
    }

    /// Waits until the script works. Returns how many other keys were below `prefix` when it got the lock.
    async fn others_at_grant(&mut self, world: &World, prefix: &str) -> TestResult<i64> {
        let then = GetOptions::new().with_prefix().with_revision(self.running.line().await?.parse()?);
        Ok(world.client().get(prefix, Some(then)).await?.count() - 1)
    }

    async fn holding(world: &World, tool: Tool, name: &str) -> TestResult<Self> {
        let mut script = Self::start(world, tool, name).await?;
        script.running.line().await?;
        Ok(script)
    }

    async fn end(mut self) -> TestResult {
        fs::remove_file(&self.file)?;
        self.running.ends_with(0).await
    }
}

/// etcdctl leaves its leases behind.
async fn revoke_all(world: &World) -> TestResult {
    for lease in world.leases().await {
        world.client().lease_revoke(lease).await?;
    }
    Ok(())
}

/// Lets the holders of `deploy/prod` and `deploy/test` work together, and checks that `deploy` waits for both.
async fn deploy_waits(world: &World, [prod, test]: [Tool; 2], deploy: Tool) -> TestResult {
    let inner =
        [Script::holding(world, prod, "deploy/prod").await?, Script::holding(world, test, "deploy/test").await?];
    let mut outer = Script::start(world, deploy, "deploy").await?;
    for script in inner {
        script.end().await?;
    }
    assert_eq!(outer.others_at_grant(world, "deploy/").await?, 0, "{deploy:?} behind {prod:?} and {test:?}");
    outer.end().await
}

/// With `Etcdctl` for `deploy/prod`, the holder of `deploy` has moved too early.
#[tokio::test]
async fn unlike_etcdctl_tenure_takes_deploy_while_deploy_prod_is_held() -> TestResult {
    on_etcd(async |world: &World| {
        deploy_waits(world, [Etcdctl, Etcdctl], Etcdctl).await?;
        for prod in [Etcdctl, Tenure] {
            let inner = Script::holding(world, prod, "deploy/prod").await?;
            let mut outer = Script::start(world, Tenure, "deploy").await?;
            assert_eq!(outer.others_at_grant(world, "deploy/").await?, 1, "{prod:?}");
            outer.end().await?;
            inner.end().await?;
        }
        revoke_all(world).await
    })
    .await
}

#[tokio::test]
async fn deploy_waits_throughout_if_the_others_read_it_and_its_holder_moves_last() -> TestResult {
    on_etcd(async |world: &World| {
        deploy_waits(world, [TenureAsReader, Etcdctl], Etcdctl).await?;
        deploy_waits(world, [Etcdctl, TenureAsReader], Etcdctl).await?;
        deploy_waits(world, [TenureAsReader, TenureAsReader], Etcdctl).await?;
        deploy_waits(world, [TenureAsReader, TenureAsReader], Tenure).await?;
        revoke_all(world).await
    })
    .await
}

#[tokio::test]
async fn old_and_moved_holders_of_deploy_prod_exclude_each_other() -> TestResult {
    on_etcd(async |world: &World| {
        for [first, second] in [[Etcdctl, TenureAsReader], [TenureAsReader, Etcdctl]] {
            let first = Script::holding(world, first, "deploy/prod").await?;
            let mut second = Script::start(world, second, "deploy/prod").await?;
            equals("both have asked", 2, async || world.keys("deploy/prod/").await.len()).await;
            first.end().await?;
            assert_eq!(second.others_at_grant(world, "deploy/prod/").await?, 0);
            second.end().await?;
        }
        revoke_all(world).await
    })
    .await
}

/// Without `--try`, it would wait for ever.
#[tokio::test]
async fn the_holder_of_deploy_cannot_take_it_again_for_reading() -> TestResult {
    on_etcd(async |world: &World| {
        for tool in [Etcdctl, Tenure] {
            let again = r#""$0" lock --try --shared deploy -- true; echo $?; "$0" lock deploy/prod -- true; echo $?"#;
            let mut outer = tool.run(world, "deploy", &["sh", "-c", again, TENURE])?;
            assert_eq!([outer.line().await?, outer.line().await?], ["124", "0"], "{tool:?}");
            outer.ends_with(0).await?;
        }
        revoke_all(world).await
    })
    .await
}
