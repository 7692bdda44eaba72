//! An application's server that is told of clients by hooks, and does as a test says.

use std::{
    convert::Infallible,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use http_body_util::{BodyExt, Full};
use hyper::{
    Request, Response, body::Bytes, body::Incoming, server::conn::http1, service::service_fn,
};
use hyper_util::rt::TokioIo;
use serde_json::{Value, json};
use tokio::{net::TcpListener, task::JoinSet};

use crate::{PATIENCE, eventually};

/// What is answered to an event: the members of its result.
type Answers = dyn Fn(&Value) -> Value + Send + Sync;

/// One request, as it came.
#[derive(Clone, Debug)]
pub struct Told {
    /// Path and query of its URL.
    pub path: String,
    /// The header `Tidings-Signature`.
    pub signature: String,
    /// The body.
    pub body: Bytes,
    /// Its events.
    pub events: Vec<Value>,
}

/// The server. It ends with this.
pub struct Hooked {
    address: String,
    state: Arc<State>,
    task: Option<tokio::task::JoinHandle<()>>,
}

struct State {
    answers: Box<Answers>,
    told: Mutex<Vec<Told>>,
    /// What goes wrong: a status, and for how many requests; then how long each answer takes.
    trouble: Mutex<(u16, usize, Duration)>,
    /// How long each event takes besides, one after the other.
    each: Mutex<Duration>,
}

impl Hooked {
    /// A server that answers each event with what this makes of it; `null` for nothing.
    pub async fn start(answers: impl Fn(&Value) -> Value + Send + Sync + 'static) -> Hooked {
        let mut server = Hooked {
            address: "127.0.0.1:0".to_owned(),
            state: Arc::new(State {
                answers: Box::new(answers),
                told: Mutex::default(),
                trouble: Mutex::new((200, 0, Duration::ZERO)),
                each: Mutex::default(),
            }),
            task: None,
        };
        server.up().await;
        server
    }

    /// Where it listens.
    pub fn url(&self) -> String {
        format!("http://{}/hook", self.address)
    }

    /// The lines of the configuration that name it, for these events.
    pub fn tables(&self, events: &[&str]) -> String {
        format!(
            "[[hooks]]\nurl = 'http://{}/hook'\nevents = {events:?}\nsecret = '{SECRET}'\n",
            self.address
        )
    }

    /// Listens, at the address that it had.
    pub async fn up(&mut self) {
        let listener = TcpListener::bind(&self.address).await;
        let listener = listener.expect("the address is free");
        let address = listener.local_addr().expect("it is bound");
        self.address = address.to_string();
        let state = self.state.clone();
        self.task = Some(tokio::spawn(async move {
            // They end with it.
            let mut connections = JoinSet::new();
            while let Ok((stream, _)) = listener.accept().await {
                let state = state.clone();
                let answer = service_fn(move |request| answer(state.clone(), request));
                connections.spawn(async move {
                    let _ = http1::Builder::new()
                        .serve_connection(TokioIo::new(stream), answer)
                        .await;
                });
            }
        }));
    }

    /// Is gone, with all connections.
    pub async fn down(&mut self) {
        if let Some(task) = self.task.take() {
            task.abort();
            let _ = task.await;
        }
    }

    /// Answers so many requests with a status.
    pub fn fail(&self, status: u16, times: usize) {
        let mut trouble = lock(&self.state.trouble);
        (trouble.0, trouble.1) = (status, times);
    }

    /// Takes so long for each answer from now on.
    pub fn slow(&self, pause: Duration) {
        lock(&self.state.trouble).2 = pause;
    }

    /// Takes so long for each event of a request from now on.
    pub fn slow_by_event(&self, pause: Duration) {
        *lock(&self.state.each) = pause;
    }

    /// The requests that came, failed ones too.
    pub fn requests(&self) -> Vec<Told> {
        lock(&self.state.told).clone()
    }

    /// The events that came, failed ones too.
    pub fn events(&self) -> Vec<Value> {
        let requests = self.requests().into_iter();
        requests.flat_map(|request| request.events).collect()
    }

    /// Waits until it was told of so many events of a name; returns them.
    pub async fn heard(&self, event: &str, count: usize) -> Vec<Value> {
        let all = || {
            let events = self.events().into_iter();
            events.filter(|it| it["event"] == event).collect::<Vec<_>>()
        };
        eventually(
            &format!("{count} times {event:?} in {PATIENCE:?}"),
            async || all().len() >= count,
        )
        .await;
        all()
    }
}

impl Drop for Hooked {
    fn drop(&mut self) {
        if let Some(task) = &self.task {
            task.abort();
        }
    }
}

/// What requests are signed with.
pub const SECRET: &str = "a secret of both sides";

async fn answer(
    state: Arc<State>,
    request: Request<Incoming>,
) -> Result<Response<Full<Bytes>>, Infallible> {
    let path = request.uri().to_string();
    let signature = request.headers().get("Tidings-Signature");
    let signature = signature.and_then(|it| it.to_str().ok());
    let signature = signature.unwrap_or_default().to_owned();
    let body = request.into_body().collect().await;
    let body = body.map(|body| body.to_bytes()).unwrap_or_default();
    let read: Value = serde_json::from_slice(&body).expect("a request is JSON");
    let events = read["events"].as_array().cloned().unwrap_or_default();
    lock(&state.told).push(Told {
        path,
        signature,
        body,
        events: events.clone(),
    });
    let (status, pause) = {
        let mut trouble = lock(&state.trouble);
        let status = match trouble.1 {
            0 => 200,
            _ => trouble.0,
        };
        trouble.1 = trouble.1.saturating_sub(1);
        (status, trouble.2)
    };
    let each = *lock(&state.each);
    tokio::time::sleep(pause + each * events.len() as u32).await;
    let results = events.iter().filter_map(|event| {
        let mut result = (state.answers)(event);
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
    Ok(response.expect("it is a response"))
}

fn lock<T>(of: &Mutex<T>) -> MutexGuard<'_, T> {
    of.lock().unwrap_or_else(PoisonError::into_inner)
}
