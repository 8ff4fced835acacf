//! The pages, the stream of changes behind them, and the JSON of the command. All of it only reads.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::{Path, Request, State};
use axum::http::header::{
    CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, HOST, REFERRER_POLICY, X_CONTENT_TYPE_OPTIONS,
};
use axum::http::{HeaderName, HeaderValue, StatusCode};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::sse::{Event, KeepAlive, Sse};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use futures_util::stream::{Stream, unfold};
use serde_json::{Value, json};
use tokio::sync::{mpsc, oneshot, watch};

use super::metrics;
use super::summary::{Row, Shown};
use crate::cluster::shell::quoted;
use crate::output::json_escapes;
use crate::printable::printable;

/// Scripts, styles and connections are this program's own, and nothing else is loaded.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src data:; \
                      base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

/// Changes are sent to a page at most this often.
const PAGE_UPDATE_INTERVAL: Duration = Duration::from_millis(500);

/// A question to the task that has the model.
pub(super) enum Question {
    Queues(oneshot::Sender<Value>),
    Queue(String, oneshot::Sender<Value>),
    Group(String, oneshot::Sender<Value>),
}

#[derive(Clone)]
struct Pages {
    /// What all keys begin with that are shown.
    prefix: String,
    shown: watch::Receiver<Arc<Shown>>,
    questions: mpsc::Sender<Question>,
}

pub(super) fn routes(
    listens_on: IpAddr,
    prefix: String,
    shown: watch::Receiver<Arc<Shown>>,
    questions: mpsc::Sender<Question>,
) -> Router {
    let file = |kind: &'static str, text: &'static str| get(async move || ([(CONTENT_TYPE, kind)], text));
    Router::new()
        .route("/", file("text/html; charset=utf-8", include_str!("page/index.html")))
        .route("/style.css", file("text/css; charset=utf-8", include_str!("page/style.css")))
        .route("/script.js", file("text/javascript; charset=utf-8", include_str!("page/script.js")))
        .route("/events", get(events))
        .route("/api/queues", get(queues))
        .route("/api/queues/{*name}", get(queue))
        .route("/api/groups/{*name}", get(group))
        .route("/metrics", get(scrape))
        .route("/healthz", get(health))
        .with_state(Pages { prefix, shown, questions })
        .layer(from_fn_with_state(listens_on, guard))
}

/// Tells browsers what the pages may load. Where only this machine may connect, refuses a request for a named host: a
/// page of another site can point its own name at the loopback address, to read what is served there. Programs that
/// send no host, such as HAProxy, are no browsers.
async fn guard(State(listens_on): State<IpAddr>, request: Request, next: Next) -> Response {
    let host = request.headers().get(HOST).map(|host| host.to_str().unwrap_or_default());
    if let Some(host) = host.filter(|host| listens_on.is_loopback() && !is_address(host)) {
        let why = format!("{host:?} is a name: on a loopback address, connect by address or as localhost\n");
        return (StatusCode::FORBIDDEN, why).into_response();
    }
    let mut response = next.run(request).await;
    let set: [(HeaderName, &'static str); 4] = [
        (CONTENT_SECURITY_POLICY, POLICY),
        (X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (REFERRER_POLICY, "no-referrer"),
        (CACHE_CONTROL, "no-store"),
    ];
    for (name, value) in set {
        response.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    response
}

/// Whether a Host header is an IP address or `localhost`, with or without a port.
fn is_address(host: &str) -> bool {
    let name = match host.strip_prefix('[') {
        Some(rest) => rest.split(']').next().unwrap_or_default(),
        None => host.split(':').next().unwrap_or_default(),
    };
    name.eq_ignore_ascii_case("localhost") || name.parse::<IpAddr>().is_ok()
}

async fn health(State(pages): State<Pages>) -> Response {
    match &pages.shown.borrow().away {
        None => "ok\n".into_response(),
        Some(why) => {
            let why = format!("etcd does not answer: {}\n", printable(why));
            (StatusCode::SERVICE_UNAVAILABLE, why).into_response()
        }
    }
}

async fn scrape(State(pages): State<Pages>) -> impl IntoResponse {
    let text = metrics::render(&pages.shown.borrow().clone());
    ([(CONTENT_TYPE, "application/openmetrics-text; version=1.0.0; charset=utf-8")], text)
}

async fn queues(State(pages): State<Pages>) -> Response {
    pages.ask(Question::Queues).await
}

async fn queue(State(pages): State<Pages>, Path(name): Path<String>) -> Response {
    pages.ask(|answer| Question::Queue(name, answer)).await
}

async fn group(State(pages): State<Pages>, Path(name): Path<String>) -> Response {
    pages.ask(|answer| Question::Group(name, answer)).await
}

impl Pages {
    async fn ask(&self, question: impl FnOnce(oneshot::Sender<Value>) -> Question) -> Response {
        let (sender, answer) = oneshot::channel();
        let _ = self.questions.send(question(sender)).await;
        match answer.await {
            Ok(value) => ([(CONTENT_TYPE, "application/json")], json_escapes(&value.to_string())).into_response(),
            // The program is ending.
            Err(_) => StatusCode::SERVICE_UNAVAILABLE.into_response(),
        }
    }
}

/// Everything first, and then what changes.
async fn events(State(pages): State<Pages>) -> Sse<impl Stream<Item = Result<Event, Infallible>>> {
    let last: Option<Arc<Shown>> = None;
    let changes = unfold((pages, last), async |(mut pages, last)| {
        if last.is_some() {
            tokio::time::sleep(PAGE_UPDATE_INTERVAL).await;
            pages.shown.changed().await.ok()?;
        }
        let now = pages.shown.borrow_and_update().clone();
        let event = Event::default().data(json_escapes(&news(&pages.prefix, last.as_deref(), &now).to_string()));
        Some((Ok(event), (pages, Some(now))))
    });
    Sse::new(changes).keep_alive(KeepAlive::default())
}

/// What a page that knows `last` has to learn.
fn news(prefix: &str, last: Option<&Shown>, now: &Shown) -> Value {
    let known = |name: &str| last.and_then(|last| last.rows.get(name));
    let is_new = |row: &&Arc<Row>| known(&row.name).is_none_or(|known| !Arc::ptr_eq(known, row));
    let names = now.rows.values().filter(is_new).map(|row| {
        let mut object = json!(**row);
        if last.is_none() {
            object["history"] = json!(now.histories.get(&row.name));
        }
        object
    });
    let gone = last.into_iter().flat_map(|last| last.rows.keys()).filter(|name| !now.rows.contains_key(*name));
    let none = BTreeMap::new();
    let leases =
        now.leases.iter().filter(|(lease, answer)| last.map_or(&none, |last| &last.leases).get(*lease) != Some(answer));
    json!({
        "first": last.is_none(),
        "prefix": prefix,
        "demo": quoted(format!("{prefix}demo").as_bytes()),
        "time": now.time,
        "revision": now.revision,
        "away": now.away,
        "names": names.collect::<Vec<_>>(),
        "gone": gone.collect::<Vec<_>>(),
        "leases": leases.map(|(lease, (remaining, granted))| json!([lease, remaining, granted])).collect::<Vec<_>>(),
        "attention": now.findings,
    })
}

#[cfg(test)]
mod tests {
    use super::is_address;

    #[test]
    fn a_name_that_another_site_may_own_is_no_address() {
        for host in ["127.0.0.1", "127.0.0.1:9460", "[::1]:9460", "[::1]", "localhost:9460", "LOCALHOST", "10.0.0.7:80"]
        {
            assert!(is_address(host), "{host}");
        }
        for host in ["", "evil.example", "evil.example:9460", "127.0.0.1.evil.example", "localhost.evil.example:1"] {
            assert!(!is_address(host), "{host}");
        }
    }
}
