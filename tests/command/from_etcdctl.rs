//! What CMD inherits under `tenure lock`, beside the same script under `etcdctl lock`.
//! `tests/changes/nested_names.rs` compares which names wait for each other.

use crate::common::command::{Running, program};
use crate::common::tools::{self, TENURE};
use crate::common::{TestResult, World, on_etcd, soon};
use crate::fleet::forget_all;

/// Runs a script in which `$TOOL` is `tool`, and `$INNER` is `inner`. Returns the lines that it prints.
async fn lines(world: &World, tool: &str, script: &str, inner: &str) -> TestResult<Vec<String>> {
    let mut shell = program("sh", world, &["-ec", script]);
    shell.env("TOOL", tool).env("INNER", inner);
    let mut shell = Running::start(shell)?;
    let mut lines = Vec::new();
    while let Some(line) = soon("it says something", shell.lines.next_line()).await? {
        lines.push(line);
    }
    shell.ends_with(0).await?;
    Ok(lines)
}

/// `cat` reads all its input, as `ssh` does.
#[tokio::test]
async fn the_command_consumes_the_input_of_a_loop_unless_that_is_redirected() -> TestResult {
    on_etcd(async |world: &World| {
        let hosts = async |tool: &str, redirection: &str| {
            let step = format!(r#""$TOOL" lock name -- sh -c "$INNER" {redirection}"#);
            let script = format!(r"printf 'a\nb\nc\n' | while read host; do {step}; echo $host; done");
            lines(world, tool, &script, "cat >/dev/null").await
        };
        assert_eq!(hosts(&tools::etcdctl(), "").await?, ["a", "b", "c"]);
        assert_eq!(hosts(TENURE, "").await?, ["a"]);
        assert_eq!(hosts(TENURE, "</dev/null").await?, ["a", "b", "c"]);
        forget_all(world).await
    })
    .await
}

#[tokio::test]
async fn within_another_lock_the_variables_are_the_inner_ones_unless_the_outer_are_saved() -> TestResult {
    on_etcd(async |world: &World| {
        let script = r#""$TOOL" lock outer -- sh -ec '
            echo $ETCD_LOCK_KEY $ETCD_LOCK_REV
            export OUTER_KEY=$ETCD_LOCK_KEY OUTER_REV=$ETCD_LOCK_REV
            "$TOOL" lock inner -- sh -c "$INNER"'"#;
        let print = "echo $ETCD_LOCK_KEY $ETCD_LOCK_REV; echo $OUTER_KEY $OUTER_REV";

        let theirs = lines(world, &tools::etcdctl(), script, print).await?;
        let [outer, within, _] = &theirs[..] else { panic!("{theirs:?}") };
        assert!(outer.starts_with("outer/"), "{outer}");
        assert_eq!(within, outer);

        let ours = lines(world, TENURE, script, print).await?;
        let [outer, within, saved] = &ours[..] else { panic!("{ours:?}") };
        assert!(outer.starts_with("outer/") && within.starts_with("inner/"), "{ours:?}");
        assert_ne!(within.split(' ').nth(1), outer.split(' ').nth(1), "the revision is the inner lock's, too");
        assert_eq!(saved, outer);
        forget_all(world).await
    })
    .await
}
