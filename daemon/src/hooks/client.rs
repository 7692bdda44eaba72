//! Sends requests, signed, and repeats them while that may help.

use std::{error::Error, pin::pin, time::Duration};

use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use hyper::{
    Method, Request, StatusCode, Uri,
    header::{CONTENT_TYPE, USER_AGENT},
};
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::{client::legacy::Client, rt::TokioExecutor};
use rustls::RootCertStore;
use tokio::time::{Instant, timeout_at};

use super::{
    response::{self, Answers, Wrong},
    wire,
};
use crate::{
    clock::now_ms,
    config::{self, Secret},
    dial::Dialer,
    tls,
};

/// From a failure to the next try, at first and at most.
const PAUSE: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(1));

/// Far above any answer.
const LARGEST_ANSWER: usize = 10 << 20;

/// Why there is no answer.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum Trouble {
    #[error("no answer in time")]
    Late,
    /// Nothing was sent.
    #[error("too much waits for it")]
    Busy,
    #[error("{why}")]
    Away {
        why: String,
        /// Whether a request may have reached it.
        is_heard: bool,
    },
    #[error("it answered {0}; redirects are not followed")]
    Redirect(StatusCode),
    #[error("it answered {0}{hint}", hint = hint(.0))]
    Status(StatusCode),
    #[error("its answer is not as docs/hooks.md has it: {0}")]
    Answer(Wrong),
}

/// What the operator may have missed.
fn hint(status: &StatusCode) -> &'static str {
    match status.as_u16() {
        401 | 403 => ": is the secret the same on both sides?",
        404 | 405 => ": is the URL's path right?",
        _ => "",
    }
}

impl Trouble {
    /// Whether what was asked may be to blame.
    pub(super) fn is_of_content(&self) -> bool {
        matches!(self, Self::Status(_) | Self::Answer(_)) && !self.may_pass()
    }

    /// Whether the application certainly does not know what was asked.
    pub(super) fn is_unheard(&self) -> bool {
        matches!(
            self,
            Self::Busy
                | Self::Away {
                    is_heard: false,
                    ..
                }
        )
    }

    /// Whether the same request may be answered a little later.
    fn may_pass(&self) -> bool {
        match self {
            Self::Away { .. } => true,
            Self::Status(status) => matches!(status.as_u16(), 429 | 502 | 503 | 504),
            Self::Late | Self::Busy | Self::Redirect(_) | Self::Answer(_) => false,
        }
    }
}

/// The way to one URL.
pub(super) struct Caller {
    client: Client<HttpsConnector<Dialer>, Full<Bytes>>,
    uri: Uri,
    secret: Secret,
    timeout: Duration,
}

impl Caller {
    pub(super) fn new(hook: &config::Hook) -> Result<Self, String> {
        let roots = match &hook.ca {
            None => RootCertStore::from_iter(webpki_roots::TLS_SERVER_ROOTS.iter().cloned()),
            Some(file) => tls::authorities(file)?,
        };
        let trusted = tls::trusting(roots).map_err(|error| error.to_string())?;
        let connector = HttpsConnectorBuilder::new()
            .with_tls_config(trusted)
            .https_or_http()
            .enable_http1()
            .wrap_connector(Dialer::new(hook.timeout));
        let secret = hook.secret.clone().ok_or("there is no secret")?;
        Ok(Self {
            client: Client::builder(TokioExecutor::new()).build(connector),
            uri: hook.url.expose().parse().map_err(|_| "its URL is none")?,
            secret,
            timeout: hook.timeout,
        })
    }

    /// Sends a body until it is answered, or the time is over; returns the answers by their events' ids. A
    /// request has as long as `patience` says, which may grow meanwhile.
    pub(super) async fn ask(
        &self,
        body: &Bytes,
        patience: impl Fn() -> Duration,
    ) -> Result<Answers, Trouble> {
        let begun = Instant::now();
        let mut pause = PAUSE.0;
        let mut was_heard = false;
        loop {
            let mut trouble = match in_time(self.once(body), begun, &patience).await {
                Ok(answer) => return response::answers(&answer).map_err(Trouble::Answer),
                Err(trouble) => trouble,
            };
            was_heard |= !trouble.is_unheard();
            if let Trouble::Away { is_heard, .. } = &mut trouble {
                *is_heard = was_heard;
            }
            if !trouble.may_pass() || begun.elapsed() + pause >= self.timeout {
                return Err(trouble);
            }
            tokio::time::sleep(pause).await;
            pause = (pause * 2).min(PAUSE.1);
        }
    }

    async fn once(&self, body: &Bytes) -> Result<Bytes, Trouble> {
        let signature = wire::signature(self.secret.expose(), now_ms() / 1000, body);
        let request = Request::builder()
            .method(Method::POST)
            .uri(self.uri.clone())
            .header(CONTENT_TYPE, "application/json")
            .header(USER_AGENT, concat!("tidings/", env!("CARGO_PKG_VERSION")))
            .header("Tidings-Signature", signature)
            .body(Full::new(body.clone()))
            .map_err(|error| away(&error, false))?;
        let answer = self.client.request(request).await;
        let answer = answer.map_err(|error| away(&error, !error.is_connect()))?;
        let status = answer.status();
        if status.is_redirection() {
            return Err(Trouble::Redirect(status));
        }
        if !status.is_success() {
            return Err(Trouble::Status(status));
        }
        let body = Limited::new(answer.into_body(), LARGEST_ANSWER);
        let body = body.collect().await;
        let body = body.map_err(|error| away(&*error, true))?;
        Ok(body.to_bytes())
    }
}

/// The outcome of a request, unless it takes longer than it may.
async fn in_time(
    request: impl Future<Output = Result<Bytes, Trouble>>,
    begun: Instant,
    patience: impl Fn() -> Duration,
) -> Result<Bytes, Trouble> {
    let mut request = pin!(request);
    loop {
        let until = begun + patience();
        if let Ok(answer) = timeout_at(until, &mut request).await {
            return answer;
        }
        if begun + patience() <= until {
            return Err(Trouble::Late);
        }
    }
}

fn away(error: &dyn Error, is_heard: bool) -> Trouble {
    Trouble::Away {
        why: causes(error),
        is_heard,
    }
}

/// An error and what led to it: the first alone says little.
fn causes(error: &dyn Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        text = format!("{text}: {error}");
        cause = error.source();
    }
    text
}
