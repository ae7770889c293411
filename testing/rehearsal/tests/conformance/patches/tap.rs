//! A proxy in front of a node's internal port, with which a test watches, holds or fails the requests of other nodes.

use std::net::Ipv4Addr;
use std::sync::{Arc, Mutex};

use axum::body::{Body, to_bytes};
use axum::extract::{Request, State};
use axum::response::Response;
use tokio::net::TcpListener;
use tokio::sync::{mpsc, oneshot};

use super::grpc::{ABORTED, Call, INTERNAL, Reply};
use crate::subject::s;

pub const PORT: u16 = 7335;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Mode {
    Watch,
    Hold,
    Reject,
}

struct Rule {
    matches: Box<dyn Fn(&Call) -> bool + Send>,
    mode: Mode,
    calls: mpsc::UnboundedSender<Caught>,
}

/// Passes every request on, unless a rule says otherwise. It runs until the test ends.
#[derive(Clone)]
pub struct Tap {
    ip: Ipv4Addr,
    rules: Arc<Mutex<Vec<Rule>>>,
}

impl Tap {
    pub async fn start(ip: Ipv4Addr) -> Self {
        let rules = Arc::default();
        let tap = Self { ip, rules };
        let listener = TcpListener::bind((ip, PORT)).await.unwrap();
        let listener =
            axum::serve::ListenerExt::tap_io(listener, |it| it.set_nodelay(true).unwrap());
        let app = axum::Router::new().fallback(serve).with_state(tap.clone());
        tokio::spawn(async move { axum::serve(listener, app).await.unwrap() });
        tap
    }

    /// Reports the matching requests, and passes them on.
    pub fn watch(&self, matches: impl Fn(&Call) -> bool + Send + 'static) -> Calls {
        self.add(Mode::Watch, Box::new(matches))
    }

    /// Reports the matching requests, and leaves their responses to the test.
    pub fn hold(&self, matches: impl Fn(&Call) -> bool + Send + 'static) -> Calls {
        self.add(Mode::Hold, Box::new(matches))
    }

    /// Reports the matching requests, and fails them at once.
    pub fn reject(&self, matches: impl Fn(&Call) -> bool + Send + 'static) -> Calls {
        self.add(Mode::Reject, Box::new(matches))
    }

    fn add(&self, mode: Mode, matches: Box<dyn Fn(&Call) -> bool + Send>) -> Calls {
        let (calls, receiver) = mpsc::unbounded_channel();
        let rule = Rule {
            matches,
            mode,
            calls,
        };
        self.rules.lock().unwrap().push(rule);
        Calls(receiver)
    }

    /// Reports the request to the first rule that matches, and returns that rule's mode.
    fn report(&self, call: &Call, respond: oneshot::Sender<Response>) -> Mode {
        let mut rules = self.rules.lock().unwrap();
        rules.retain(|rule| !rule.calls.is_closed());
        let Some(rule) = rules.iter().find(|rule| (rule.matches)(call)) else {
            return Mode::Watch;
        };
        let (call, ip) = (call.clone(), self.ip);
        let reported = rule.calls.send(Caught { call, ip, respond });
        reported.map_or(Mode::Watch, |()| rule.mode)
    }
}

/// Matches the requests for one gRPC method.
pub fn method(name: &'static str) -> impl Fn(&Call) -> bool + Send + 'static {
    move |call| call.is(name)
}

/// The requests that match a rule. The rule ends when this is dropped.
pub struct Calls(mpsc::UnboundedReceiver<Caught>);

impl Calls {
    pub async fn next(&mut self) -> Caught {
        let next = tokio::time::timeout(s(30), self.0.recv()).await;
        next.expect("the expected request does not arrive").unwrap()
    }

    /// The requests that have arrived and were not taken yet.
    pub fn so_far(&mut self) -> Vec<Caught> {
        std::iter::from_fn(|| self.0.try_recv().ok()).collect()
    }
}

/// A request that has matched a rule. If it is held, dropping this fails it.
pub struct Caught {
    pub call: Call,
    ip: Ipv4Addr,
    respond: oneshot::Sender<Response>,
}

impl Caught {
    /// Sends the request to the node, without responding to its sender.
    pub async fn forward(&self) -> Reply {
        self.call.send(self.ip, INTERNAL).await.unwrap()
    }

    /// Waits until the sender cancels the request, which must be held.
    pub async fn canceled(mut self) {
        self.respond.closed().await;
    }

    pub fn reply(self, reply: Reply) {
        self.respond(passed(reply));
    }

    pub async fn pass(self) {
        let reply = self.forward().await;
        self.reply(reply);
    }

    /// Responds with an error that has this metadata.
    pub fn fail(self, code: u64, metadata: &[(&'static str, u64)]) {
        let mut response = failed(code);
        for (key, value) in metadata {
            response.headers_mut().insert(*key, (*value).into());
        }
        self.respond(response);
    }

    fn respond(self, response: Response) {
        // The sender may have stopped waiting.
        let _abandoned = self.respond.send(response);
    }
}

async fn serve(State(tap): State<Tap>, request: Request) -> Response {
    let (head, body) = request.into_parts();
    let Ok(body) = to_bytes(body, usize::MAX).await else {
        return failed(ABORTED);
    };
    let (path, headers) = (head.uri.path().to_owned(), head.headers);
    let call = Call {
        path,
        headers,
        body,
    };
    let (respond, response) = oneshot::channel();
    let response = match tap.report(&call, respond) {
        Mode::Watch => call.send(tap.ip, INTERNAL).await.ok().map(passed),
        Mode::Hold => response.await.ok(),
        Mode::Reject => None,
    };
    response.unwrap_or_else(|| failed(ABORTED))
}

fn passed(reply: Reply) -> Response {
    axum::http::Response::<reqwest::Body>::from(reply.0).map(Body::new)
}

fn failed(code: u64) -> Response {
    let response = Response::builder().header("content-type", "application/grpc");
    let response = response.header("grpc-status", code);
    let response = response.header("grpc-message", "failed-by-the-test");
    response.body(Body::empty()).unwrap()
}
