//! `tenure serve`: the page in a real browser, and what a monitoring system reads.

use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use crate::browser::{Browser, Server, cells_of, holder_of, request, session};
use crate::common::tools::{self, TENURE};
use crate::common::{LONG, TestResult, World, equals, on_etcd, soon, today, until};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use tenure::Partition;
use tenure::etcd_client::{PutOptions, Txn, TxnOp};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: starts a browser"]
async fn holds_appear_move_and_go_while_the_page_is_open() -> TestResult {
    let Some(browser) = Browser::start().await? else { return Ok(()) };
    on_etcd(async |world| {
        let server = Server::start(world).await?;
        browser.open(&format!("http://{}/", server.address)).await?;
        let (one, two) = (session(world, "one").await?, session(world, "two").await?);
        let held = one.mutex("jobs/reindex").lock().await?;
        let holder = holder_of("jobs/reindex");
        equals("the hold", json!(["mutex", "one", ""]), async || browser.run(&holder).await).await;
        let leases = async || browser.run("return import('/modules/list.js').then(list => list.leases.size)").await;
        equals("its lease", json!(1), leases).await;
        let mut waiting = two.mutex("jobs/reindex").enqueue().await?;
        equals("the waiter", json!(["mutex", "one", "1"]), async || browser.run(&holder).await).await;
        held.unlock().await?;
        let held = waiting.granted().await?;
        equals("the hand-off", json!(["mutex", "two", ""]), async || browser.run(&holder).await).await;
        held.unlock().await?;
        equals("the release", Value::Null, async || browser.run(&holder).await).await;
        equals("the page forgets the lease", json!(0), leases).await;

        // etcd stops, and comes back.
        let state = "return document.querySelector('#state').textContent";
        let begins =
            async |words: &str| browser.run(state).await.as_str().is_some_and(|state| state.starts_with(words));
        world.etcd.stop(0).await?;
        until("the page says that etcd is away", async || begins("etcd does not answer").await).await;
        assert!(!browser.run("return document.body.innerText").await.to_string().contains("Nobody holds"));
        world.etcd.restart(0).await?;
        until("the page is live again", async || begins("Live").await).await;
        let held = two.mutex("after").lock().await?;
        equals("a later hold", json!(["mutex", "two", ""]), async || browser.run(&holder_of("after")).await).await;
        held.unlock().await?;
        one.close().await?;
        two.close().await?;
        Ok(())
    })
    .await?;
    browser.close().await
}

/// The browser reports no error for a connection that is only silent.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: starts a browser"]
async fn the_page_says_that_it_is_cut_off_from_a_silent_server() -> TestResult {
    let Some(browser) = Browser::start().await? else { return Ok(()) };
    on_etcd(async |world| {
        let server = Server::start(world).await?;
        let process = server.child.id().and_then(|id| Pid::from_raw(id.cast_signed())).ok_or("it runs")?;
        let says = async |words: &str| {
            let state = async || browser.run("return document.querySelector('#state').textContent").await;
            until(words, async || state().await.as_str().is_some_and(|state| state.starts_with(words))).await;
        };
        browser.open(&format!("http://{}/", server.address)).await?;
        says("Live").await;
        kill_process(process, Signal::STOP)?;
        says("Cut off: tenure serve does not answer").await;
        kill_process(process, Signal::CONT)?;
        says("Live").await;

        // Behind a dead tunnel, one request never ends.
        let hang = "const real = fetch;
                    window.fetch = (_, { signal }) => new Promise((_, fail) => {
                        signal.onabort = () => { window.fetch = real; window.gaveUp = true; fail(); };
                    })";
        browser.run(hang).await;
        browser.sees("return window.gaveUp", json!(true)).await;
        says("Live").await;
        Ok(())
    })
    .await?;
    browser.close().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: starts a browser"]
async fn the_page_shows_who_has_which_number_and_which_priority() -> TestResult {
    let Some(browser) = Browser::start().await? else { return Ok(()) };
    on_etcd(async |world| {
        let server = Server::start(world).await?;
        let one = session(world, "one").await?;
        let two = session(world, "two").await?;
        let _taken = [one.numbers("gpu", 2).take().await?, one.numbers("gpu", 2).take().await?];
        let mut work = JoinSet::new();
        let pool = two.numbers("gpu", 2);
        work.spawn(async move { pool.take().await.map(drop) });
        work.spawn(two.election("office").priority(10).run("", CancellationToken::new(), |_| std::future::pending()));

        browser.open(&format!("http://{}/", server.address)).await?;
        let rows = json!([["gpu", "pool", "2 of 2 taken, 1 waits: one"], ["office", "election", "two"]]);
        equals("the rows", rows, async || browser.run(&cells_of("#overview", 3)).await).await;
        let pool = json!([["★", "one", "number 0"], ["★", "one", "number 1"], ["", "two", "any number"]]);
        browser.call("POST", "/window/rect", &json!({ "width": 375, "height": 700 })).await?;
        for (name, entries) in [("office", json!([["★", "two", "election, priority 10"]])), ("gpu", pool)] {
            browser.open(&format!("http://{}/?name={name}", server.address)).await?;
            equals(name, entries, async || browser.run(&cells_of("#queue", 3)).await).await;
            assert_eq!(browser.run("return document.documentElement.scrollWidth <= innerWidth").await, true);
        }
        assert_eq!(browser.run("return document.querySelector('#occupancy').innerText").await, "2 of 2 taken, 1 waits");
        work.shutdown().await;
        one.close().await?;
        Ok(two.close().await?)
    })
    .await?;
    browser.close().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: starts a browser"]
async fn the_page_of_a_job_shows_its_error_as_text() -> TestResult {
    let Some(browser) = Browser::start().await? else { return Ok(()) };
    on_etcd(async |world| {
        let server = Server::start(world).await?;
        browser.call("POST", "/window/rect", &json!({ "width": 375, "height": 700 })).await?;
        browser.open(&format!("http://{}/?name=report", server.address)).await?;
        let one = session(world, "one").await?;
        let error = format!("<img src=x>{}", "x".repeat(300));
        one.once("report").claim(today()).await?.ok_or("it has run")?.fail(&error).await;
        let last = "return document.querySelector('#job div:last-child dd')?.textContent";
        equals("the error", json!(error), async || browser.run(last).await).await;
        until("it is a finding", async || {
            browser.run("return document.querySelectorAll('#attention li').length").await == 1
        })
        .await;
        assert_eq!(
            browser.run("return document.querySelector('#nobody').hidden && !document.images.length").await,
            true
        );
        assert_eq!(browser.run("return document.documentElement.scrollWidth <= innerWidth").await, true);
        one.close().await?;
        crate::fleet::forget_all(world).await
    })
    .await?;
    browser.close().await
}

/// The picture in the README shows this page: `scripts/picture` takes it.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: starts a browser"]
async fn every_kind_is_listed_and_a_key_without_a_lease_needs_attention() -> TestResult {
    let Some(browser) = Browser::start().await? else { return Ok(()) };
    on_etcd(async |world| {
        let [one, two, three] = [session(world, "api-1"), session(world, "api-2"), session(world, "worker-3")];
        let (one, two, three) = (one.await?, two.await?, three.await?);
        let term = two.election("scheduler").campaign("10.0.0.8:8080").await?;
        let gpu = (three.semaphore("gpu", 3).acquire_many(2).await?, one.semaphore("gpu", 3).acquire().await?);
        let config = (one.rwlock("config").read().await?, two.rwlock("config").read().await?);
        let import = three.mutex("jobs/import");
        world.client().put("jobs/import/by-hand", "", None).await?;
        let stuck = import.enqueue().await?;
        let _taken = [one.numbers("ports", 2).take().await?, two.numbers("ports", 2).take().await?];
        let day = Duration::from_hours(24);
        let backup = one.once("nightly/backup").claim_every(day)?.next().await?;
        backup.ok_or("no slot")?.1.done().await?;
        let report = three.once("nightly/report").at_most_once().claim_every(day)?.next().await?;
        report.ok_or("no slot")?.1.fail("the disk is full").await;
        let server = Server::start(world).await?;
        let mut work = JoinSet::new();
        let ports = three.numbers("ports", 2);
        work.spawn(async move { ports.take().await.map(drop) });
        for (session, address) in [(&one, "10.0.0.7:8080"), (&two, "10.0.0.8:8080")] {
            let idle = async |partition: Arc<Partition>| partition.ending().cancelled().await;
            work.spawn(session.partitions("indexer", 8).run(address, CancellationToken::new(), idle));
            let reindex = session.mutex("jobs/reindex");
            work.spawn(async move {
                loop {
                    reindex.with(async |_| tokio::time::sleep(Duration::from_millis(300)).await).await?;
                }
            });
        }
        browser.open(&format!("http://{}/", server.address)).await?;
        let kinds = "return [...document.querySelectorAll('#overview tbody tr')].map(row => row.cells[1].textContent)";
        let expected =
            json!(["read", "semaphore", "group", "partitions", "mutex", "mutex", "job", "job", "pool", "election"]);
        equals("the kinds", expected, async || browser.run(kinds).await).await;
        let leases =
            "return [...document.querySelectorAll('#overview tbody tr')].map(row => row.cells[4].textContent !== '')";
        let expected = json!([true, true, true, true, false, true, false, false, true, true]);
        equals("the leases", expected, async || browser.run(leases).await).await;
        let rate = "return document.querySelector('#overview tbody tr:nth-child(6)').cells[6].textContent";
        let counts = async || browser.run(rate).await.as_str().is_some_and(|rate| rate.ends_with("/s"));
        until("hand-offs are counted", counts).await;
        let attention = browser.run("return document.querySelector('#attention li').textContent").await;
        assert!(attention.as_str().is_some_and(|text| text.starts_with("jobs/import: the key")), "{attention}");
        if let Some(file) = std::env::var_os("TENURE_PAGE") {
            browser.call("POST", "/window/rect", &json!({ "width": 1200, "height": 820 })).await?;
            // As text, which `base64 --decode` makes a PNG of.
            let picture = browser.call("GET", "/screenshot", &json!({})).await?;
            std::fs::write(file, picture.as_str().ok_or("it is text")?)?;
        }
        work.shutdown().await;
        drop((gpu, config, stuck));
        world.client().delete("jobs/import/by-hand", None).await?;
        term.resign().await?;
        for session in [one, two, three] {
            session.close().await?;
        }
        crate::fleet::forget_all(world).await
    })
    .await?;
    browser.close().await
}

/// A line of its own for each of a thousand partitions would hide everything else.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: starts a browser"]
async fn a_group_has_a_page_with_its_members_and_partitions() -> TestResult {
    let Some(browser) = Browser::start().await? else { return Ok(()) };
    on_etcd(async |world| {
        let server = Server::start(world).await?;
        let (one, two) = (session(world, "one").await?, session(world, "two").await?);
        let shutdown = CancellationToken::new();
        let work = async |partition: Arc<Partition>| partition.ending().cancelled().await;
        let first = tokio::spawn(one.partitions("indexer", 4).run("10.0.0.1:80", shutdown.clone(), work));
        browser.open(&format!("http://{}/", server.address)).await?;
        let rows = cells_of("#overview", 3);
        let expected = json!([["indexer", "group", "one"], ["indexer/*", "partitions", "one"]]);
        equals("a row for all partitions", expected, async || browser.run(&rows).await).await;

        browser.run("document.querySelector('#overview tbody tr:last-child a').click()").await;
        let (members, partitions) = (cells_of("#members", 2), cells_of("#partitions", 2));
        equals("the member", json!([["one", "10.0.0.1:80"]]), async || browser.run(&members).await).await;
        let expected = json!([["0", "one"], ["1", "one"], ["2", "one"], ["3", "one"]]);
        equals("its partitions", expected, async || browser.run(&partitions).await).await;
        let second = tokio::spawn(two.partitions("indexer", 4).run("10.0.0.2:80", shutdown.clone(), work));
        let holders = async || {
            let rows = browser.run(&partitions).await;
            let mut holders: Vec<_> = rows.as_array().into_iter().flatten().map(|row| row[1].clone()).collect();
            holders.sort_unstable_by_key(Value::to_string);
            holders
        };
        equals("half of them move", vec![json!("one"), json!("one"), json!("two"), json!("two")], holders).await;

        // The same as the command prints.
        let group: Value = serde_json::from_str(&server.get("/api/groups/indexer").await?.body)?;
        for part in ["members", "partitions"] {
            let mut command = tools::command(TENURE);
            command.args(["--json", "--endpoints", &world.etcd.endpoints().join(","), part, "indexer"]);
            let printed = soon("it ends", command.stdin(Stdio::null()).output()).await?;
            assert_eq!(group[part], serde_json::from_slice::<Value>(&printed.stdout)?, "{part}");
        }

        browser.run("document.querySelector('#partitions tbody a').click()").await;
        let kind = "return document.querySelector('#queue tbody td:nth-child(3)')?.textContent";
        equals("the queue of one", json!("partition 0"), async || browser.run(kind).await).await;
        shutdown.cancel();
        soon("they stop", first).await??;
        soon("they stop", second).await??;
        one.close().await?;
        two.close().await?;
        Ok(())
    })
    .await?;
    browser.close().await
}

/// Other clients write names, identities and values.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: starts a browser"]
async fn what_others_wrote_is_text_on_the_page() -> TestResult {
    let Some(browser) = Browser::start().await? else { return Ok(()) };
    on_etcd(async |world| {
        const BAD: &str =
            "<script>document.title = 'taken'</script><img src=x onerror=\"document.title='taken'\">\u{1b}[2J";
        let server = Server::start(world).await?;
        let session = session(world, BAD).await?;
        let term = session.election("names <b>can</b> be odd").campaign(BAD).await?;
        browser.open(&format!("http://{}/?name=names%20%3Cb%3Ecan%3C%2Fb%3E%20be%20odd", server.address)).await?;
        let row = "const row = document.querySelector('#queue tbody tr');
                   return row ? [row.cells[1].textContent, row.cells[7].textContent] : null;";
        equals("the candidate", json!([BAD, BAD]), async || browser.run(row).await).await;
        assert_eq!(browser.run("return document.querySelectorAll('td script, td img, td b').length").await, 0);
        assert_eq!(browser.run("return document.title").await, "names <b>can</b> be odd · tenure");

        browser.open(&format!("http://{}/", server.address)).await?;
        let holder = holder_of("names <b>can</b> be odd");
        equals("the leader", json!(["election", BAD, ""]), async || browser.run(&holder).await).await;
        assert_eq!(browser.run("return document.title").await, "tenure");
        term.resign().await?;
        session.close().await?;
        Ok(())
    })
    .await?;
    browser.close().await
}

/// Puts one key for each number below `count`, on one lease, which is returned.
async fn put_many(world: &World, count: usize, key: impl Fn(usize, i64) -> String) -> TestResult<i64> {
    let mut client = world.client();
    let lease = client.lease_grant(i64::try_from(LONG.as_secs())?, None).await?.id();
    let numbers: Vec<usize> = (0..count).collect();
    for chunk in numbers.chunks(100) {
        let put = |n: &usize| TxnOp::put(key(*n, lease), "", Some(PutOptions::new().with_lease(lease)));
        client.txn(Txn::new().and_then(chunk.iter().map(put).collect::<Vec<_>>())).await?;
    }
    Ok(lease)
}

/// The browser may have kept the machine so busy that the client's connection broke.
async fn delete_all(world: &World, lease: i64) {
    until("the lease is revoked", async || {
        let _ = world.client().lease_revoke(lease).await;
        !world.leases().await.contains(&lease)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: starts a browser"]
async fn five_thousand_names_can_be_searched() -> TestResult {
    let Some(browser) = Browser::start().await? else { return Ok(()) };
    on_etcd(async |world| {
        let lease = put_many(world, 5_000, |n, lease| format!("many/{n}/{lease:x}")).await?;
        let server = Server::start(world).await?;
        browser.open(&format!("http://{}/", server.address)).await?;
        let count = "return document.querySelector('#count').textContent";
        equals("the count", json!("5000 of 5000 names"), async || browser.run(count).await).await;
        let rows = "return document.querySelectorAll('#overview tbody tr').length";
        assert_eq!(browser.run(rows).await, 500);
        let search = "const search = document.querySelector('#search'); search.value = 'many/4999';
                      search.dispatchEvent(new Event('input'));";
        browser.run(search).await;
        assert_eq!(browser.run(rows).await, 1);
        delete_all(world, lease).await;
        Ok(())
    })
    .await?;
    browser.close().await
}

/// The browser would be busy with nothing else, since it compares the queue with all news.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: starts a browser"]
async fn the_page_of_a_name_shows_the_first_of_a_long_queue() -> TestResult {
    let Some(browser) = Browser::start().await? else { return Ok(()) };
    on_etcd(async |world| {
        let lease = put_many(world, 700, |n, lease| format!("long/{lease:x}-{n:x}")).await?;
        let server = Server::start(world).await?;
        browser.open(&format!("http://{}/?name=long", server.address)).await?;
        let rest = "return document.querySelector('#queue tfoot')?.textContent";
        equals("the rest", json!("and 200 more"), async || browser.run(rest).await).await;
        assert_eq!(browser.run("return document.querySelectorAll('#queue tbody tr').length").await, 500);
        delete_all(world, lease).await;
        Ok(())
    })
    .await?;
    browser.close().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: starts a browser"]
async fn everything_fits_and_can_be_sorted_on_a_phone() -> TestResult {
    let Some(browser) = Browser::start().await? else { return Ok(()) };
    on_etcd(async |world| {
        let session = session(world, &format!("identity-{}", "x".repeat(80))).await?;
        let held = session.mutex(format!("a/{}", "long".repeat(20))).lock().await?;
        let other = session.mutex("b").lock().await?;
        let server = Server::start(world).await?;
        let size = json!({ "width": 320, "height": 640, "deviceScaleFactor": 1, "mobile": false });
        let size = json!({ "cmd": "Emulation.setDeviceMetricsOverride", "params": size });
        browser.call("POST", "/goog/cdp/execute", &size).await?;
        let fits = "return [window.innerWidth, document.documentElement.scrollWidth <= 320]";
        browser.open(&format!("http://{}/", server.address)).await?;
        let first = "return document.querySelector('#overview tbody td')?.textContent";
        equals("the first name", json!(held.name()), async || browser.run(first).await).await;
        assert_eq!(browser.run(fits).await, json!([320, true]));
        // A finger finds the button, and a second touch reverses the order.
        let touch = "const at = document.querySelector('[data-sort=name] button').getBoundingClientRect();
                     document.elementFromPoint(at.x + at.width / 2, at.y + at.height / 2).click()";
        browser.run(touch).await;
        assert_eq!(browser.run(first).await, "b");

        browser.open(&format!("http://{}/?name={}", server.address, held.name())).await?;
        let rows = "return document.querySelectorAll('#queue tbody tr').length";
        equals("the queue", json!(1), async || browser.run(rows).await).await;
        assert_eq!(browser.run(fits).await, json!([320, true]));
        held.unlock().await?;
        other.unlock().await?;
        session.close().await?;
        Ok(())
    })
    .await?;
    browser.close().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: starts a browser"]
async fn an_empty_page_explains_itself_and_a_long_name_moves_no_column() -> TestResult {
    let Some(browser) = Browser::start().await? else { return Ok(()) };
    on_etcd(async |world| {
        let server = Server::below(world, "jobs/").await?;
        browser.open(&format!("http://{}/", server.address)).await?;
        let shows = async |text: &str| browser.run("return document.body.innerText").await.to_string().contains(text);
        until("it says what to do", async || shows("tenure lock jobs/demo").await).await;
        assert!(shows("prefix jobs/").await);

        let (session, mut held, mut columns) = (session(world, "one").await?, Vec::new(), Vec::new());
        for name in ["jobs/short".to_owned(), format!("jobs/{}", "x".repeat(300))] {
            held.push(session.mutex(&name).lock().await?);
            until("the name", async || shows(&name).await).await;
            let widths = "return [...document.querySelectorAll('#overview th')].map(head => head.offsetWidth)";
            columns.push(browser.run(widths).await);
        }
        assert_eq!(columns[0], columns[1]);
        assert!(!shows("Nobody holds").await);
        Ok(session.close().await?)
    })
    .await?;
    browser.close().await
}

/// A screen reader reads each change of the state aloud, and on a busy cluster the revision changes all the time.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: starts a browser"]
async fn the_state_stays_the_same_while_the_revision_grows() -> TestResult {
    let Some(browser) = Browser::start().await? else { return Ok(()) };
    on_etcd(async |world| {
        let server = Server::start(world).await?;
        browser.open(&format!("http://{}/", server.address)).await?;
        let session = session(world, "one").await?;
        let held = session.mutex("a").lock().await?;
        let shown = "return ['#state', '#revision'].map(part => document.querySelector(part).textContent)";
        let expected = json!(["Live", format!("revision {}", held.token())]);
        equals("the revision of the hold", expected, async || browser.run(shown).await).await;
        held.unlock().await?;
        session.close().await?;
        Ok(())
    })
    .await?;
    browser.close().await
}

/// Slashes at the ends and in the middle are part of a name.
#[tokio::test(flavor = "multi_thread")]
async fn names_with_odd_slashes_are_found_everywhere() -> TestResult {
    on_etcd(async |world| {
        let session = session(world, "one").await?;
        let server = Server::start(world).await?;
        let names = ["/a/", "a//b"];
        let held = session.lock_all(names).await?;
        let run = async |args: &[&str]| -> TestResult<Vec<Value>> {
            let mut command = tools::command(TENURE);
            command.args(["--json", "--endpoints", &world.etcd.endpoints().join(",")]).args(args);
            let output = soon("it ends", command.stdin(Stdio::null()).output()).await?;
            let found: Value = serde_json::from_slice(&output.stdout)?;
            Ok(found.as_array().ok_or("it is a list")?.clone())
        };
        let listed: Vec<_> = run(&["ls"]).await?.iter().map(|queue| queue["name"].clone()).collect();
        assert_eq!(listed, names);
        for (name, path) in names.into_iter().zip(["%2Fa%2F", "a%2F%2Fb"]) {
            assert_eq!(run(&["show", name]).await?[0]["identity"], "one", "{name}");
            let served = async || {
                let reply = server.get(&format!("/api/queues/{path}")).await.ok()?;
                let queue: Value = serde_json::from_str(&reply.body).ok()?;
                queue[0]["identity"].as_str().map(str::to_owned)
            };
            equals(name, Some("one".to_owned()), served).await;
            let series = format!("tenure_cluster_holders{{name=\"{name}\"}} 1.0");
            let counted = async || server.get("/metrics").await.is_ok_and(|reply| reply.body.contains(&series));
            until(&series, counted).await;
        }
        held.unlock().await?;
        session.close().await?;
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn listening_for_other_machines_warns_that_there_is_no_authentication() -> TestResult {
    on_etcd(async |world| {
        for (address, warns) in [("0.0.0.0:0", true), ("127.0.0.1:0", false)] {
            let mut command = tools::command(TENURE);
            command.args(["--endpoints", &world.etcd.endpoints().join(","), "serve", "--listen", address]);
            command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
            let mut child = command.spawn()?;
            let mut lines = BufReader::new(child.stdout.take().ok_or("it is piped")?).lines();
            soon("the address", lines.next_line()).await?.ok_or("it has ended")?;
            child.kill().await?;
            let mut said = String::new();
            child.stderr.take().ok_or("it is piped")?.read_to_string(&mut said).await?;
            assert_eq!(said.contains("there is no authentication"), warns, "{address}: {said:?}");
        }
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn monitoring_reads_metrics_json_and_health() -> TestResult {
    on_etcd(async |world| {
        let session = session(world, "one").await?;
        let held = session.mutex("a/\"quoted\"\n").lock().await?;
        let waiting = session.mutex("a/\"quoted\"\n").enqueue().await?;
        let server = Server::start(world).await?;
        let metrics = server.get("/metrics").await?;
        assert!(metrics.head.contains("openmetrics-text"), "{}", metrics.head);
        for line in ["tenure_cluster_holders{name=\"a/\\\"quoted\\\"\\n\"} 1.0", "tenure_cluster_up 1"] {
            assert!(metrics.body.lines().any(|found| found == line), "{line}\n{}", metrics.body);
        }
        let queue = server.get("/api/queues/a%2F%22quoted%22%0A").await?;
        let queue: Value = serde_json::from_str(&queue.body)?;
        assert_eq!(queue[0]["identity"], "one");
        assert_eq!((queue[0]["holds"].clone(), queue[1]["holds"].clone()), (json!(true), json!(false)));
        let queues: Value = serde_json::from_str(&server.get("/api/queues").await?.body)?;
        assert_eq!(queues[0]["name"], "a/\"quoted\"\n");
        assert!(server.get("/healthz").await?.head.starts_with("http/1.1 200"));
        drop(waiting);
        held.unlock().await?;

        world.etcd.stop(0).await?;
        let is_away = async || server.get("/healthz").await.is_ok_and(|reply| reply.head.starts_with("http/1.1 503"));
        until("the health says that etcd is away", is_away).await;
        world.etcd.restart(0).await?;
        until("the health is well again", async || !is_away().await).await;
        session.close().await?;
        Ok(())
    })
    .await
}

/// etcd may have passwords beside the locks, and whoever connects may ask.
#[tokio::test(flavor = "multi_thread")]
async fn other_data_in_etcd_is_not_served() -> TestResult {
    on_etcd(async |world| {
        let (server, session) = (Server::start(world).await?, session(world, "one").await?);
        world.client().put("config/db/password", "secret", None).await?;
        let held = session.mutex("later").lock().await?;
        let is_known = async || server.get("/api/queues/later").await.is_ok_and(|reply| reply.body.contains("one"));
        until("the server knows of both", is_known).await;
        assert_eq!(server.get("/api/queues/config/db").await?.body, "[]");
        for path in ["/api/queues", "/api/groups/config/db", "/api/groups/config", "/metrics"] {
            let body = server.get(path).await?.body;
            assert!(!body.contains("password") && !body.contains("secret"), "{path}: {body}");
        }
        world.client().delete("config/db/password", None).await?;
        held.unlock().await?;
        session.close().await?;
        Ok(())
    })
    .await
}

/// A page of another site can point its own name at 127.0.0.1.
#[tokio::test(flavor = "multi_thread")]
async fn a_named_host_is_refused_on_loopback() -> TestResult {
    on_etcd(async |world| {
        let server = Server::start(world).await?;
        let refused = request(server.address, "GET", "/api/queues", "evil.example", None).await?;
        assert!(refused.head.starts_with("http/1.1 403"), "{}", refused.head);
        // HAProxy checks the health without a host, and no browser does so.
        let mut probe = TcpStream::connect(server.address).await?;
        probe.write_all(b"GET /healthz HTTP/1.0\r\n\r\n").await?;
        let mut reply = String::new();
        probe.read_to_string(&mut reply).await?;
        assert!(reply.starts_with("HTTP/1.0 200"), "{reply}");
        let page = server.get("/").await?;
        assert!(page.head.contains("content-security-policy: default-src 'none'"), "{}", page.head);
        Ok(())
    })
    .await
}

/// More connections than are served at once wait, until one of those has been silent for some seconds.
#[tokio::test(flavor = "multi_thread")]
async fn connections_are_limited() -> TestResult {
    on_etcd(async |world| {
        let server = Server::start(world).await?;
        let mut idle = Vec::new();
        for _ in 0..300 {
            idle.push(TcpStream::connect(server.address).await?);
        }
        let waits = tokio::time::timeout(Duration::from_millis(300), server.get("/healthz")).await;
        assert!(waits.is_err(), "it was served beside 300 others");
        assert!(soon("the answer", server.get("/healthz")).await?.head.starts_with("http/1.1 200"));
        drop(idle);
        Ok(())
    })
    .await
}
