//! The pages, the news behind them, and the JSON of the command. All of it only reads.
//!
//! A page asks for its news again and again. It keeps no stream open, because a browser has only six
//! connections to a server for all its tabs.

use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError};

use axum::Router;
use axum::extract::{Path, Request, State};
use axum::http::header::{
    CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, HOST, REFERRER_POLICY, X_CONTENT_TYPE_OPTIONS,
};
use axum::http::{HeaderName, HeaderValue, StatusCode};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use serde_json::Value;
use tokio::sync::{mpsc, oneshot, watch};

use super::metrics;
use super::news::{Sent, keeps_details, news, state};
use super::opened::Opened;
use super::summary::Shown;
use crate::output::json_escapes;
use crate::printable::printable;

/// Scripts, styles and connections are this program's own, and nothing else is loaded.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src data:; \
                      base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

const JAVASCRIPT: &str = "text/javascript; charset=utf-8";

/// A question to the task that has the model.
pub(super) enum Question {
    Queues(oneshot::Sender<Value>),
    Queue(String, oneshot::Sender<Value>),
    Group(String, oneshot::Sender<Value>),
    Details(Opened, oneshot::Sender<Value>),
}

type Answer<T = Response> = Result<T, StatusCode>;

#[derive(Clone)]
struct Pages {
    /// What all keys begin with that are shown.
    prefix: String,
    shown: watch::Receiver<Arc<Shown>>,
    sent: Arc<Mutex<Sent>>,
    questions: mpsc::Sender<Question>,
}

pub(super) fn routes(
    listens_on: IpAddr,
    prefix: String,
    shown: watch::Receiver<Arc<Shown>>,
    questions: mpsc::Sender<Question>,
) -> Router {
    let file = |kind: &'static str, text: &'static str| get(async move || ([(CONTENT_TYPE, kind)], text));
    // Only the page uses these, so they may change with it. A name follows `=`, because a browser removes the parts `.`
    // and `..` from a path.
    let internal = [
        ("/modules/draw.js", file(JAVASCRIPT, include_str!("page/modules/draw.js"))),
        ("/modules/findings.js", file(JAVASCRIPT, include_str!("page/modules/findings.js"))),
        ("/modules/list.js", file(JAVASCRIPT, include_str!("page/modules/list.js"))),
        ("/modules/news.js", file(JAVASCRIPT, include_str!("page/modules/news.js"))),
        ("/modules/opened.js", file(JAVASCRIPT, include_str!("page/modules/opened.js"))),
        ("/modules/pointer.js", file(JAVASCRIPT, include_str!("page/modules/pointer.js"))),
        ("/news/{after}", get(list_news)),
        ("/news/{after}/name={name}", get(name_news)),
        ("/news/{after}/group={name}", get(group_news)),
    ];
    internal
        .into_iter()
        .fold(Router::new(), |router, (path, handler)| router.route(path, handler))
        .route("/", file("text/html; charset=utf-8", include_str!("page/index.html")))
        .route("/style.css", file("text/css; charset=utf-8", include_str!("page/style.css")))
        .route("/script.js", file(JAVASCRIPT, include_str!("page/script.js")))
        .route("/api/queues", get(queues))
        .route("/api/queues/{*name}", get(queue))
        .route("/api/groups/{*name}", get(group))
        .route("/metrics", get(scrape))
        .route("/healthz", get(health))
        .with_state(Pages { prefix, shown, sent: Arc::default(), questions })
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
        (REFERRER_POLICY, "same-origin"),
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

async fn queues(State(pages): State<Pages>) -> Answer {
    pages.ask(Question::Queues).await.map(reply)
}

async fn queue(State(pages): State<Pages>, Path(name): Path<String>) -> Answer {
    pages.ask(|answer| Question::Queue(name, answer)).await.map(reply)
}

async fn group(State(pages): State<Pages>, Path(name): Path<String>) -> Answer {
    pages.ask(|answer| Question::Group(name, answer)).await.map(reply)
}

async fn list_news(State(pages): State<Pages>, Path(after): Path<f64>) -> Response {
    let (last, now) = pages.advance(after);
    reply(news(&pages.prefix, last.as_deref(), &now))
}

async fn name_news(State(pages): State<Pages>, Path((after, name)): Path<(f64, String)>) -> Answer {
    pages.news_with_details(after, Opened::Name(name)).await
}

async fn group_news(State(pages): State<Pages>, Path((after, name)): Path<(f64, String)>) -> Answer {
    pages.news_with_details(after, Opened::Group(name)).await
}

fn reply(value: Value) -> Response {
    ([(CONTENT_TYPE, "application/json")], json_escapes(&value.to_string())).into_response()
}

impl Pages {
    async fn ask(&self, question: impl FnOnce(oneshot::Sender<Value>) -> Question) -> Answer<Value> {
        let (sender, answer) = oneshot::channel();
        let _ = self.questions.send(question(sender)).await;
        // Without an answer, the program is ending.
        answer.await.map_err(|_| StatusCode::SERVICE_UNAVAILABLE)
    }

    /// Returns the summary that a page has got at this `time`, and the one that it gets now.
    fn advance(&self, time: f64) -> (Option<Arc<Shown>>, Arc<Shown>) {
        let now = self.shown.borrow().clone();
        let last = self.sent.lock().unwrap_or_else(PoisonError::into_inner).advance(time, &now);
        (last, now)
    }

    /// One reply covers all that a page shows, so no part of the page is older than its state says.
    async fn news_with_details(&self, time: f64, opened: Opened) -> Answer {
        let (last, now) = self.advance(time);
        let mut news = state(&self.prefix, &now);
        if !last.is_some_and(|last| keeps_details(&last, &now)) {
            news["details"] = self.ask(|answer| Question::Details(opened, answer)).await?;
        }
        Ok(reply(news))
    }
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
