//! Settings as people type and save them: they are read, or the error names what is wrong.
#![cfg(feature = "cli")]

use std::process::Stdio;

use crate::common::{TestResult, World, on_etcd, soon};
use tenure::Session;
use tokio::process::Command;

fn tenure(endpoints: &str, args: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_tenure"));
    command.env_clear().env("ETCDCTL_ENDPOINTS", endpoints).args(args);
    command.stdin(Stdio::null()).stderr(Stdio::piped()).kill_on_drop(true);
    command
}

/// The exit code and the standard error.
async fn outcome(command: &mut Command) -> TestResult<(Option<i32>, String)> {
    let output = soon("it ends", command.output()).await?;
    Ok((output.status.code(), String::from_utf8(output.stderr)?))
}

#[tokio::test]
async fn endpoints_are_read_as_etcdctl_reads_them() -> TestResult {
    on_etcd(async |world: &World| {
        let at = &world.etcd.endpoints()[0];
        for typed in ["@ ", " @", "@, @", ",@", "@,", "\"@,@\"", "HTTP://@", "@\r"] {
            let typed = typed.replace('@', at);
            Session::connect(&typed).await?.close().await?;
            assert_eq!(outcome(&mut tenure(&typed, &["ls"])).await?, (Some(0), String::new()), "{typed}");
        }
        let wrong = format!("{at},{at} {at}");
        let said = format!("invalid option `endpoints`: \"{at} {at}\": separate endpoints by commas");
        assert_eq!(Session::connect(&wrong).await.unwrap_err().to_string(), said);
        assert_eq!(outcome(&mut tenure(&wrong, &["ls"])).await?, (Some(2), format!("tenure: {said}\n")));
        Ok(())
    })
    .await
}
