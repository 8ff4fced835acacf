//! The command has the crate's limit on names, and still lists longer ones that stand in etcd.

use tenure::etcd_client::PutOptions;
use tenure::testing::Port;

use super::cli::{code, output};
use super::shown::{is_served, rows, serve};
use crate::common::tools::{self, TENURE};
use crate::common::{TestResult, World};

const LIMIT: usize = 16_384;

/// Nothing listens, so a command that connected would exit with 69.
#[tokio::test]
async fn a_text_past_the_limit_is_refused_before_connecting() -> TestResult {
    let (port, long) = (Port::reserve()?, "x".repeat(LIMIT) + "/");
    for (what, args) in [
        ("name", &["lock", &long][..]),
        ("name", &["show", &long]),
        ("name", &["lock", "--number=3", &format!("{long}7")]),
        ("slot", &["once", "--again", "job", &long, "--", "true"]),
        ("identity", &["elect", "--identity", &long, "office", "value"]),
        ("namespace", &["--namespace", &long, "ls"]),
    ] {
        let mut command = tools::command(TENURE);
        command.arg(format!("--endpoints={}", port.address)).args(args);
        let output = output(command).await?;
        let said = String::from_utf8(output.stderr)?;
        assert_eq!(output.status.code(), Some(2), "{said:.300}");
        assert!(said.contains(&format!("invalid {what}")) && said.contains("16384") && said.len() < 200, "{said:.300}");
    }
    Ok(())
}

#[tokio::test]
async fn names_at_the_limit_work_and_longer_ones_are_listed() -> TestResult {
    let world = World::start().await?;
    let (longest, namespace) = ("x".repeat(LIMIT), "n".repeat(LIMIT - 1) + "/");
    for args in [
        &["lock", "--number=2", "--identity", &longest, &longest, "--", "true"][..],
        &["once", "--keep=1h", "--identity", &longest, &longest, &longest, "--", "true"],
        &["show", &longest],
        &["show", &format!("{longest}/1")],
    ] {
        let (code, said) = code(&world, &[&["--namespace", &namespace], args].concat()).await?;
        assert_eq!(code, Some(0), "{}: {said:.300}", args[0]);
    }

    let (session, longer) = (world.session().await?, "y".repeat(100_000));
    let options = PutOptions::new().with_lease(session.lease_id());
    world.client().put(format!("{longer}/{:x}", session.lease_id()), "", Some(options)).await?;
    assert!(rows(&world, &["ls", "y"]).await[0].starts_with("yyy"));
    let (_server, address) = serve(&world, &["y"]).await?;
    is_served(&address, "/metrics", &longer).await;
    Ok(())
}

/// Each slash can end a namespace, which has its own keys of sessions. A read for each would stall etcd.
#[tokio::test]
async fn a_name_with_thousands_of_slashes_takes_few_reads() -> TestResult {
    let world = World::start().await?;
    let name = "a/".repeat(LIMIT / 2 - 1) + "a";
    for args in [&["once", "--keep=1h", &name, "slot", "--", "true"][..], &["show", &name], &["ls", &name]] {
        let before = world.requests().await.reads;
        let (code, said) = code(&world, args).await?;
        assert_eq!(code, Some(0), "{}: {said:.300}", args[0]);
        let reads = world.requests().await.reads - before;
        assert!(reads < 500, "{}: {reads} reads", args[0]);
    }
    Ok(())
}
