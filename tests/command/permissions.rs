//! The permissions that the guide names suffice for every operation, and none of them can be left out.

use std::assert_matches;
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::Duration;
use std::{fs, io};

use crate::common::command::{Running, program, tenure};
use crate::common::grpc_proxy::GrpcProxy;
use crate::common::mesh::{Fate, Mesh, Says};
use crate::common::tools::TENURE;
use crate::common::{self, IfFree as _, LONG, TestResult, World, on, soon, until};
use futures_util::future::try_join_all;
use futures_util::stream::{self, StreamExt as _};
use tenure::etcd_client::{Client, Permission, PermissionType, RoleRevokePermissionOptions};
use tenure::testing::Etcd;
use tenure::{Error, Observation, Session, SessionBuilder, Viewer};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;
use tonic::Code;

const PERMISSION_DENIED: i32 = 7;

/// What the guide's page on keys names: read and write access to both.
const PREFIXES: [&str; 2] = ["name/", "~session/"];

async fn root(world: &World) -> TestResult<Client> {
    let options = tenure::connect_options().with_user("root", "root");
    Ok(Client::connect(world.etcd.endpoints(), Some(options)).await?)
}

async fn permit(client: &mut Client, permission: PermissionType, prefix: &str) -> TestResult {
    let permission = Permission::new(permission, prefix).with_prefix();
    client.role_grant_permission("role", permission).await?;
    Ok(())
}

/// Runs `test` where `user`, whose password is `secret`, has exactly the permissions of the guide.
pub(crate) async fn with_role(test: impl AsyncFnOnce(&World, Client) -> TestResult) -> TestResult {
    with_role_on(Etcd::start(), test).await
}

async fn with_role_on(
    etcd: impl Future<Output = tenure::testing::Result<Etcd>>,
    test: impl AsyncFnOnce(&World, Client) -> TestResult,
) -> TestResult {
    on(etcd, async |world: &World| {
        let mut client = world.client();
        for (user, password, role) in [("root", "root", "root"), ("user", "secret", "role")] {
            client.user_add(user, password, None).await?;
            client.role_add(role).await?;
            client.user_grant_role(user, role).await?;
        }
        for prefix in PREFIXES {
            permit(&mut client, PermissionType::Readwrite, prefix).await?;
        }
        client.auth_enable().await?;
        test(world, root(world).await?).await?;
        common::disable_auth(world).await
    })
    .await
}

async fn open(world: &World, identity: &str) -> tenure::Result<Session> {
    let options = tenure::connect_options().with_user("user", "secret");
    SessionBuilder::connect_with(world.etcd.endpoints(), options).ttl(LONG).identity(identity).open().await
}

/// Takes and gives back a lock for which somebody else waits.
async fn lock(world: &World) -> tenure::Result<()> {
    let (one, other) = (open(world, "one").await?, open(world, "other").await?);
    let guard = one.mutex("name").lock().await?;
    let mut ticket = other.mutex("name").enqueue().await?;
    guard.verify().await?;
    guard.unlock().await?;
    ticket.granted().await?.unlock().await
}

#[tokio::test]
async fn the_permissions_of_the_guide_suffice() -> TestResult {
    with_role(async |world, _| {
        soon("locks", lock(world)).await?;
        let (one, other) = (open(world, "one").await?, open(world, "other").await?);
        let (reader, writer) = (one.rwlock("name").read().await?, other.rwlock("name"));
        assert!(writer.try_write().await.if_free()?.is_none());
        reader.unlock().await?;
        one.semaphore("name", 2).acquire().await?.unlock().await?;

        let (first, second) = (one.election("name"), other.election("name"));
        let term = first.campaign("first").await?;
        term.proclaim("here").await?;
        let mut seen = second.observe().await?;
        let leader = soon("an observation", seen.next()).await.expect("it goes on")?;
        assert_matches!(leader, Observation::Leader(leader) if leader.value() == b"here");
        let mut successor = second.enqueue("second").await?;
        assert_eq!(first.candidates().await?.len(), 2);
        let (moved, successor) =
            soon("the transfer", async { tokio::join!(term.transfer_to("other"), successor.granted()) }).await;
        moved?;
        assert_eq!(first.request_revocation("please").await?.len(), 1);
        let successor = successor?;
        assert_eq!(soon("the request", successor.revocation_requested()).await.reason(), "please");
        assert!(first.force_release(successor.token()).await?);
        Ok(())
    })
    .await
}

/// What a user may do with the keys below a prefix.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Access {
    read: bool,
    write: bool,
}

/// The table of the guide: operations, and what each needs below each of the [`PREFIXES`].
fn table() -> Vec<(&'static str, [Access; 2])> {
    let page = include_str!("../../docs/guide/keys.md").lines();
    let rows =
        page.skip_while(|line| !line.starts_with("| operation ")).skip(2).take_while(|line| line.starts_with('|'));
    let access = |cell: &str| Access { read: cell.contains("read"), write: cell.contains("write") };
    let row = |line: &'static str| {
        let cells: Vec<_> = line.split('|').map(str::trim).collect();
        (cells[1], [access(cells[2]), access(cells[3])])
    };
    rows.map(row).collect()
}

async fn set(root: &mut Client, access: [Access; 2]) -> TestResult {
    for (prefix, access) in PREFIXES.into_iter().zip(access) {
        let permission = match access {
            Access { read: true, write: true } => PermissionType::Readwrite,
            Access { read: true, write: false } => PermissionType::Read,
            Access { read: false, write: true } => PermissionType::Write,
            Access { read: false, write: false } => {
                permit(root, PermissionType::Read, prefix).await?;
                let options = RoleRevokePermissionOptions::new().with_prefix();
                root.role_revoke_permission("role", prefix, Some(options)).await?;
                continue;
            }
        };
        permit(root, permission, prefix).await?;
    }
    Ok(())
}

/// Does what a row of the table names, with a session of its own.
async fn perform(operation: &str, world: &World) -> TestResult {
    match operation.trim_start_matches(['[', '`']).split([' ', ']', '`']).next().unwrap_or_default() {
        "locks" => lock(world).await?,
        "registrations" => open(world, "one").await?.register("name/key", "value").await?.withdraw().await?,
        "groups" => {
            let group = open(world, "one").await?.group("name");
            let member = group.join("value").await?;
            assert_eq!(group.members().await?.len(), 1);
            member.leave().await?;
        }
        "partitions" => {
            let (shutdown, partitions) = (CancellationToken::new(), open(world, "one").await?.partitions("name", 1));
            let work = async |_| shutdown.cancel();
            partitions.run("value", shutdown.clone(), work).await?;
        }
        "jobs" => {
            let session = open(world, "one").await?;
            let job = session.once("name").keep(Duration::from_secs(2));
            assert!(job.run(session.lease_id().to_string(), async || ()).await?.is_some());
        }
        "Viewer" => {
            let options = tenure::connect_options().with_user("user", "secret");
            let viewer = Viewer::new(Client::connect(world.etcd.endpoints(), Some(options)).await?);
            viewer.queue("name").await?;
            viewer.leader("name").await?;
            viewer.members("name").await?;
        }
        "tenure" => {
            let commands = [&["ls", "name/"][..], &["show", "name"], &["--json", "top", "--count=1", "name/"]];
            for command in commands {
                let output = tenure(world, &[&["--user=user:secret"], command].concat()).output().await?;
                succeeded(output.status.success(), &output.stderr)?;
            }
            let mut serving = tenure(world, &["--user=user:secret", "serve", "--listen=127.0.0.1:0", "name/"]);
            let mut serving = serving.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
            let mut address = String::new();
            BufReader::new(serving.stdout.take().expect("it is piped")).read_line(&mut address).await?;
            serving.start_kill()?;
            succeeded(!address.is_empty(), &serving.wait_with_output().await?.stderr)?;
        }
        _ => panic!("no such operation: {operation}"),
    }
    Ok(())
}

/// The error of a command, if it failed.
fn succeeded(has: bool, said: &[u8]) -> TestResult {
    let said = String::from_utf8_lossy(said);
    match has {
        true => Ok(()),
        false if said.contains("permission denied (asked ") => {
            Err(io::Error::from(io::ErrorKind::PermissionDenied).into())
        }
        false => Err(said.into()),
    }
}

fn is_denied(error: &(dyn std::error::Error + 'static)) -> bool {
    match (error.downcast_ref::<Error>(), error.downcast_ref::<io::Error>()) {
        (Some(Error::Etcd { code, .. }), _) => *code == PERMISSION_DENIED,
        (_, Some(error)) => error.kind() == io::ErrorKind::PermissionDenied,
        _ => false,
    }
}

#[tokio::test]
async fn each_operation_needs_exactly_what_the_guide_names() -> TestResult {
    with_role(async |world, mut root| {
        let (table, tasks) = (table(), || Handle::current().metrics().num_alive_tasks());
        let before = tasks();
        // A session that is still closing when the role changes may be refused, and then waits until its lease expires.
        let sessions_end = async || until("the sessions have ended", async || tasks() <= before).await;
        assert!(table.len() >= 7, "looked in the wrong place");
        for (operation, needed) in table {
            set(&mut root, needed).await?;
            soon(operation, perform(operation, world)).await.map_err(|error| format!("{operation}: {error}"))?;
            sessions_end().await;
            for (at, prefix) in PREFIXES.into_iter().enumerate() {
                let (mut unread, mut unwritten) = (needed, needed);
                (unread[at].read, unwritten[at].write) = (false, false);
                for left in [unread, unwritten].into_iter().filter(|left| *left != needed) {
                    set(&mut root, left).await?;
                    let done = soon(operation, perform(operation, world)).await;
                    let error = done.expect_err(&format!("{operation} works with {:?} on {prefix}", left[at]));
                    assert!(is_denied(&*error), "{operation} with {:?} on {prefix}: {error:?}", left[at]);
                    sessions_end().await;
                }
            }
        }
        for lease in root.leases().await?.leases() {
            // It may expire at this moment.
            let _ = root.lease_revoke(lease.id()).await;
        }
        Ok(())
    })
    .await
}

/// Operators repair a role while services run.
#[tokio::test]
async fn a_session_survives_that_its_role_is_revoked_and_restored() -> TestResult {
    with_role(async |world, mut root| {
        let session = open(world, "one").await?;
        let guard = session.mutex("name").lock().await?;
        let lease = session.lease_id();
        root.user_revoke_role("user", "role").await?;
        let error = soon("an answer", session.mutex("name").try_lock_for(LONG)).await.unwrap_err();
        assert_matches!(error, Error::Etcd { code: PERMISSION_DENIED, .. });
        let refusals = async || world.metric("grpc_server_handled_total", "grpc_code=\"PermissionDenied\"").await;
        let before = refusals().await;
        let unlocking = tokio::spawn(guard.unlock());
        until("etcd refuses to delete the key", async || refusals().await > before).await;
        assert!(!unlocking.is_finished());
        root.user_grant_role("user", "role").await?;
        soon("it is released", unlocking).await??;
        session.mutex("name").lock().await?.unlock().await?;
        assert_eq!(session.lease_id(), lease);
        Ok(())
    })
    .await
}

#[tokio::test]
async fn the_command_takes_a_password_from_file_environment_and_flag() -> TestResult {
    with_role(async |world, _| {
        let dir = tempfile::tempdir()?;
        let file = dir.path().join("password");
        fs::write(&file, "\u{feff}secret\r\n")?;
        let file = file.to_str().ok_or("a path in UTF-8")?;
        let lock = |args: &[&str]| tenure(world, &[args, &["lock", "name", "--", "true"]].concat());
        let mut by_environment = lock(&["--user=user"]);
        by_environment.env("ETCDCTL_PASSWORD", "secret");
        let by_file = lock(&["--user=user", "--password-file", file]);
        for mut command in
            [by_environment, by_file, lock(&["--user=user:secret"]), lock(&["--user=user", "--password=secret"])]
        {
            let output = soon("it ends", command.output()).await?;
            assert!(output.status.success(), "{output:?}");
        }
        let output = soon("it ends", lock(&["--user=user:wrong"]).output()).await?;
        assert_eq!(output.status.code(), Some(1), "{output:?}");
        assert!(String::from_utf8(output.stderr)?.contains("authentication failed"));
        for (content, says) in [("", "is empty"), ("\nsecret", "first line is empty"), ("secret \n", "spaces")] {
            fs::write(file, content)?;
            let output = soon("it ends", lock(&["--user=user", "--password-file", file]).output()).await?;
            let said = String::from_utf8(output.stderr)?;
            assert!(said.contains(file) && said.contains(says), "{said}");
        }
        Ok(())
    })
    .await
}

/// To log in is the first thing that a command asks of etcd, and a third of them ask the frozen member. Which member is
/// asked next is random, so very few commands meet the same one until their time is over.
#[tokio::test]
async fn commands_log_in_and_read_with_one_of_three_members_frozen() -> TestResult {
    with_role_on(Etcd::cluster(3), async |world, _| {
        let frozen = (world.etcd.leader().await? + 1) % 3;
        world.etcd.pause(frozen)?;
        let commands = (0..30).map(|_| async { tenure(world, &["--user=root:root", "ls"]).output().await });
        let outputs = soon("all are answered", stream::iter(commands).buffer_unordered(5).collect::<Vec<_>>()).await;
        world.etcd.resume(frozen)?;
        let failed: Vec<_> =
            outputs.iter().filter(|output| !output.as_ref().is_ok_and(|o| o.status.success())).collect();
        assert!(failed.len() < 4, "{failed:?}");
        Ok(())
    })
    .await
}

/// `script` of util-linux has the terminal.
#[cfg(target_os = "linux")]
#[tokio::test]
async fn the_command_asks_for_a_password_at_a_terminal() -> TestResult {
    with_role(async |world, _| {
        let lock = format!("{TENURE} --user=user lock name -- echo held");
        let asking = format!("trap : INT; before=$(stty -g); {lock}; [ $before = $(stty -g) ] && echo as before");
        for (typed, answered) in [("secret\n", true), ("\x03", false)] {
            let mut command = program("script", world, &["-qec", &asking, "/dev/null"]);
            command.stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true);
            let mut child = command.spawn()?;
            let mut keys = child.stdin.take().expect("it is piped");
            let mut output = child.stdout.take().expect("it is piped");
            let mut said = String::new();
            until("it asks", async || {
                let mut bytes = [0; 256];
                let read = tokio::io::AsyncReadExt::read(&mut output, &mut bytes).await.unwrap_or(0);
                said.push_str(&String::from_utf8_lossy(&bytes[..read]));
                said.contains("Password of user: ")
            })
            .await;
            keys.write_all(typed.as_bytes()).await?;
            soon("it ends", tokio::io::AsyncReadExt::read_to_string(&mut output, &mut said)).await?;
            assert!(said.contains("held") == answered && !said.contains("secret"), "{said:?}");
            assert!(said.contains("as before"), "{said:?}");
            assert!(soon("it ends", child.wait()).await?.success());
        }
        Ok(())
    })
    .await
}

/// The proxy drops the codes of etcd's refusals.
#[tokio::test]
async fn a_denial_behind_grpc_proxy_is_no_outage() -> TestResult {
    with_role(async |world, mut root| {
        set(&mut root, [Access { read: true, write: false }, Access { read: false, write: false }]).await?;
        let holder = Session::builder(root).identity("worker").ttl(LONG).patience(LONG).open().await?;
        let _held = (holder.mutex("name/a").lock().await?, holder.election("name/e").campaign("").await?);
        let proxy = GrpcProxy::start(&world.etcd.endpoints(), world.etcd.dir()).await?;
        let command = |args: &[&str]| {
            let mut command = tenure(world, args);
            command.env("ETCDCTL_ENDPOINTS", &proxy.endpoint).env("ETCDCTL_USER", "user:secret");
            command
        };
        for args in [&["ls", "name/"][..], &["show", "name/a"], &["top", "name/", "--json", "--count=1"]] {
            let output = soon("it ends", command(args).output()).await?;
            assert!(output.status.success() && str::from_utf8(&output.stdout)?.contains("worker"), "{output:?}");
        }
        let mut serve = Running::start(command(&["serve", "name/", "--listen=127.0.0.1:0"]))?;
        let url = serve.line().await?;
        let queues = common::get(url.trim_start_matches("http://").trim_end_matches('/'), "/api/queues").await?;
        assert!(queues.contains("worker"), "{queues}");

        for args in [["ls", "other/"], ["show", "other"], ["observe", "other"]] {
            let output = soon("it ends", command(&args).output()).await?;
            assert_eq!(output.status.code(), Some(1), "{output:?}");
            assert!(str::from_utf8(&output.stderr)?.contains(r#"denied (asked for "other/")"#), "{output:?}");
        }
        let options = || Ok(tenure::connect_options().with_user("user", "secret"));
        let viewer = Viewer::new(tenure::connect_client(&proxy.endpoint, options).await?);
        assert_eq!(viewer.candidates("name/e").await?.len(), 1);
        assert!(is_denied(&viewer.queue("other").await.unwrap_err()));
        Ok(holder.close().await?)
    })
    .await
}

/// The lists leave out what the user may not read. They must not do so with what etcd could not tell.
#[tokio::test]
async fn an_outage_at_any_read_of_a_list_is_an_error() -> TestResult {
    let world = World::start().await?;
    let nested = common::opened(|| world.builder().namespace("nested/").ttl(LONG)).await?;
    let _term = nested.election("name").campaign("").await?;
    // Returns whether the command has met the outage, which begins after so many reads.
    let meets_outage = async |reads: usize| -> TestResult<bool> {
        let proxy = Mesh::start(&world.etcd.endpoints()[0]).await?;
        let count = Arc::new(AtomicUsize::new(0));
        let counted = count.clone();
        proxy.follow(move |path| {
            let fails = path.contains(".KV/") && counted.fetch_add(1, SeqCst) >= reads;
            // As `grpc-proxy` says it.
            fails.then_some((Says::Status(Code::Unknown, "etcdserver: no leader"), Fate::Dropped))
        });
        let output =
            soon("it ends", tenure(&world, &["ls"]).env("ETCDCTL_ENDPOINTS", &proxy.endpoint).output()).await?;
        // One or two reads can be hedges of a read that is answered. A read that fails is tried five times.
        let has_met = count.load(SeqCst) >= reads + 5;
        assert!(!has_met || output.status.code() == Some(69), "after {reads} reads: {output:?}");
        Ok(has_met)
    };
    let met = try_join_all((0..12).map(&meets_outage)).await?;
    assert!(met.contains(&true), "{met:?}");
    Ok(())
}
