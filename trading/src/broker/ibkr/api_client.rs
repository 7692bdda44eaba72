//! Requests to Interactive Brokers, and the session that they need.

use std::{
    num::NonZeroU32,
    sync::atomic::{
        AtomicBool, AtomicU32,
        Ordering::{AcqRel, Acquire, Relaxed},
    },
    time::{Duration, Instant},
};

use hyper::{Method, StatusCode};
use serde_json::{Value, json};
use tokio::{
    sync::{Mutex, RwLock, RwLockWriteGuard},
    time::{sleep, sleep_until},
};

use super::{
    Failure, PLAY,
    auth::{Program, Session},
};
use crate::{
    broker::rate_limit::Limit,
    client::{Client, ClientResponse, NoAnswer, Socket},
    locks::lock,
};

/// Some lists can be had once in this time.
const RARE: Duration = Duration::from_secs(5);
/// Whoever asks too often is shut out for so long.
const SHUT_OUT: Duration = Duration::from_secs(15 * 60);
/// A session is ready within so many seconds.
const PATIENCE: u32 = 10;
/// Where none can be had, the next try is so much later.
const AWAY: Duration = Duration::from_secs(20);
/// The user has one session for all programs: what keeps us out, and how that ends.
const ELSEWHERE: [&str; 2] = [
    "the user is logged in elsewhere, in the broker's app for instance, and that session is not taken away",
    "log out there",
];
const NOBODY: [&str; 2] = ["nobody is logged in at the broker", "log in there"];

pub(super) struct Link {
    client: Client,
    url: String,
    session: Session,
    /// One at a time begins it.
    state: Mutex<State>,
    /// How often one was begun: what another one has listed says nothing of this one.
    begun: AtomicU32,
    /// Any other request makes an open question void.
    questions: RwLock<()>,
    /// The account that requests are about, if the login has several.
    account: std::sync::Mutex<Option<String>>,
    /// Whether this session may ask for portfolios: it must list their accounts before.
    has_portfolios: AtomicBool,
    portfolios: Rare,
    pub(super) limit: Limit,
    /// Whether it is an exchange with play money.
    is_play: AtomicBool,
}

/// What is known of the session.
#[derive(Debug, Default)]
enum State {
    #[default]
    Unknown,
    /// It was begun then.
    Open(Instant),
    /// There was none then, and why.
    Away(Instant, Failure),
}

/// Asks while all others wait.
pub(super) struct Alone<'a> {
    link: &'a Link,
    _others: RwLockWriteGuard<'a, ()>,
}

impl Alone<'_> {
    pub(super) async fn post(&self, path: &str, body: &Value) -> Result<Value, Failure> {
        self.link.answered(Method::POST, path, body).await
    }
}

impl Link {
    pub(super) fn new(
        client: Client,
        url: &str,
        program: Option<Program>,
        rate: NonZeroU32,
    ) -> Self {
        let url = url.trim_end_matches('/').to_owned();
        Self {
            session: Session::new(client.clone(), &url, program),
            client,
            url,
            state: Mutex::default(),
            begun: AtomicU32::new(0),
            questions: RwLock::default(),
            account: std::sync::Mutex::default(),
            has_portfolios: AtomicBool::new(false),
            portfolios: Rare::default(),
            // Seconds count here.
            limit: Limit::new(
                NonZeroU32::new(rate.get() / 60).unwrap_or(NonZeroU32::MIN),
                Duration::from_secs(1),
            ),
            is_play: AtomicBool::new(false),
        }
    }

    pub(super) fn is_play(&self) -> bool {
        self.is_play.load(Relaxed)
    }

    /// How many sessions were begun, so that two can be told apart.
    pub(super) fn sessions(&self) -> u32 {
        self.begun.load(Acquire)
    }

    pub(super) async fn get(&self, path: &str) -> Result<Value, Failure> {
        self.ask(Method::GET, path, &Value::Null).await
    }

    pub(super) async fn ask(
        &self,
        method: Method,
        path: &str,
        body: &Value,
    ) -> Result<Value, Failure> {
        let _answered = self.questions.read().await;
        self.answered(method, path, body).await
    }

    /// Has all others wait, once they have their answers.
    pub(super) async fn alone(&self) -> Alone<'_> {
        Alone {
            _others: self.questions.write().await,
            link: self,
        }
    }

    async fn answered(&self, method: Method, path: &str, body: &Value) -> Result<Value, Failure> {
        let (mut refused, mut is_second) = (None, false);
        loop {
            let asked = Instant::now();
            let token = self.session.token(refused.as_deref()).await?;
            let answer = self
                .once(method.clone(), path, body, token.as_deref())
                .await?;
            let found = answer.json();
            let error = found["error"].as_str().unwrap_or_default();
            let is_unknown = answer.status == StatusCode::UNAUTHORIZED;
            let lacks = ["no bridge", "query /accounts first", "not authenticated"];
            let wants_session = lacks.iter().any(|text| error.contains(text));
            match answer.status {
                // Nothing was done: the session is new, or has ended.
                _ if (is_unknown || wants_session) && !is_second => {
                    is_second = true;
                    refused = token.filter(|_| is_unknown);
                    self.begin(asked, refused.as_deref()).await?;
                    self.limit.ready().await;
                }
                _ if is_unknown || wants_session => return Err(away(NOBODY)),
                StatusCode::TOO_MANY_REQUESTS => {
                    self.limit.pause(SHUT_OUT);
                    return Err(Failure::Busy(SHUT_OUT));
                }
                status if status.is_success() => return Ok(found),
                StatusCode::BAD_REQUEST if !error.is_empty() => {
                    return Err(Failure::Rejected(error.to_owned()));
                }
                status => {
                    // Some errors are the status itself.
                    let more = error.strip_prefix(status.canonical_reason().unwrap_or_default());
                    let more = more.unwrap_or(error);
                    let text = format!("the broker answers {status} {more}");
                    return Err(Failure::Unclear(text.trim_end().to_owned()));
                }
            }
        }
    }

    /// The accounts of the login.
    pub(super) async fn accounts(&self) -> Result<Value, Failure> {
        let accounts = self.get("/iserver/accounts").await?;
        self.selected(&accounts);
        Ok(accounts)
    }

    fn selected(&self, accounts: &Value) {
        let has_several = accounts["accounts"]
            .as_array()
            .is_some_and(|all| all.len() > 1);
        let selected = accounts["selectedAccount"].as_str().filter(|_| has_several);
        *lock(&self.account) = selected.map(str::to_owned);
    }

    /// Has requests be about this account, where a login has several: each session begins with one of them.
    pub(super) async fn select(&self, account: &str) -> Result<(), Failure> {
        let selected = lock(&self.account).clone();
        if selected.is_none_or(|selected| selected == account) {
            return Ok(());
        }
        let body = json!({ "acctId": account });
        self.ask(Method::POST, "/iserver/account", &body).await?;
        *lock(&self.account) = Some(account.to_owned());
        Ok(())
    }

    /// Begins a session, unless somebody else has since.
    async fn begin(&self, asked: Instant, refused: Option<&str>) -> Result<(), Failure> {
        let mut state = self.state.lock().await;
        match &*state {
            State::Open(at) if *at > asked => return Ok(()),
            State::Away(at, why) if at.elapsed() < AWAY => return Err(why.clone()),
            _ => {}
        }
        let begun = self.open(refused).await;
        match &begun {
            Ok(()) => {
                *state = State::Open(Instant::now());
                self.begun.fetch_add(1, AcqRel);
                self.has_portfolios.store(false, Relaxed);
            }
            Err(why @ Failure::Person { .. }) => *state = State::Away(Instant::now(), why.clone()),
            Err(_) => {}
        }
        begun
    }

    /// Opens a session; one that the user has elsewhere is not taken away.
    async fn open(&self, refused: Option<&str>) -> Result<(), Failure> {
        let token = self.session.token(refused).await?;
        let ask = async |method, path: &str, body: Value| {
            self.limit.ready().await;
            let answer = self.once(method, path, &body, token.as_deref()).await?;
            Ok::<Value, Failure>(answer.json())
        };
        let init = json!({"publish": true, "compete": false});
        let mut status = ask(Method::POST, "/iserver/auth/ssodh/init", init).await?;
        for _ in 0..PATIENCE {
            // It says so with status 200.
            if status["competing"] == true {
                return Err(away(ELSEWHERE));
            }
            if status["authenticated"] == true {
                // Without it, nothing about orders is answered.
                let accounts = ask(Method::GET, "/iserver/accounts", Value::Null).await?;
                self.selected(&accounts);
                return Ok(());
            }
            sleep(Duration::from_secs(1)).await;
            status = ask(Method::POST, "/iserver/auth/status", json!({})).await?;
        }
        Err(away(NOBODY))
    }

    /// Ready once portfolios can be asked for. Gives their accounts, if that was asked just now.
    pub(super) async fn portfolios(&self) -> Result<Option<Value>, Failure> {
        if self.has_portfolios.load(Relaxed) {
            return Ok(None);
        }
        let _turn = self.portfolios.turn().await;
        let accounts = self.get("/portfolio/accounts").await?;
        self.has_portfolios.store(true, Relaxed);
        self.limit.ready().await;
        Ok(Some(accounts))
    }

    async fn once(
        &self,
        method: Method,
        path: &str,
        body: &Value,
        token: Option<&str>,
    ) -> Result<ClientResponse, Failure> {
        let url = format!("{}{path}", self.url);
        let bearer = token.map(|token| format!("Bearer {token}"));
        let mut headers = vec![("User-Agent", "tidings-trader")];
        headers.extend(bearer.as_deref().map(|bearer| ("Authorization", bearer)));
        let body = Some(body).filter(|body| !body.is_null());
        let answer = self.client.send(method, &url, &headers, body).await?;
        self.is_play
            .store(answer.headers.contains_key(PLAY), Relaxed);
        Ok(answer)
    }

    /// Says that the session is wanted. It may have ended, and the broker says so with status 200.
    pub(super) async fn tickle(&self) -> Result<Value, Failure> {
        let asked = Instant::now();
        let session = self.ask(Method::POST, "/tickle", &json!({})).await?;
        if session["iserver"]["authStatus"]["authenticated"] == false {
            let _answered = self.questions.read().await;
            self.begin(asked, None).await?;
        }
        Ok(session)
    }

    /// Opens the stream of a session.
    pub(super) async fn stream(&self) -> Result<Socket, Failure> {
        let session = self.tickle().await?;
        let session = session["session"].as_str().unwrap_or_default();
        let (cookie, query) = match self.session.token(None).await? {
            Some(token) => (format!("api={session}"), format!("?bearer_token={token}")),
            // The gateway wants it in JSON.
            None => (
                format!("api={}", json!({ "session": session })),
                String::new(),
            ),
        };
        let url = format!("{}/ws{query}", self.url);
        let opened = self.client.socket(&url, Some(&cookie)).await;
        opened.map_err(|error: NoAnswer| error.into())
    }
}

fn away([what, how]: [&str; 2]) -> Failure {
    Failure::Person {
        what: what.into(),
        how: how.into(),
    }
}

/// What can be had once in a while.
pub(super) struct Rare(Mutex<Instant>);

/// Is held until the answer is there: how long a request took to reach the broker is not known.
pub(super) struct Turn<'a>(tokio::sync::MutexGuard<'a, Instant>);

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        *self.0 = Instant::now();
    }
}

impl Default for Rare {
    /// Somebody may have had it a moment before the start.
    fn default() -> Self {
        Self(Mutex::new(Instant::now()))
    }
}

impl Rare {
    /// Ready once it can be had again; also a request that fails counts.
    pub(super) async fn turn(&self) -> Turn<'_> {
        let last = self.0.lock().await;
        sleep_until((*last + RARE).into()).await;
        Turn(last)
    }
}
