//! The page of `tenure serve`, used as an operator uses it: in many tabs, with a mouse, and while names change.

use std::process::Stdio;

use crate::browser::{Browser, Server, cells_of, holder_of, session};
use crate::common::tools::{self, TENURE};
use crate::common::{TestResult, World, on_etcd, soon};
use serde_json::{Value, json};
use tenure::etcd_client::PutOptions;
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::Command;

const STATE: &str = "return document.querySelector('#state').textContent";

/// A script that returns whether the user can read these words.
fn shows(words: &str) -> String {
    format!("return document.body.innerText.includes({})", json!(words))
}

/// Opens a `tab`, which hides the current one, or a `window`. Returns its handle.
async fn open_new(browser: &Browser, kind: &str, url: &str) -> TestResult<Value> {
    let handle = browser.call("POST", "/window/new", &json!({ "type": kind })).await?["handle"].take();
    switch_to(browser, &handle).await?;
    browser.open(url).await?;
    Ok(handle)
}

async fn switch_to(browser: &Browser, handle: &Value) -> TestResult {
    browser.call("POST", "/window", &json!({ "handle": handle })).await.map(drop)
}

async fn mouse(browser: &Browser, actions: Value) -> TestResult {
    let actions = json!({ "actions": [{ "type": "pointer", "id": "mouse", "actions": actions }] });
    browser.call("POST", "/actions", &actions).await.map(drop)
}

fn tenure(world: &World, args: &[&str]) -> Command {
    let mut command = tools::command(TENURE);
    command.args(["--endpoints", &world.etcd.endpoints().join(",")]).args(args).kill_on_drop(true);
    command
}

/// A browser has six connections to a server, and a page that is not on localhost lacks some of its features.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: starts a browser"]
async fn twelve_tabs_follow_a_hand_off() -> TestResult {
    let Some(browser) = Browser::start().await? else { return Ok(()) };
    on_etcd(async |world| {
        let server = Server::start(world).await?;
        let (one, two) = (session(world, "one").await?, session(world, "two").await?);
        let held = one.mutex("a").lock().await?;
        let mut waiting = two.mutex("a").enqueue().await?;
        let holder = "return document.querySelector('#overview td:nth-child(3), #queue td:nth-child(2)')?.textContent";
        let note_states = "window.states = [];
                           const state = document.querySelector('#state');
                           document.addEventListener('visibilitychange', () => states.push(state.textContent))";

        // Seven stay visible, and five become hidden.
        let mut tabs = Vec::new();
        for number in 0..12 {
            let url = format!("http://0.0.0.0:{}/{}", server.address.port(), ["", "?name=a"][number % 2]);
            tabs.push(open_new(&browser, if number < 7 { "window" } else { "tab" }, &url).await?);
            browser.sees(holder, json!("one")).await;
            browser.run(note_states).await;
        }
        assert_eq!(browser.run("return isSecureContext").await, false);
        switch_to(&browser, &tabs.remove(0)).await?;
        browser.call("DELETE", "/window", &json!({})).await?;

        held.unlock().await?;
        let held = waiting.granted().await?;
        let mut states = Vec::new();
        for tab in &tabs {
            switch_to(&browser, tab).await?;
            browser.sees(holder, json!("two")).await;
            browser.sees(STATE, json!("Live")).await;
            states.extend(serde_json::from_value::<Vec<String>>(browser.run("return states").await)?);
        }
        // A tab is not live while it is hidden, or when it comes back.
        assert!(!states.is_empty() && !states.contains(&"Live".to_owned()), "{states:?}");
        held.unlock().await?;
        one.close().await?;
        Ok(two.close().await?)
    })
    .await?;
    browser.close().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: starts a browser"]
async fn the_focus_a_selection_and_a_click_survive_changes() -> TestResult {
    let Some(browser) = Browser::start().await? else { return Ok(()) };
    on_etcd(async |world| {
        let server = Server::start(world).await?;
        let (one, two) = (session(world, "one").await?, session(world, "two").await?);
        let _term = one.election("office").campaign("10.0.0.7:80").await?;
        world.client().put("stuck/by-hand", "", None).await?;
        let _stuck = one.mutex("stuck").enqueue().await?;
        let select = |selector: &str| format!("getSelection().selectAllChildren(document.querySelector('{selector}'))");
        let selected = "return getSelection().toString()";
        browser.open(&format!("http://{}/", server.address)).await?;
        browser.sees(&holder_of("office"), json!(["election", "one", ""])).await;
        browser.sees(&shows("etcdctl del stuck/by-hand"), json!(true)).await;

        browser.run("window.office = document.querySelector('#overview td a'); office.focus()").await;
        browser.run(&select("#attention li")).await;
        world.client().put("blocked/by-hand", "", None).await?;
        let _blocked = two.mutex("blocked").enqueue().await?;
        browser.sees("return document.querySelectorAll('#attention li').length", json!(2)).await;
        assert_eq!(browser.run("return document.activeElement === office").await, true);
        let cure = browser.run(selected).await;
        assert!(cure.as_str().is_some_and(|cure| cure.ends_with("etcdctl del stuck/by-hand")), "{cure}");

        // A name appears above the link while the button is down. The page gets that news, and then the button is
        // released from within the page, so that a slow test cannot hold it for too long.
        let moves = "const real = Response.prototype.json, top = office.getBoundingClientRect().top;
                     Response.prototype.json = async function () {
                         const news = await real.call(this);
                         if (!news.names.some(name => name.name === 'above')) return news;
                         office.dispatchEvent(new PointerEvent('pointerdown', { bubbles: true }));
                         setTimeout(() => {
                             window.moved = office.getBoundingClientRect().top !== top;
                             office.dispatchEvent(new PointerEvent('pointerup', { bubbles: true }));
                         });
                         return news;
                     }";
        browser.run(moves).await;
        let _above = two.mutex("above").lock().await?;
        browser.sees("return window.moved", json!(false)).await;
        browser.sees(&holder_of("above"), json!(["mutex", "two", ""])).await;

        // A real click, with a change of the list between the press and the release.
        let link = browser.run("return office").await;
        let press =
            json!([{ "type": "pointerMove", "origin": link, "x": 0, "y": 0 }, { "type": "pointerDown", "button": 0 }]);
        mouse(&browser, press).await?;
        let _below = two.mutex("under").lock().await?;
        browser.sees(&holder_of("under"), json!(["mutex", "two", ""])).await;
        mouse(&browser, json!([{ "type": "pointerUp", "button": 0 }])).await?;
        browser.sees("return location.search", json!("?name=office")).await;

        browser.sees(&shows("10.0.0.7:80"), json!(true)).await;
        browser.run(&select("#queue td:last-child")).await;
        let candidate = tokio::spawn(async move { two.election("office").campaign("10.0.0.8:80").await.map(drop) });
        browser.sees(&shows("10.0.0.8:80"), json!(true)).await;
        assert_eq!(browser.run(selected).await, "10.0.0.7:80");
        candidate.abort();
        for key in ["stuck/by-hand", "blocked/by-hand"] {
            world.client().delete(key, None).await?;
        }
        one.close().await?;
        crate::fleet::forget_all(world).await
    })
    .await?;
    browser.close().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: starts a browser"]
async fn a_name_outside_the_prefix_is_not_called_free() -> TestResult {
    let Some(browser) = Browser::start().await? else { return Ok(()) };
    on_etcd(async |world| {
        let session = session(world, "one").await?;
        let _held = session.mutex("other").lock().await?;
        let server = Server::below(world, "shard-").await?;
        let (outside, free) = (shows("outside the prefix"), shows("Nobody holds"));
        for (query, is_outside) in [("name=other", true), ("group=other", true), ("name=shard-1", false)] {
            browser.open(&format!("http://{}/?{query}", server.address)).await?;
            browser.sees(if is_outside { &outside } else { &free }, json!(true)).await;
            assert_eq!(browser.run(if is_outside { &free } else { &outside }).await, false, "{query}");
        }
        Ok(session.close().await?)
    })
    .await?;
    browser.close().await
}

/// Other programs give their data leases, too.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: starts a browser"]
async fn only_a_key_that_ends_in_its_lease_shows_its_value() -> TestResult {
    let Some(browser) = Browser::start().await? else { return Ok(()) };
    on_etcd(async |world| {
        let (early, session) = (Server::start(world).await?, session(world, "one").await?);
        let lease = world.client().lease_grant(600, None).await?.id();
        let leased = || Some(PutOptions::new().with_lease(lease));
        world.client().put("secrets/password", "hunter2", leased()).await?;
        let _waiting = session.mutex("secrets").enqueue().await?;
        // As Go's `concurrency` and `etcdctl elect` write it.
        world.client().put(format!("go/{lease:x}"), "10.0.0.7:80", leased()).await?;
        let _term = session.election("ours").campaign("10.0.0.8:80").await?;

        // One server has watched the keys, and the other has read them.
        for server in [early, Server::start(world).await?] {
            for (name, value) in [("go", "10.0.0.7:80"), ("ours", "10.0.0.8:80")] {
                browser.open(&format!("http://{}/?name={name}", server.address)).await?;
                browser.sees(&shows(value), json!(true)).await;
            }
            browser.open(&format!("http://{}/?name=secrets", server.address)).await?;
            let entries = json!([["★", "password", "mutex"], ["", "one", "mutex"]]);
            browser.sees(&cells_of("#queue", 3), entries).await;
            assert_eq!(browser.run(&shows("hunter2")).await, false);
            for path in ["/api/queues", "/api/queues/secrets", "/news/0"] {
                let body = server.get(path).await?.body;
                assert!(body.contains("password") && !body.contains("hunter2"), "{path}: {body}");
            }
        }
        for args in
            [&["ls", "--json"][..], &["ls", "--all", "--json"], &["show", "secrets"], &["show", "secrets", "--json"]]
        {
            let output = String::from_utf8(soon("it ends", tenure(world, args).output()).await?.stdout)?;
            assert!(output.contains("password") && !output.contains("hunter2"), "{args:?}: {output}");
        }
        for (name, value) in [("secrets", ""), ("go", "10.0.0.7:80"), ("ours", "10.0.0.8:80")] {
            let mut observer = tenure(world, &["observe", "--json", name]).stdout(Stdio::piped()).spawn()?;
            let mut lines = BufReader::new(observer.stdout.take().ok_or("it is piped")?).lines();
            let leader = soon("the leader", lines.next_line()).await?.ok_or("it has ended")?;
            assert_eq!(serde_json::from_str::<Value>(&leader)?["value"], value);
        }
        session.close().await?;
        crate::fleet::forget_all(world).await
    })
    .await?;
    browser.close().await
}

/// The names are `.` and `..`, which a browser removes from a path.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: starts a browser"]
async fn a_search_finds_any_holder_and_stays_while_a_name_is_opened() -> TestResult {
    let Some(browser) = Browser::start().await? else { return Ok(()) };
    on_etcd(async |world| {
        let server = Server::start(world).await?;
        let mut holders = Vec::new();
        for number in 1..=7 {
            let session = session(world, &format!("api-{number}")).await?;
            holders.push((session.semaphore(".", 7).acquire().await?, session));
        }
        let _term = holders[0].1.election("..").campaign("10.0.0.7:80").await?;
        let list = format!("http://{}/", server.address);
        let view = "return ['#search', '[aria-sort]'].map(part => document.querySelector(part))
                        .map(part => part.value ?? part.textContent)";
        for (wanted, row, request) in [
            ("api-7", [".", "semaphore", "api-1, api-2, api-3, api-4, api-5 and 2 more"], "semaphore 1/7"),
            ("10.0.0.7", ["..", "election", "api-1"], "election"),
        ] {
            browser.open(&list).await?;
            let search = format!(
                "const search = document.querySelector('#search'); search.value = '{wanted}';
                 search.dispatchEvent(new Event('input')); document.querySelector('[data-sort=kind]').click()"
            );
            browser.run(&search).await;
            browser.sees(&cells_of("#overview", 3), json!([row])).await;
            browser.run("document.querySelector('#overview td a').click()").await;
            browser.sees("return document.querySelector('#queue td:nth-child(3)')?.textContent", json!(request)).await;
            browser.call("POST", "/back", &json!({})).await?;
            browser.sees(view, json!([wanted, "Kind"])).await;
            browser.open(&list).await?;
            browser.sees(view, json!([wanted, "Kind"])).await;
        }
        for (_, session) in holders {
            session.close().await?;
        }
        Ok(())
    })
    .await?;
    browser.close().await
}
