//! What operators copy: the dashboard, the alert rules, the manifests, and the commands for when something is stuck.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::{ExitStatus, Stdio};

use crate::common::command::{Running, program, tenure};
use crate::common::tools::{self, TENURE};
use crate::common::{LONG, TestResult, disable_auth, get, on_etcd, soon, until};
use rustix::process::{Pid, Signal, kill_process};
use tenure::testing::Port;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::process::Child;
use yaml_rust2::{Yaml, YamlLoader};

pub(crate) fn read(path: &str) -> String {
    std::fs::read_to_string(root().join(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
}

fn root() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR"))
}

/// The words that begin with `tenure_`.
fn metrics(text: &str) -> BTreeSet<String> {
    let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    words.filter(|word| word.starts_with("tenure_") && !word.ends_with("_cluster")).map(str::to_owned).collect()
}

/// The blocks of a Markdown page in one language.
pub(crate) fn blocks(page: &str, language: &str) -> Vec<String> {
    let (mut found, mut block) = (Vec::new(), None);
    for line in page.lines() {
        match (line.trim_start().strip_prefix("```"), block.take()) {
            (Some(_), Some(text)) => found.push(text),
            (Some(begun), None) if begun == language => block = Some(String::new()),
            (None, Some(text)) => block = Some(text + line + "\n"),
            _ => {}
        }
    }
    found
}

/// Everything below a directory, in one text.
fn sources(dir: &Path) -> String {
    let entries = std::fs::read_dir(dir).expect("the sources are there").map(|entry| entry.expect("it can be read"));
    let text = |path: PathBuf| if path.is_dir() { sources(&path) } else { read(&path.to_string_lossy()) };
    entries.map(|entry| text(entry.path())).collect()
}

/// Operators search for these words in logs and on the page.
#[test]
fn the_table_of_symptoms_quotes_what_the_programs_say() {
    let (page, sources) = (read("docs/troubleshooting.md"), sources(&root().join("src")));
    let rows: Vec<_> = page.lines().filter(|line| line.starts_with('|')).skip(2).collect();
    assert!(rows.len() > 5, "looked in the wrong place");
    for quoted in rows.iter().flat_map(|row| row.split('`').skip(1).step_by(2)) {
        let told = quoted.trim_prefix("tenure_cluster_");
        assert!(sources.contains(told), "no program says {quoted:?}");
    }
}

#[test]
fn every_metric_of_the_dashboard_and_the_alerts_exists() {
    let registered = read("src/bin/tenure/commands/serve/metrics.rs");
    let of_cluster = registered.lines().filter_map(|line| {
        let (_, name) = line.split_once("register(\"").or_else(|| line.split_once("gauge(\""))?;
        Some(format!("tenure_cluster_{}", name.split('"').next()?))
    });
    let mut known: BTreeSet<String> = metrics(&read("src/telemetry.rs"));
    known.extend(of_cluster);
    // OpenMetrics adds it to the name of a counter.
    known.insert("tenure_cluster_handoffs_total".to_owned());
    for file in ["docs/grafana.json", "docs/alerts.yaml"] {
        let used = metrics(&read(file));
        assert!(used.len() > 5, "{file} names too few metrics");
        let unknown: Vec<_> = used.difference(&known).collect();
        assert!(unknown.is_empty(), "{file} names metrics that do not exist: {unknown:?}");
    }
}

#[test]
fn the_dashboard_and_the_alerts_can_be_parsed() {
    let dashboard: serde_json::Value = serde_json::from_str(&read("docs/grafana.json")).expect("it is JSON");
    assert!(dashboard["panels"].as_array().is_some_and(|panels| panels.len() > 10));
    let alerts = &YamlLoader::load_from_str(&read("docs/alerts.yaml")).expect("it is YAML")[0];
    for rule in alerts["groups"][0]["rules"].as_vec().expect("there are rules") {
        assert!(rule["alert"].as_str().is_some() && rule["expr"].as_str().is_some(), "{rule:?}");
        assert!(rule["annotations"]["summary"].as_str().is_some(), "{rule:?}");
    }
}

/// Prometheus 3 stores `0.0` and `1.0` where Prometheus 2 stores `0` and `1`.
#[test]
fn no_query_depends_on_how_a_whole_number_is_spelled() {
    for file in ["docs/grafana.json", "docs/alerts.yaml"] {
        let text = read(file).replace('\\', "");
        for value in ["quantile=\"", "le=\""].iter().flat_map(|label| text.split(label).skip(1)) {
            let number: f64 = value.split('"').next().and_then(|value| value.parse().ok()).expect("it is a number");
            assert!(number.fract() != 0.0, "{file} asks for one spelling of {number}");
        }
    }
}

/// One container of the page on Kubernetes.
struct Container {
    name: String,
    image: String,
    /// Its command and arguments.
    words: Vec<String>,
    /// Its environment. A value that Kubernetes fills in is empty.
    variables: BTreeMap<String, String>,
    /// The files and the empty directories that its volumes bring.
    files: BTreeSet<String>,
    /// Kubernetes ends it after the others.
    ends_last: bool,
}

fn list(yaml: &Yaml) -> impl Iterator<Item = &Yaml> {
    yaml.as_vec().into_iter().flatten()
}

fn text(yaml: &Yaml) -> String {
    yaml.as_str().unwrap_or_else(|| panic!("no text: {yaml:?}")).to_owned()
}

/// All containers, with what the secrets of the page bring into them.
fn containers() -> Vec<Container> {
    let manifests = blocks(&read("docs/kubernetes.md"), "yaml");
    assert!(manifests.len() >= 5, "looked in the wrong place");
    let parse = |text: &String| YamlLoader::load_from_str(text).unwrap_or_else(|error| panic!("{error} in\n{text}"));
    let manifests: Vec<Yaml> = manifests.iter().flat_map(parse).collect();
    let secret = |name: &Yaml| -> BTreeMap<String, String> {
        let is_it = |one: &&Yaml| one["kind"].as_str() == Some("Secret") && one["metadata"]["name"] == *name;
        let secret = manifests.iter().find(is_it).unwrap_or_else(|| panic!("no secret {name:?}"));
        let entries = secret["stringData"].as_hash().expect("a secret has entries");
        entries.iter().map(|(key, value)| (text(key), text(value))).collect()
    };
    let mut found = Vec::new();
    for manifest in &manifests {
        assert!(manifest["apiVersion"].as_str().is_some(), "{manifest:?}");
        let spec = match &*text(&manifest["kind"]) {
            "Secret" => continue,
            "CronJob" => &manifest["spec"]["jobTemplate"]["spec"]["template"]["spec"],
            _ => &manifest["spec"]["template"]["spec"],
        };
        for container in list(&spec["initContainers"]).chain(list(&spec["containers"])) {
            let mut variables = BTreeMap::new();
            for from in list(&container["envFrom"]) {
                variables.extend(secret(&from["secretRef"]["name"]));
            }
            let set = |one: &Yaml| (text(&one["name"]), one["value"].as_str().unwrap_or_default().to_owned());
            variables.extend(list(&container["env"]).map(set));
            let mut files = BTreeSet::new();
            for mount in list(&container["volumeMounts"]) {
                let volume = list(&spec["volumes"]).find(|volume| volume["name"] == mount["name"]);
                let volume = volume.unwrap_or_else(|| panic!("no volume for {mount:?}"));
                let path = text(&mount["mountPath"]);
                if volume["emptyDir"].is_badvalue() {
                    files.extend(secret(&volume["secret"]["secretName"]).keys().map(|file| format!("{path}/{file}")));
                } else {
                    files.insert(path);
                }
            }
            let words = list(&container["command"]).chain(list(&container["args"])).map(text).collect();
            let (name, image) = (text(&container["name"]), text(&container["image"]));
            let ends_last = container["restartPolicy"].as_str() == Some("Always");
            found.push(Container { name, image, words, variables, files, ends_last });
        }
    }
    found
}

/// The variables of `etcdctl` that a source file names.
fn etcdctl_variables(file: &str) -> BTreeSet<String> {
    let text = read(file);
    let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    words.filter(|word| word.starts_with("ETCDCTL_") && !word.ends_with('_')).map(str::to_owned).collect()
}

#[test]
fn the_manifests_set_each_variable_and_mount_each_file_that_is_used() {
    let by_example = etcdctl_variables("examples/service/connect.rs");
    let by_command = etcdctl_variables("src/bin/tenure/args.rs");
    assert!(by_example.len() > 5 && by_command.is_superset(&by_example), "{by_example:?}");
    for Container { name, words, variables, files, .. } in containers() {
        for used in words.iter().flat_map(|word| word.split("$(").skip(1)).filter_map(|rest| rest.split_once(')')) {
            assert!(variables.contains_key(used.0), "{name}: {} is not set", used.0);
        }
        let set: BTreeSet<_> = variables.keys().filter(|name| name.starts_with("ETCDCTL_")).cloned().collect();
        // `importer` stands for a program that does not use etcd.
        assert!(set == by_example || name == "importer", "{name} has {set:?} and reads {by_example:?}");
        for path in variables.values().chain(&words).filter(|value| value.starts_with('/')) {
            assert!(files.contains(path), "{name}: {path} is not mounted");
        }
    }
}

/// In a rollout, Kubernetes asks all other containers to end at the same time.
#[test]
fn a_pod_leads_until_its_program_has_ended() {
    let elector = containers().into_iter().find(|container| container.name == "elector").expect("there is one");
    assert!(elector.ends_last);
}

/// After an exit, the kubelet waits for minutes.
#[test]
fn the_sidecar_stays() {
    let elector = containers().into_iter().find(|container| container.name == "elector").expect("there is one");
    assert!(elector.words.contains(&"--stay".to_owned()));
}

/// Otherwise a pod leads on while its program is in a crash loop.
#[test]
fn the_sidecar_ends_if_its_program_does_not_answer() {
    let manifests = blocks(&read("docs/kubernetes.md"), "yaml");
    let pod = manifests.iter().find(|text| text.contains("name: elector")).expect("there is one");
    let elector =
        &YamlLoader::load_from_str(pod).expect("it is YAML")[0]["spec"]["template"]["spec"]["initContainers"][0];
    assert_eq!(elector["livenessProbe"]["httpGet"]["port"].as_i64(), Some(8080));
}

/// Its slot is the date in UTC, so all clusters must start on the same date in UTC.
#[test]
fn the_cron_job_names_its_time_zone() {
    let manifests = blocks(&read("docs/kubernetes.md"), "yaml");
    let job = manifests.iter().find(|text| text.contains("kind: CronJob")).expect("there is one");
    assert_eq!(YamlLoader::load_from_str(job).expect("it is YAML")[0]["spec"]["timeZone"].as_str(), Some("Etc/UTC"));
}

/// Otherwise `systemctl stop` leaves the unit failed.
#[tokio::test(flavor = "multi_thread")]
async fn systemd_knows_the_exit_code_after_sigterm() -> TestResult {
    on_etcd(async |world| {
        let unit = blocks(&read("docs/kubernetes.md"), "ini").concat();
        let setting = |name: &str| unit.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix('='));
        let words: Vec<_> = setting("ExecStart").ok_or("it starts something")?.split(' ').collect();
        let [_, words @ .., _] = &*words else { panic!("{words:?}") };
        let mut command = tools::command(TENURE);
        command.args(words).args(["sleep", "600"]).env("ETCDCTL_ENDPOINTS", world.etcd.endpoints().join(","));
        let running = command.stdin(Stdio::null()).kill_on_drop(true).spawn()?;
        until("it holds", async || !world.keys("jobs/reindex/").await.is_empty()).await;
        let code = terminate(running).await?.code().ok_or("it returns a code")?;
        assert_eq!(setting("SuccessExitStatus"), Some(&*code.to_string()));
        Ok(())
    })
    .await
}

/// The alert `TenureWaitsLong` fires when this gauge has grown.
#[tokio::test(flavor = "multi_thread")]
async fn the_standby_of_the_unit_does_not_count_as_a_long_wait() -> TestResult {
    on_etcd(async |world| {
        let unit = blocks(&read("docs/kubernetes.md"), "ini").concat();
        let line = unit.lines().find(|line| line.starts_with("ExecStart=")).ok_or("it starts something")?;
        let words: Vec<_> = line.split(' ').skip(1).take_while(|word| *word != "--").collect();
        let start = || tenure(world, &words).args(["--", "sleep", "600"]).spawn();
        let port = Port::reserve()?;
        let address = port.address.to_string();
        let server = tenure(world, &["serve", "--listen", &address]).stdout(Stdio::null()).spawn()?;
        let processes = [server, start()?, start()?];

        let has = async |series| get(&address, "/metrics").await.is_ok_and(|page| page.contains(series));
        until("one waits", async || has("tenure_cluster_waiters{name=\"jobs/reindex\"} 1").await).await;
        assert!(has("tenure_cluster_oldest_wait_seconds{name=\"jobs/reindex\"} 0.0\n").await);
        for process in processes {
            terminate(process).await?;
        }
        Ok(())
    })
    .await
}

/// Neither cron nor the CronJob tries again.
#[tokio::test(flavor = "multi_thread")]
async fn the_nightly_jobs_wait_for_etcd() -> TestResult {
    on_etcd(async |world| {
        world.etcd.kill(0)?;
        let mut jobs = Vec::new();
        for file in ["docs/kubernetes.md", "docs/command.md", "src/bin/tenure/help/once.txt"] {
            let text = read(file).replace("\\%", "%");
            let line = text.lines().find(|line| line.contains("+%F")).ok_or("no job")?;
            let (_, rest) = line.split_once("tenure ").ok_or("another program")?;
            let (arguments, _) = rest.split_once(" -- ").ok_or("no CMD")?;
            let script = format!("exec \"$0\" --namespace {file}/ {arguments} -- echo reported 2>&1");
            jobs.push(Running::start(program("sh", world, &["-c", &script, TENURE]))?);
        }
        for job in &mut jobs {
            job.says("trying for up to 600s").await?;
        }

        world.etcd.restart(0).await?;
        for job in &mut jobs {
            job.says("reported").await?;
            job.ends_with(0).await?;
        }

        // The records of the jobs outlive their sessions.
        let mut client = world.etcd.client().await?;
        for lease in client.leases().await?.leases() {
            client.lease_revoke(lease.id()).await?;
        }
        Ok(())
    })
    .await
}

async fn terminate(mut running: Child) -> TestResult<ExitStatus> {
    let process = running.id().and_then(|id| Pid::from_raw(i32::try_from(id).ok()?)).ok_or("it runs")?;
    kill_process(process, Signal::TERM)?;
    Ok(soon("it ends", running.wait()).await?)
}

/// The page's commands create the users, and then etcd asks for passwords.
#[tokio::test(flavor = "multi_thread")]
async fn what_the_manifests_run_works_with_the_roles_of_the_page() -> TestResult {
    on_etcd(async |world| {
        let endpoints = world.etcd.endpoints().join(",");
        for command in blocks(&read("docs/kubernetes.md"), "sh").iter().flat_map(|block| block.lines()) {
            let mut shell = tools::command("sh");
            shell.args(["-c", command]).env("ETCDCTL_ENDPOINTS", &endpoints).env("ETCDCTL_API", "3").kill_on_drop(true);
            let output = soon(command, shell.output()).await?;
            assert!(output.status.success(), "{command}: {}", String::from_utf8_lossy(&output.stderr));
        }
        let mut client = world.client();
        client.user_add("root", "root", None).await?;
        client.role_add("root").await?;
        client.user_grant_role("root", "root").await?;
        client.auth_enable().await?;

        let programs = Path::new(TENURE).parent().ok_or("it is in a directory")?;
        let path = format!("{}:{}", programs.display(), std::env::var("PATH")?);
        for container in containers().into_iter().filter(|container| container.image.starts_with("tenure")) {
            let reserved = Port::reserve()?;
            let port = reserved.address.port();
            let leases = tempfile::tempdir()?;
            let stale = leases.path().join("tenure-1.lease");
            std::fs::write(&stale, "")?;
            let local = |word: &String| match word.rsplit_once(':') {
                _ if container.files.contains(word) => leases.path().display().to_string(),
                Some((_, "4040" | "9460")) => format!("127.0.0.1:{port}"),
                _ => word.replace("$(POD_IP)", "10.0.0.7"),
            };
            let mut command = tools::command(TENURE);
            command.args(container.words.iter().map(local)).env("PATH", &path).env("ETCDCTL_ENDPOINTS", &endpoints);
            for login in ["ETCDCTL_USER", "ETCDCTL_PASSWORD"] {
                command.env(login, &container.variables[login]);
            }
            let mut running = command.stdin(Stdio::null()).stdout(Stdio::null()).kill_on_drop(true).spawn()?;
            until("it answers", async || {
                assert!(running.try_wait().is_ok_and(|ended| ended.is_none()), "{} has ended", container.name);
                // The reaper has no port. It looks at the files when etcd has answered.
                !stale.exists() || is_well(port).await.unwrap_or(false)
            })
            .await;
            terminate(running).await?;
            assert!(is_well(port).await.is_err(), "{} still answers", container.name);
        }
        disable_auth(world).await
    })
    .await
}

/// Whether `/healthz` on this port answers 200.
async fn is_well(port: u16) -> std::io::Result<bool> {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).await?;
    stream.write_all(b"GET /healthz HTTP/1.1\r\nHost: 127.0.0.1\r\nConnection: close\r\n\r\n").await?;
    let mut reply = String::new();
    stream.read_to_string(&mut reply).await?;
    Ok(reply.starts_with("HTTP/1.1 200"))
}

/// The commands run in their order, while somebody holds the lock and somebody else leads.
#[tokio::test(flavor = "multi_thread")]
async fn every_command_of_the_troubleshooting_page_works() -> TestResult {
    on_etcd(async |world| {
        let session = world.builder().ttl(LONG).open().await?;
        let held = session.mutex("jobs/reindex").lock().await?;
        let term = session.election("scheduler").campaign("10.0.0.7:8080").await?;
        let programs = Path::new(TENURE).parent().ok_or("it is in a directory")?;
        let path = format!("{}:{}", programs.display(), std::env::var("PATH")?);
        let mut ran = 0;
        for command in blocks(&read("docs/troubleshooting.md"), "sh").iter().flat_map(|block| block.lines()) {
            let mut shell = tools::command("sh");
            shell.args(["-c", command]).env("PATH", &path).env("TOKEN", held.token().to_string());
            shell.env("ETCDCTL_ENDPOINTS", world.etcd.endpoints().join(",")).env("ETCDCTL_API", "3").kill_on_drop(true);
            let output = soon(command, shell.output()).await?;
            // macOS has no `timeout`.
            if command.trim_start().starts_with("timeout ") && output.status.code() == Some(127) {
                crate::common::skip("`timeout` is not installed");
                continue;
            }
            // 124: a time limit ended what would go on.
            let expected = if command.contains("timeout") { [0, 124] } else { [0, 0] };
            let code = output.status.code().unwrap_or(-1);
            assert!(expected.contains(&code), "{command}: {code}\n{}", String::from_utf8_lossy(&output.stderr));
            ran += 1;
        }
        assert!(ran >= 8, "looked in the wrong place");
        assert!(!held.is_valid(), "the page ends the hold by force");
        drop(held);
        term.resign().await?;
        session.close().await?;
        Ok(())
    })
    .await
}
