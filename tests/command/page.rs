//! The page of `tenure serve`, used as an operator uses it: in many tabs, with a mouse, and while names change.

use std::future::pending;
use std::process::Stdio;

use crate::browser::{Browser, Server, cells_of, holder_of, session};
use crate::common::tools::{self, TENURE};
use crate::common::{TestResult, World, on_etcd, soon, today, until};
use serde_json::{Value, json};
use tenure::etcd_client::{DeleteOptions, PutOptions};
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::Command;
use tokio_util::sync::CancellationToken;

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

async fn move_mouse(browser: &Browser, to: &Value) -> TestResult {
    mouse(browser, json!([{ "type": "pointerMove", "x": to["x"], "y": to["y"] }])).await
}

async fn click(browser: &Browser) -> TestResult {
    click_button(browser, 0).await
}

async fn click_button(browser: &Browser, button: u8) -> TestResult {
    mouse(browser, json!(["pointerDown", "pointerUp"].map(|kind| json!({ "type": kind, "button": button })))).await
}

async fn press(browser: &Browser, key: &str) -> TestResult {
    let press = ["keyDown", "keyUp"].map(|kind| json!({ "type": kind, "value": key }));
    let actions = json!({ "actions": [{ "type": "key", "id": "keys", "actions": press }] });
    browser.call("POST", "/actions", &actions).await.map(drop)
}

async fn touch(browser: &Browser, event: &str, points: Value) -> TestResult {
    let touch = json!({ "cmd": "Input.dispatchTouchEvent", "params": { "type": event, "touchPoints": points } });
    browser.call("POST", "/goog/cdp/execute", &touch).await.map(drop)
}

async fn tap(browser: &Browser, place: &Value) -> TestResult {
    touch(browser, "touchStart", json!([place])).await?;
    touch(browser, "touchEnd", json!([])).await
}

/// A script that sets the page's clock forward.
fn skip(seconds: u32) -> String {
    format!("const real = Date.now; Date.now = () => real() + {seconds} * 1000")
}

/// Waits until the page has drawn a change that is newer than this call.
async fn next_news(world: &World, browser: &Browser) -> TestResult {
    let revision = world.client().put("mark", "", None).await?.header().ok_or("it has a header")?.revision();
    world.client().delete("mark", None).await?;
    let has_it = format!("return document.querySelector('#revision').textContent.split(' ')[1] >= {revision}");
    browser.sees(&has_it, json!(true)).await;
    Ok(())
}

/// A script that returns a point in the window, on the link to a name.
fn place_of(list: &str, name: &str) -> String {
    place_of_link(&format!("{list} a[href$=\"={name}\"]"))
}

fn place_of_link(selector: &str) -> String {
    format!(
        "const at = document.querySelector('{selector}')?.getBoundingClientRect();
         return at && {{ x: Math.round(at.x + 4), y: Math.round(at.y + at.height / 2) }}"
    )
}

/// A script that returns whether the script `aim` finds `place`. A row is no whole number of pixels high, but the
/// browser scrolls by whole ones.
fn is_near(aim: &str, place: &Value) -> String {
    format!("return Math.abs((() => {{ {aim} }})()?.y - {}) <= 2", place["y"])
}

/// A script that types into the search field.
fn search_for(words: &str) -> String {
    format!(
        "const search = document.querySelector('#search'); search.focus(); search.value = '{words}';
         search.dispatchEvent(new Event('input'));"
    )
}

/// Puts a key as Go's `concurrency` does.
async fn hold(world: &World, name: &str, lease: i64) -> TestResult {
    world.client().put(format!("{name}/{lease:x}"), "", Some(PutOptions::new().with_lease(lease))).await?;
    Ok(())
}

/// Makes a finding for each name: a key without a lease blocks it.
async fn block(world: &World, names: impl IntoIterator<Item = String>, lease: i64) -> TestResult {
    for name in names {
        world.client().put(format!("{name}/by-hand"), "", None).await?;
        hold(world, &name, lease).await?;
    }
    Ok(())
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

        // A name appears above the link while the button is down. The page gets that news, and then the click
        // comes from within the page, so that a slow test cannot hold it for too long.
        let moves = "const real = Response.prototype.json, top = office.getBoundingClientRect().top;
                     Response.prototype.json = async function () {
                         const news = await real.call(this);
                         if (!news.names.some(name => name.name === 'above')) return news;
                         office.dispatchEvent(new PointerEvent('pointerdown', { bubbles: true }));
                         setTimeout(() => {
                             window.moved = office.getBoundingClientRect().top !== top;
                             document.body.click();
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
            browser.run(&search_for(wanted)).await;
            browser.run("document.querySelector('[data-sort=kind]').click()").await;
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

/// Names come and go above the pointer, a holder above it gets a long identity, and a finding appears.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: starts a browser"]
async fn rows_keep_their_places_under_the_pointer() -> TestResult {
    let Some(browser) = Browser::start().await? else { return Ok(()) };
    on_etcd(async |world| {
        let long = "a long identity ".repeat(3);
        let (one, two) = (session(world, "one").await?, session(world, &long).await?);
        let first = one.mutex("b").lock().await?;
        let second = one.mutex("c").lock().await?;
        let _aim = one.mutex("d").lock().await?;
        let mut waiting = two.mutex("c").enqueue().await?;
        let server = Server::start(world).await?;
        let (names, aim) = (cells_of("#overview", 1), place_of("#overview", "d"));
        // The mouse has to reach the fourth row.
        browser.call("POST", "/window/rect", &json!({ "width": 1000, "height": 900 })).await?;
        browser.open(&format!("http://{}/", server.address)).await?;
        browser.sees(&names, json!([["b"], ["c"], ["d"]])).await;
        let place = browser.run(&aim).await;
        move_mouse(&browser, &place).await?;

        first.unlock().await?;
        second.unlock().await?;
        let _second = waiting.granted().await?;
        world.client().put("a/by-hand", "", None).await?;
        let _stuck = one.mutex("a").enqueue().await?;
        browser.sees(&shows("etcdctl del a/by-hand"), json!(true)).await;
        assert_eq!(browser.run(&aim).await, place);
        browser.sees(&holder_of("b"), json!(["mutex", "(gone)", ""])).await;
        browser.sees(&holder_of("c"), json!(["mutex", long, ""])).await;
        assert_eq!(browser.run(&names).await, json!([["b"], ["c"], ["d"], ["a"]]));
        click(&browser).await?;
        browser.sees("return location.search", json!("?name=d")).await;

        // The list gets its order back if the user searches, if the pointer leaves, and if it is forgotten.
        browser.call("POST", "/back", &json!({})).await?;
        browser.sees(&names, json!([["a"], ["c"], ["d"]])).await;
        move_mouse(&browser, &browser.run(&place_of("#overview", "a")).await).await?;
        let search = format!("{} return document.querySelector('#overview tbody').rows.length", search_for("long"));
        assert_eq!(browser.run(&search).await, 1);
        browser.run(&search_for("")).await;
        move_mouse(&browser, &browser.run(&aim).await).await?;
        let _later = one.mutex("b").lock().await?;
        browser.sees(&names, json!([["a"], ["c"], ["d"], ["b"]])).await;
        move_mouse(&browser, &json!({ "x": 1, "y": 1 })).await?;
        browser.sees(&names, json!([["a"], ["b"], ["c"], ["d"]])).await;
        move_mouse(&browser, &browser.run(&aim).await).await?;
        let _last = one.mutex("bb").lock().await?;
        browser.sees(&names, json!([["a"], ["b"], ["c"], ["d"], ["bb"]])).await;
        browser.run(&skip(60)).await;
        browser.sees(&names, json!([["a"], ["b"], ["bb"], ["c"], ["d"]])).await;
        world.client().delete("a/by-hand", None).await?;
        one.close().await?;
        Ok(two.close().await?)
    })
    .await?;
    browser.close().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: starts a browser"]
async fn findings_are_counted_and_keep_their_places_under_the_pointer() -> TestResult {
    let Some(browser) = Browser::start().await? else { return Ok(()) };
    on_etcd(async |world| {
        let lease = world.client().lease_grant(600, None).await?.id();
        block(world, (100..203).map(|number| format!("n{number}")), lease).await?;
        let server = Server::start(world).await?;
        let aim = place_of("#attention", "n101");
        browser.open(&format!("http://{}/", server.address)).await?;
        browser.sees(&shows("Needs attention (103)"), json!(true)).await;
        let place = browser.run(&aim).await;
        move_mouse(&browser, &place).await?;

        // A new finding pushes the last one out of the list, although that still holds.
        block(world, ["n0".to_owned()], lease).await?;
        browser.sees(&shows("Needs attention (104)"), json!(true)).await;
        assert_eq!(browser.run("return document.querySelectorAll('#attention .gone').length").await, 0);
        assert_eq!(browser.run(&shows("n199: gone, or no longer among the most urgent")).await, true);
        for number in [100, 200, 201, 202] {
            world.client().delete(format!("n{number}/by-hand"), None).await?;
        }
        browser.sees(&shows("n100: this finding is gone"), json!(true)).await;
        assert_eq!(browser.run(&aim).await, place);
        move_mouse(&browser, &json!({ "x": 1, "y": 1 })).await?;
        browser.sees("return document.querySelector('#attention a').textContent", json!("n0")).await;
        world.client().delete("n", Some(DeleteOptions::new().with_prefix())).await?;
        world.client().lease_revoke(lease).await?;
        Ok(())
    })
    .await?;
    browser.close().await
}

/// The findings keep their places only once the mouse is in their box.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: starts a browser"]
async fn a_click_opens_no_finding_that_has_just_moved() -> TestResult {
    const MIDDLE: u8 = 1;
    const ENTER: &str = "\u{E007}";
    let Some(browser) = Browser::start().await? else { return Ok(()) };
    on_etcd(async |world| {
        let lease = world.client().lease_grant(600, None).await?.id();
        block(world, ["a", "b", "c", "d"].map(String::from), lease).await?;
        // Each finding takes one line, so all are in sight.
        browser.call("POST", "/window/rect", &json!({ "width": 1280, "height": 700 })).await?;
        let server = Server::start(world).await?;
        browser.open(&format!("http://{}/", server.address)).await?;
        browser.sees(&shows("Needs attention (4)"), json!(true)).await;
        // The page's clock stands still, so that a slow test clicks as soon as a fast one.
        let watch = "const now = Date.now(); Date.now = () => now;
                     window.opens = [];
                     for (const type of ['click', 'auxclick']) addEventListener(type, event => {
                         opens.push(!event.defaultPrevented && event.target.closest('a')?.textContent);
                         event.preventDefault();
                     })";
        browser.run(watch).await;
        let opens = async |name: Value| {
            browser.sees("return opens.length", json!(1)).await;
            assert_eq!(browser.run("return opens.pop()").await, name);
        };

        // The user aims at `c`, and `d` takes its place.
        let place = browser.run(&place_of("#attention", "c")).await;
        world.client().delete("b/by-hand", None).await?;
        browser.sees(&shows("Needs attention (3)"), json!(true)).await;
        move_mouse(&browser, &place).await?;
        click(&browser).await?;
        opens(json!(false)).await;
        click_button(&browser, MIDDLE).await?;
        opens(json!(false)).await;

        // A key always acts, and so does a click on a finding that has stayed, or that has moved a while ago.
        browser.run("document.querySelector('#attention [href$=d]').focus()").await;
        press(&browser, ENTER).await?;
        opens(json!("d")).await;
        move_mouse(&browser, &browser.run(&place_of("#attention", "a")).await).await?;
        click(&browser).await?;
        opens(json!("a")).await;
        browser.run(&skip(1)).await;
        move_mouse(&browser, &place).await?;
        click_button(&browser, MIDDLE).await?;
        opens(json!("d")).await;

        // The user aims at `d`, and a new finding pushes `c` there.
        move_mouse(&browser, &json!({ "x": 1, "y": 1 })).await?;
        block(world, ["b".to_owned()], lease).await?;
        browser.sees(&shows("Needs attention (4)"), json!(true)).await;
        move_mouse(&browser, &place).await?;
        click(&browser).await?;
        opens(json!(false)).await;
        for name in ["a", "b", "c", "d"] {
            world.client().delete(format!("{name}/by-hand"), None).await?;
        }
        world.client().lease_revoke(lease).await?;
        Ok(())
    })
    .await?;
    browser.close().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: starts a browser"]
async fn a_finding_whose_words_change_keeps_its_line() -> TestResult {
    let Some(browser) = Browser::start().await? else { return Ok(()) };
    on_etcd(async |world| {
        let fail = async |job: &str, host: &str| {
            let once = ["once", "--keep=7d", "--identity", host, job, "monday", "--", "false"];
            soon("it ends", tenure(world, &once).output()).await
        };
        fail("report", "alpha").await?;
        fail("sweep", "alpha").await?;
        let server = Server::start(world).await?;
        browser.open(&format!("http://{}/", server.address)).await?;
        browser.sees(&shows("Needs attention (2)"), json!(true)).await;
        let names = "return [...document.querySelectorAll('#attention li:not(.gone) a')].map(link => link.textContent)";

        // A job is no finding while a try runs. So this one ends between two news, as a short try does.
        let select = "window.line = document.querySelector('#attention li');
                      line.querySelector('a').focus();
                      getSelection().selectAllChildren(line)";
        browser.run(select).await;
        let status = world.client().get("~session/job/report", None).await?;
        let status = status.kvs().first().ok_or("it has a status")?;
        let same_lease = PutOptions::new().with_ignore_lease();
        world.client().put(status.key(), status.value_str()?.replace("alpha", "beta"), Some(same_lease)).await?;
        browser.sees(&shows("on beta"), json!(true)).await;
        let kept = "return [line.contains(document.activeElement), getSelection().toString().includes('on beta')]";
        assert_eq!(browser.run(kept).await, json!([true, true]));

        // Under the mouse, neither longer nor shorter words move the next finding.
        let (next, long) = (place_of("#attention", "sweep"), "a long identity ".repeat(12));
        let is_cut = "return line.scrollHeight > line.clientHeight";
        for host in [long.trim_end(), "gamma"] {
            let place = browser.run(&next).await;
            move_mouse(&browser, &browser.run(&place_of("#attention", "report")).await).await?;
            fail("report", host).await?;
            browser.sees(&format!("return line.textContent.includes('on {host}: failed')"), json!(true)).await;
            assert_eq!(browser.run(names).await, json!(["report", "sweep"]));
            assert_eq!(browser.run(&next).await, place);
            let has_tooltip = browser.run("return line.title === line.textContent").await;
            assert_eq!(has_tooltip, browser.run(is_cut).await);

            move_mouse(&browser, &json!({ "x": 1, "y": 1 })).await?;
            browser.sees(&is_near(&next, &place), json!(false)).await;
            assert_eq!(browser.run(is_cut).await, false);
        }
        crate::fleet::forget_all(world).await
    })
    .await?;
    browser.close().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: starts a browser"]
async fn names_and_identities_keep_their_spaces() -> TestResult {
    let Some(browser) = Browser::start().await? else { return Ok(()) };
    on_etcd(async |world| {
        for job in ["a  job", "a job"] {
            soon("it ends", tenure(world, &["once", "--keep=7d", job, "monday", "--", "false"]).output()).await?;
        }
        let holder = world.builder().identity("a  holder").open().await?;
        let _held = holder.mutex("name").lock().await?;
        let server = Server::start(world).await?;
        browser.open(&format!("http://{}/", server.address)).await?;
        browser.sees(&shows("Needs attention (2)"), json!(true)).await;
        // Unlike `textContent`, this is the text as it is drawn.
        let findings = "return [...document.querySelectorAll('#attention li a')].map(link => link.innerText).sort()";
        for width in [320, 1024, 1280] {
            set_width(&browser, width).await?;
            assert_eq!(browser.run(findings).await, json!(["a  job", "a job"]), "{width} px");
            assert_eq!(browser.run(&shows("a  holder")).await, true, "{width} px");
        }
        holder.close().await?;
        crate::fleet::forget_all(world).await
    })
    .await?;
    browser.close().await
}

/// Such identities come from files that nobody has trimmed.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: starts a browser"]
async fn the_height_of_a_row_does_not_depend_on_line_breaks_in_its_holders() -> TestResult {
    let Some(browser) = Browser::start().await? else { return Ok(()) };
    on_etcd(async |world| {
        let mut members = Vec::new();
        for identity in ["a\n", "b\r\n", "c\n\n  d  e"] {
            let session = session(world, identity).await?;
            members.push((session.group("group").join("").await?, session));
        }
        let plain = session(world, "plain").await?;
        let _held = (plain.mutex("m").lock().await?, plain.mutex("n").lock().await?);
        let _waiting = members[2].1.mutex("n").enqueue().await?;
        let server = Server::start(world).await?;
        browser.open(&format!("http://{}/", server.address)).await?;
        let names = cells_of("#overview", 1);
        browser.sees(&names, json!([["group"], ["m"], ["n"]])).await;

        let cell = "const cell = document.querySelector('#overview td[data-label=\"Held by\"]');";
        let drawn = format!(
            "{cell} const words = cell.firstChild;
             return [words.innerText, cell.title, words.scrollHeight > words.clientHeight]"
        );
        // The first row can differ by half a border.
        let more_than_next = "const rows = [...document.querySelectorAll('#overview tbody tr')];
                              const [group, next] = rows.map(row => row.getBoundingClientRect().height);
                              return Math.floor(Math.abs(group - next))";
        for width in [320, 1024, 1280] {
            set_width(&browser, width).await?;
            assert_eq!(browser.run(more_than_next).await, 0, "{width} px");
            let expected = json!(["a , b , c d  e", "a\n, b\r\n, c\n\n  d  e", false]);
            assert_eq!(browser.run(&drawn).await, expected, "{width} px");
        }
        for (words, found) in [("a , b", json!([["group"]])), ("c d  e", json!([["group"], ["n"]]))] {
            browser.run(&search_for(words)).await;
            assert_eq!(browser.run(&names).await, found, "{words}");
        }
        browser.run(&search_for("")).await;

        let aim = place_of("#overview", "m");
        let place = browser.run(&aim).await;
        move_mouse(&browser, &place).await?;
        for (_, session) in members.drain(..2) {
            session.close().await?;
        }
        browser.sees(&format!("{cell} return cell.innerText"), json!("c d  e")).await;
        assert_eq!(browser.run(&aim).await, place);
        click(&browser).await?;
        browser.sees("return location.search", json!("?name=m")).await;
        members[0].1.close().await?;
        Ok(plain.close().await?)
    })
    .await?;
    browser.close().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: starts a browser"]
async fn the_holder_of_a_partition_takes_one_line() -> TestResult {
    let Some(browser) = Browser::start().await? else { return Ok(()) };
    on_etcd(async |world| {
        let replica = session(world, "a\nb\nc\n").await?;
        let running = tokio::spawn(replica.partitions("shares", 1).run("", CancellationToken::new(), |_| pending()));
        let server = Server::start(world).await?;
        browser.open(&format!("http://{}/?group=shares", server.address)).await?;
        let drawn = "const cell = document.querySelector('#partitions td[data-label=\"Held by\"]');
                     return cell && [cell.innerText, cell.title]";
        for width in [320, 1024, 1280] {
            set_width(&browser, width).await?;
            browser.sees(drawn, json!(["a b c ", "a\nb\nc\n"])).await;
        }
        replica.close().await?;
        running.await?.expect_err("the session is closed");
        Ok(())
    })
    .await?;
    browser.close().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: starts a browser"]
async fn an_error_of_many_lines_is_one_paragraph_in_its_finding_and_keeps_its_lines_on_its_page() -> TestResult {
    let Some(browser) = Browser::start().await? else { return Ok(()) };
    on_etcd(async |world| {
        let error = format!("no  space{}", "\n    at f".repeat(10));
        let replica = session(world, "replica").await?;
        replica.once("job").claim(today()).await?.ok_or("it has not run")?.fail(error.clone()).await;
        replica.close().await?;
        let server = Server::start(world).await?;
        browser.open(&format!("http://{}/", server.address)).await?;
        set_width(&browser, 1280).await?;
        browser.sees(&shows("Needs attention (1)"), json!(true)).await;
        let finding = browser.run("return document.querySelector('#attention li').innerText").await;
        let words = format!("no  space{}", " at f".repeat(10));
        assert!(finding.as_str().is_some_and(|finding| finding.contains(&words)), "{finding}");

        browser.open(&format!("http://{}/?name=job", server.address)).await?;
        browser.sees(&shows(&error), json!(true)).await;
        crate::fleet::forget_all(world).await
    })
    .await?;
    browser.close().await
}

async fn set_width(browser: &Browser, width: u32) -> TestResult {
    let size = json!({ "width": width, "height": 700, "deviceScaleFactor": 1, "mobile": false });
    let size = json!({ "cmd": "Emulation.setDeviceMetricsOverride", "params": size });
    browser.call("POST", "/goog/cdp/execute", &size).await?;
    browser.sees("return innerWidth", json!(width)).await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: starts a browser"]
async fn long_names_can_be_told_apart() -> TestResult {
    let Some(browser) = Browser::start().await? else { return Ok(()) };
    on_etcd(async |world| {
        let lease = world.client().lease_grant(600, None).await?.id();
        let stem = "production/payments/reconciliation/europe-west/worker-0";
        let names = [format!("{stem}1"), format!("{stem}2"), "x".repeat(900)];
        for name in &names {
            hold(world, name, lease).await?;
        }
        let server = Server::start(world).await?;
        browser.open(&format!("http://{}/", server.address)).await?;
        browser.sees(&shows("3 of 3 names"), json!(true)).await;
        let links = "const links = [...document.querySelectorAll('#overview td a')];";
        let are_cut = format!("{links} return links.map(link => link.scrollHeight > link.clientHeight)");
        for width in [320, 1280, 1024] {
            set_width(&browser, width).await?;
            assert_eq!(browser.run(&are_cut).await, json!([false, false, true]), "{width} px");
        }
        assert_eq!(browser.run(&format!("{links} return links[2].closest('[title]')?.title")).await, names[2]);
        // The names take no room from the identities.
        assert_eq!(browser.run("return document.querySelector('[data-sort=holder]').offsetWidth >= 180").await, true);
        world.client().lease_revoke(lease).await?;
        Ok(())
    })
    .await?;
    browser.close().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: starts a browser"]
async fn no_row_moves_when_findings_holders_or_the_notice_come_and_go() -> TestResult {
    let Some(browser) = Browser::start().await? else { return Ok(()) };
    on_etcd(async |world| {
        let lease = world.client().lease_grant(600, None).await?.id();
        let long = session(world, &"a long identity ".repeat(9)).await?;
        let layout = "return [scrollY, ...['header', '#overview [href$=a]', '#overview [href$=b]']
                          .map(part => document.querySelector(part)?.getBoundingClientRect().top)]";
        for width in [1000, 400] {
            browser.call("POST", "/window/rect", &json!({ "width": width, "height": 700 })).await?;
            hold(world, "a", lease).await?;
            hold(world, "b", lease).await?;
            let mut server = Server::start(world).await?;
            browser.open(&format!("http://{}/", server.address)).await?;
            browser.sees(&cells_of("#overview", 1), json!([["a"], ["b"]])).await;
            assert_eq!(browser.run(&shows("Nothing needs attention")).await, true);
            let before = browser.run(layout).await;
            let stays_with = async |words: &str| {
                browser.sees(&shows(words), json!(true)).await;
                assert_eq!(browser.run(layout).await, before, "{width} px, {words}");
            };

            let _waiting = long.mutex("a").enqueue().await?;
            block(world, (0..30).map(|number| format!("n{number}")), lease).await?;
            stays_with("Needs attention (30)").await;
            world.client().delete(format!("a/{lease:x}"), None).await?;
            stays_with("a long identity").await;
            world.client().delete("n", Some(DeleteOptions::new().with_prefix())).await?;
            stays_with("Nothing needs attention").await;
            server.child.kill().await?;
            stays_with("Cut off").await;
            assert_eq!(browser.run(&shows("Nothing needs attention")).await, false);
        }
        world.client().lease_revoke(lease).await?;
        Ok(long.close().await?)
    })
    .await?;
    browser.close().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: starts a browser"]
async fn tab_passes_the_findings_and_the_arrow_keys_reach_those_out_of_sight() -> TestResult {
    const TAB: &str = "\u{E004}";
    const DOWN: &str = "\u{E015}";
    let Some(browser) = Browser::start().await? else { return Ok(()) };
    on_etcd(async |world| {
        let lease = world.client().lease_grant(600, None).await?.id();
        block(world, (100..200).map(|number| format!("n{number}")), lease).await?;
        let server = Server::start(world).await?;
        let focus_after = async |keys: &[&str]| {
            // A call has a time limit, and a busy browser takes long for each key.
            for key in keys {
                press(&browser, key).await?;
            }
            TestResult::Ok(browser.run("return document.activeElement.id || document.activeElement.textContent").await)
        };
        browser.open(&format!("http://{}/", server.address)).await?;
        browser.sees(&shows("Needs attention (100)"), json!(true)).await;
        // A notch of the wheel scrolls by 120 px. A line that one view cuts off has to be whole in the next.
        let overlap = "const box = document.querySelector('#attention ul');
                       return box.clientHeight - 120 >= parseInt(getComputedStyle(box).lineHeight)";
        assert_eq!(browser.run(overlap).await, true);
        assert_eq!(focus_after(&[TAB, TAB]).await?, "n100");
        assert_eq!(focus_after(&[DOWN; 9]).await?, "n109");
        assert_eq!(focus_after(&[TAB]).await?, "search");
        world.client().delete("n", Some(DeleteOptions::new().with_prefix())).await?;
        world.client().lease_revoke(lease).await?;
        Ok(())
    })
    .await?;
    browser.close().await
}

/// The page does not know where a finger aims before it is down.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: starts a browser"]
async fn on_a_touch_screen_a_tap_opens_no_other_name_than_the_user_saw() -> TestResult {
    let Some(browser) = Browser::start().await? else { return Ok(()) };
    on_etcd(async |world| {
        let phone = json!({ "width": 400, "height": 900, "deviceScaleFactor": 2, "mobile": true });
        for (command, params) in
            [("setDeviceMetricsOverride", phone), ("setTouchEmulationEnabled", json!({ "enabled": true }))]
        {
            let call = json!({ "cmd": format!("Emulation.{command}"), "params": params });
            browser.call("POST", "/goog/cdp/execute", &call).await?;
        }
        let lease = world.client().lease_grant(600, None).await?.id();
        hold(world, "b", lease).await?;
        hold(world, "c", lease).await?;
        let server = Server::start(world).await?;
        let (names, aim) = (cells_of("#overview", 1), place_of("#overview", "c"));
        // The page's clock stands still, so that a slow test taps as soon as a fast one.
        let watch = "const now = Date.now(); Date.now = () => now;
                     addEventListener('click', event => {
                         window.opens = !event.defaultPrevented && event.target.closest('a')?.textContent;
                         event.preventDefault();
                     })";
        let call =
            json!({ "cmd": "Page.addScriptToEvaluateOnNewDocument", "params": { "source": format!("{{ {watch} }}") } });
        browser.call("POST", "/goog/cdp/execute", &call).await?;
        browser.open(&format!("http://{}/", server.address)).await?;
        browser.sees(&shows("of 10m 0s"), json!(true)).await;
        tap(&browser, &browser.run(&place_of("#overview", "b")).await).await?;
        browser.sees("return window.opens", json!("b")).await;

        // A new name shows at once, and a name that is gone keeps all its room.
        let place = browser.run(&aim).await;
        hold(world, "a", lease).await?;
        world.client().delete(format!("b/{lease:x}"), None).await?;
        next_news(world, &browser).await?;
        assert_eq!(browser.run(&names).await, json!([["b"], ["c"], ["a"]]));
        assert_eq!(browser.run(&aim).await, place);
        browser.run(&skip(2)).await;
        tap(&browser, &place).await?;
        browser.sees("return window.opens", json!("c")).await;

        // The list gets its order back. For a moment, a row that has moved opens nothing.
        hold(world, "aa", lease).await?;
        next_news(world, &browser).await?;
        browser.run(&skip(60)).await;
        browser.sees(&names, json!([["a"], ["aa"], ["c"]])).await;
        let place = browser.run(&place_of("#overview", "aa")).await;
        tap(&browser, &place).await?;
        browser.sees("return window.opens", json!(false)).await;
        let as_by_a_key = "document.querySelector('#overview [href$=aa]').click(); return window.opens";
        assert_eq!(browser.run(as_by_a_key).await, "aa");
        browser.run(&skip(2)).await;
        tap(&browser, &browser.run(&aim).await).await?;
        browser.sees("return window.opens", json!("c")).await;

        // A finding that is gone leaves its box at once, and the rows stay.
        block(world, ["n".to_owned()], lease).await?;
        browser.sees(&shows("Needs attention (1)"), json!(true)).await;
        let place = browser.run(&aim).await;
        world.client().delete("n/by-hand", None).await?;
        browser.sees(&shows("Needs attention"), json!(false)).await;
        assert_eq!(browser.run(&is_near(&aim, &place)).await, true);
        world.client().lease_revoke(lease).await?;
        Ok(())
    })
    .await?;
    browser.close().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: starts a browser"]
async fn the_findings_come_back_at_the_same_place_but_not_after_a_reload() -> TestResult {
    let Some(browser) = Browser::start().await? else { return Ok(()) };
    on_etcd(async |world| {
        let lease = world.client().lease_grant(600, None).await?.id();
        block(world, (100..130).map(|number| format!("n{number}")), lease).await?;
        let server = Server::start(world).await?;
        let (list, aim) = (format!("http://{}/", server.address), place_of("#attention", "n117"));
        browser.open(&list).await?;
        browser.sees(&shows("Needs attention (30)"), json!(true)).await;
        browser.run("document.querySelector('#attention [href$=n117]').scrollIntoView({ block: 'nearest' })").await;
        let place = browser.run(&aim).await;
        browser.open(&format!("{list}?name=n117")).await?;
        world.client().delete("n100/by-hand", None).await?;
        browser.sees(&shows("Needs attention (29)"), json!(true)).await;
        browser.call("POST", "/back", &json!({})).await?;
        browser.sees(&is_near(&aim, &place), json!(true)).await;
        browser.sees("return document.querySelector('#attention p').textContent[0]", json!("↑")).await;

        browser.call("POST", "/refresh", &json!({})).await?;
        browser.sees(&shows("Needs attention (29)"), json!(true)).await;
        let rest = "return [document.querySelector('#attention ul').scrollTop, document.querySelector('#attention p').textContent[0]]";
        assert_eq!(browser.run(rest).await, json!([0, "↓"]));
        world.client().delete("n", Some(DeleteOptions::new().with_prefix())).await?;
        world.client().lease_revoke(lease).await?;
        Ok(())
    })
    .await?;
    browser.close().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: starts a browser"]
async fn a_long_lease_takes_one_line_and_the_arrow_tells_the_order() -> TestResult {
    let Some(browser) = Browser::start().await? else { return Ok(()) };
    on_etcd(async |world| {
        let short = world.client().lease_grant(300, None).await?.id();
        let long = world.client().lease_grant(3_050, None).await?.id();
        for (name, lease) in [("a", short), ("b", long), ("b", short)] {
            hold(world, name, lease).await?;
        }
        let server = Server::start(world).await?;
        browser.open(&format!("http://{}/", server.address)).await?;
        browser.sees(&shows("of 50m 50s"), json!(true)).await;
        let lease = "const cell = document.querySelector('#overview tr:last-child td[data-label=Lease]');
                     const words = new Range();
                     words.selectNodeContents(cell);
                     const tops = new Set([...words.getClientRects()].map(part => part.top));
                     return { lines: tops.size, fits: cell.scrollWidth <= cell.clientWidth }";
        assert_eq!(browser.run(lease).await, json!({ "lines": 1, "fits": true }));

        let sort = "const head = document.querySelector('[data-sort=waiting]'); head.click();
                    return [head.ariaSort, document.querySelector('#overview td').textContent]";
        assert_eq!(browser.run(sort).await, json!(["descending", "b"]));
        assert_eq!(browser.run(sort).await, json!(["ascending", "a"]));
        for lease in [short, long] {
            world.client().lease_revoke(lease).await?;
        }
        Ok(())
    })
    .await?;
    browser.close().await
}

/// The browser looks for the target of a tap only after the finger has left.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: starts a browser"]
async fn a_finger_opens_the_name_that_it_has_touched() -> TestResult {
    let Some(browser) = Browser::start().await? else { return Ok(()) };
    on_etcd(async |world| {
        let one = session(world, "one").await?;
        let _held = [one.mutex("b").lock().await?, one.mutex("c").lock().await?];
        let server = Server::start(world).await?;
        browser.open(&format!("http://{}/", server.address)).await?;
        browser.sees(&cells_of("#overview", 1), json!([["b"], ["c"]])).await;
        let place = browser.run(&place_of("#overview", "c")).await;

        // The news of a name above arrives just when the finger is down: a long touch would be no tap.
        let delay = "const real = Response.prototype.json;
                     Response.prototype.json = async function () {
                         const news = await real.call(this);
                         if (!news.names.some(name => name.name === 'a')) return news;
                         window.hasNews = true;
                         await new Promise(resolve => addEventListener('pointerdown', resolve));
                         return news;
                     }";
        browser.run(delay).await;
        let _above = one.mutex("a").lock().await?;
        browser.sees("return window.hasNews", json!(true)).await;
        tap(&browser, &place).await?;
        browser.sees("return location.search", json!("?name=c")).await;
        Ok(one.close().await?)
    })
    .await?;
    browser.close().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: starts a browser"]
async fn a_name_that_other_data_blocks_is_not_called_free() -> TestResult {
    let Some(browser) = Browser::start().await? else { return Ok(()) };
    on_etcd(async |world| {
        let early = Server::start(world).await?;
        let lease = world.client().lease_grant(600, None).await?.id();
        world.client().put("orders/8/state", "hunter2", None).await?;
        world.client().put("orders/9/state", "hunter2", Some(PutOptions::new().with_lease(lease))).await?;
        let said = String::from_utf8(soon("it ends", tenure(world, &["show", "orders/8"]).output()).await?.stderr)?;
        let (_, cure) = said.trim_end().split_once("orders/8: ").ok_or("it warns")?;
        assert!(cure.ends_with("etcdctl del orders/8/state"), "{said}");

        // One server has watched the keys, and the other has read them.
        let servers = [early, Server::start(world).await?];
        for server in &servers {
            for (name, words) in
                [("orders/9", "the key orders/9/state would block a lock or an election"), ("orders/8", cure)]
            {
                browser.open(&format!("http://{}/?name={name}", server.address)).await?;
                browser.sees(&shows(words), json!(true)).await;
                assert_eq!(browser.run(&shows("Nobody holds")).await, false);
                assert_eq!(browser.run(&shows("hunter2")).await, false);
            }
        }
        world.client().delete("orders/8/state", None).await?;
        browser.sees(&shows("Nobody holds"), json!(true)).await;
        assert_eq!(browser.run(&shows(cure)).await, false);
        world.client().lease_revoke(lease).await?;
        Ok(())
    })
    .await?;
    browser.close().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: starts a browser"]
async fn a_search_finds_a_waiter_and_a_standby() -> TestResult {
    let Some(browser) = Browser::start().await? else { return Ok(()) };
    on_etcd(async |world| {
        let (one, two) = (session(world, "one").await?, session(world, "two").await?);
        let _held = [one.mutex("a").lock().await?, one.mutex("b").lock().await?];
        let _term = one.election("office").campaign("10.0.0.7:80").await?;
        let _waiting = two.mutex("b").enqueue().await?;
        let office = two.election("office");
        let standby = tokio::spawn(async move { office.campaign("10.0.0.8:80").await.map(drop) });
        let server = Server::start(world).await?;
        browser.open(&format!("http://{}/", server.address)).await?;
        for (wanted, names) in [("two", json!([["b"], ["office"]])), ("10.0.0.8", json!([["office"]]))] {
            browser.run(&search_for(wanted)).await;
            browser.sees(&cells_of("#overview", 1), names).await;
        }
        standby.abort();
        two.close().await?;
        Ok(one.close().await?)
    })
    .await?;
    browser.close().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: starts a browser"]
async fn the_search_field_stays_while_the_last_name_goes_and_comes_back() -> TestResult {
    let Some(browser) = Browser::start().await? else { return Ok(()) };
    on_etcd(async |world| {
        let one = session(world, "one").await?;
        let held = one.mutex("a").lock().await?;
        let server = Server::start(world).await?;
        let field = "return [document.activeElement.id, document.activeElement.getBoundingClientRect().top]";
        browser.open(&format!("http://{}/", server.address)).await?;
        browser.sees(&holder_of("a"), json!(["mutex", "one", ""])).await;
        browser.run(&search_for("a")).await;
        let before = browser.run(field).await;
        held.unlock().await?;
        browser.sees(&shows("Nobody holds"), json!(true)).await;
        assert_eq!(browser.run(field).await, before);
        let _held = one.mutex("a").lock().await?;
        browser.sees(&holder_of("a"), json!(["mutex", "one", ""])).await;
        assert_eq!(browser.run(field).await, before);
        Ok(one.close().await?)
    })
    .await?;
    browser.close().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: starts a browser"]
async fn the_list_comes_back_at_the_same_place() -> TestResult {
    let Some(browser) = Browser::start().await? else { return Ok(()) };
    on_etcd(async |world| {
        let lease = world.client().lease_grant(300, None).await?.id();
        for number in 100..200 {
            hold(world, &format!("n{number}"), lease).await?;
        }
        let server = Server::start(world).await?;
        let aim = place_of("#overview", "n170");
        browser.open(&format!("http://{}/", server.address)).await?;
        browser.sees(&shows("of 5m 0s"), json!(true)).await;
        browser.run("document.querySelector('[href$=n165]').scrollIntoView()").await;
        let place = browser.run(&aim).await;
        for back in ["button", "link"] {
            move_mouse(&browser, &place).await?;
            click(&browser).await?;
            browser.sees("return document.title", json!("n170 · tenure")).await;
            hold(world, &format!("a-{back}"), lease).await?;
            let listed =
                async || server.get("/news/0").await.is_ok_and(|news| news.body.contains(&format!("a-{back}")));
            until("a new name stands above", listed).await;
            // ChromeDriver can repeat a script that leaves the page.
            if back == "button" {
                browser.call("POST", "/back", &json!({})).await?;
            } else {
                move_mouse(&browser, &browser.run(&place_of_link("#opened a")).await).await?;
                click(&browser).await?;
            }
            browser.sees(&is_near(&aim, &place), json!(true)).await;
        }
        world.client().lease_revoke(lease).await?;
        Ok(())
    })
    .await?;
    browser.close().await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "long: starts a browser"]
async fn the_page_goes_on_after_an_exception() -> TestResult {
    let Some(browser) = Browser::start().await? else { return Ok(()) };
    on_etcd(async |world| {
        let (server, one) = (Server::start(world).await?, session(world, "one").await?);
        browser.open(&format!("http://{}/", server.address)).await?;
        browser.sees(STATE, json!("Live")).await;
        let spoil = "window.real = Response.prototype.json;
                     Response.prototype.json = async function () { return { ...await real.call(this), names: null } }";
        browser.run(spoil).await;
        let _held = one.mutex("a").lock().await?;
        browser.sees(&shows("The page has failed"), json!(true)).await;
        browser.run("Response.prototype.json = real").await;
        browser.sees(&holder_of("a"), json!(["mutex", "one", ""])).await;
        browser.sees(STATE, json!("Live")).await;
        Ok(one.close().await?)
    })
    .await?;
    browser.close().await
}
