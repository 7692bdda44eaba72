//! A mock webhook server with scripted responses and fault injection.

use std::{convert::Infallible, sync::Arc, time::Duration};

use http_body_util::{BodyExt, Full};
use hyper::{
    Request, Response,
    body::{Bytes, Incoming},
    server::conn::http1,
    service::service_fn,
};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::{net::TcpListener, task::JoinSet};

use crate::{DEFAULT_TIMEOUT, eventually};

/// Maps an event to the fields of its result.
type EventResponder = dyn Fn(&Value) -> Value + Send + Sync;

/// A recorded webhook request.
#[derive(Clone, Debug)]
pub struct RecordedWebhookRequest {
    /// Path and query of the request URL.
    pub path: String,
    /// Value of the `Tidings-Signature` header.
    pub signature: String,
    /// Raw request body.
    pub body: Bytes,
    /// Events parsed from the body.
    pub events: Vec<Value>,
}

/// A running mock webhook server, stopped on drop.
pub struct MockWebhookServer {
    address: String,
    state: Arc<WebhookServerState>,
    accept_task: Option<tokio::task::JoinHandle<()>>,
}

struct WebhookServerState {
    responder: Box<EventResponder>,
    requests: Mutex<Vec<RecordedWebhookRequest>>,
    /// Injected faults: an error status, the number of requests that still get it, and a delay per
    /// response.
    injected_faults: Mutex<(u16, usize, Duration)>,
    /// Additional delay for each event in a request.
    per_event_delay: Mutex<Duration>,
}

impl MockWebhookServer {
    /// Starts a server that replies to each event with the result of `responder`. `null` means no
    /// result.
    pub async fn start(
        responder: impl Fn(&Value) -> Value + Send + Sync + 'static,
    ) -> MockWebhookServer {
        let mut server = MockWebhookServer {
            address: "127.0.0.1:0".to_owned(),
            state: Arc::new(WebhookServerState {
                responder: Box::new(responder),
                requests: Mutex::default(),
                injected_faults: Mutex::new((200, 0, Duration::ZERO)),
                per_event_delay: Mutex::default(),
            }),
            accept_task: None,
        };
        server.listen().await;
        server
    }

    /// Returns the webhook URL.
    pub fn url(&self) -> String {
        format!("http://{}/hook", self.address)
    }

    /// Returns a `[[hooks]]` table that sends `events` to this server.
    pub fn config_toml(&self, events: &[&str]) -> String {
        format!(
            "[[hooks]]\nurl = 'http://{}/hook'\nevents = {events:?}\nsecret = '{SIGNING_SECRET}'\n",
            self.address
        )
    }

    /// Starts listening, on the previous address if there was one.
    pub async fn listen(&mut self) {
        let listener = TcpListener::bind(&self.address).await;
        let listener = listener.expect("failed to bind the hook server");
        let address = listener.local_addr().expect("listener has a local address");
        self.address = address.to_string();
        let state = self.state.clone();
        self.accept_task = Some(tokio::spawn(async move {
            // Dropping the set aborts all connections.
            let mut connections = JoinSet::new();
            while let Ok((stream, _)) = listener.accept().await {
                let state = state.clone();
                let service = service_fn(move |request| handle_request(state.clone(), request));
                connections.spawn(async move {
                    let _ = http1::Builder::new()
                        .serve_connection(TokioIo::new(stream), service)
                        .await;
                });
            }
        }));
    }

    /// Stops listening and closes all connections.
    pub async fn shutdown(&mut self) {
        if let Some(task) = self.accept_task.take() {
            task.abort();
            let _ = task.await;
        }
    }

    /// Responds to the next `times` requests with `status`.
    pub fn fail_next_requests(&self, status: u16, times: usize) {
        let mut faults = self.state.injected_faults.lock();
        (faults.0, faults.1) = (status, times);
    }

    /// Delays every later response by `delay`.
    pub fn set_response_delay(&self, delay: Duration) {
        self.state.injected_faults.lock().2 = delay;
    }

    /// Delays every later response by `delay` for each event in the request.
    pub fn set_per_event_delay(&self, delay: Duration) {
        *self.state.per_event_delay.lock() = delay;
    }

    /// Returns all requests received, including those answered with an error.
    pub fn received_requests(&self) -> Vec<RecordedWebhookRequest> {
        self.state.requests.lock().clone()
    }

    /// Returns all events received, including those answered with an error.
    pub fn received_events(&self) -> Vec<Value> {
        let requests = self.received_requests().into_iter();
        requests.flat_map(|request| request.events).collect()
    }

    /// Waits for at least `count` events named `event`, and returns all of them.
    pub async fn wait_for_events(&self, event: &str, count: usize) -> Vec<Value> {
        let all = || {
            let events = self.received_events().into_iter();
            events.filter(|it| it["event"] == event).collect::<Vec<_>>()
        };
        eventually(
            &format!("{count} {event:?} events within {DEFAULT_TIMEOUT:?}"),
            async || all().len() >= count,
        )
        .await;
        all()
    }
}

impl Drop for MockWebhookServer {
    fn drop(&mut self) {
        if let Some(task) = &self.accept_task {
            task.abort();
        }
    }
}

/// Secret that webhook requests are signed with.
pub const SIGNING_SECRET: &str = "a secret of both sides";

async fn handle_request(
    state: Arc<WebhookServerState>,
    request: Request<Incoming>,
) -> Result<Response<Full<Bytes>>, Infallible> {
    let path = request.uri().to_string();
    let signature = request.headers().get("Tidings-Signature");
    let signature = signature.and_then(|it| it.to_str().ok());
    let signature = signature.unwrap_or_default().to_owned();
    let body = request.into_body().collect().await;
    let body = body.map(|body| body.to_bytes()).unwrap_or_default();
    let parsed: Value = serde_json::from_slice(&body).expect("hook request is not JSON");
    let events = parsed["events"].as_array().cloned().unwrap_or_default();
    state.requests.lock().push(RecordedWebhookRequest {
        path,
        signature,
        body,
        events: events.clone(),
    });
    let (status, delay) = {
        let mut faults = state.injected_faults.lock();
        let status = match faults.1 {
            0 => 200,
            _ => faults.0,
        };
        faults.1 = faults.1.saturating_sub(1);
        (status, faults.2)
    };
    let per_event_delay = *state.per_event_delay.lock();
    tokio::time::sleep(delay + per_event_delay * events.len() as u32).await;
    let results = events.iter().filter_map(|event| {
        let mut result = (state.responder)(event);
        result
            .as_object_mut()?
            .insert("id".into(), event["id"].clone());
        Some(result)
    });
    let body = json!({ "results": results.collect::<Vec<_>>() });
    let response = Response::builder()
        .status(status)
        .header("Location", "/elsewhere")
        .body(Full::from(body.to_string()));
    Ok(response.expect("failed to build the response"))
}
