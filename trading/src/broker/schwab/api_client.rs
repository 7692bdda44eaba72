//! Requests to Schwab, and the login that they need.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use base64::{Engine, engine::general_purpose::STANDARD};
use hyper::{Method, StatusCode};
use serde_json::Value;
use tokio::sync::Mutex;

use super::{super::rate_limit::Limit, Credentials, Failure, parse::failure};
use crate::{
    broker::NoTokens,
    client::{Client, ClientResponse},
    clock::Clock,
    logins::Login,
    timestamp::now_ms,
};

/// Tells the accounts of a login.
const NUMBERS: &str = "/trader/v1/accounts/accountNumbers";
/// A token is renewed so long before its end.
const EARLY: Duration = Duration::from_secs(60);

pub(super) struct Link {
    pub(super) client: Client,
    url: String,
    program: Credentials,
    /// The user's.
    pub(super) login: Arc<Login>,
    access: Mutex<Option<(String, Instant)>>,
    pub(super) limit: Limit,
    pub(super) clock: Clock,
}

impl Link {
    pub(super) fn new(
        client: Client,
        url: &str,
        program: Credentials,
        login: Arc<Login>,
        limit: Limit,
    ) -> Self {
        Self {
            client,
            url: url.trim_end_matches('/').to_owned(),
            program,
            login,
            access: Mutex::default(),
            limit,
            clock: Clock::default(),
        }
    }

    /// What requests are made with. One at a time renews it: a second renewal would end the first.
    pub(super) async fn access(&self, refused: Option<&str>) -> Result<String, Failure> {
        let mut access = self.access.lock().await;
        if let Some((token, until)) = &*access
            && *until > Instant::now()
            && refused != Some(token)
        {
            return Ok(token.clone());
        }
        let renewal = self.login.token()?;
        let form = [
            ("grant_type", "refresh_token"),
            ("refresh_token", &*renewal),
        ];
        let tokens = tokens(&self.client, &self.url, &self.program, &form).await;
        let tokens = tokens.map_err(|why| match why {
            NoTokens::Refused(why) => self.login.is_over(&why),
            NoTokens::Other(failure) => failure,
        })?;
        let until = Instant::now() + tokens.lasts.saturating_sub(EARLY);
        *access = Some((tokens.access.clone(), until));
        if let Some(new) = tokens.renewal.filter(|new| *new != renewal) {
            // It is the same login: its week goes on.
            self.login.renewed(&renewal, &new);
        }
        Ok(tokens.access)
    }

    pub(super) async fn ask(
        &self,
        method: Method,
        path: &str,
        body: Option<&Value>,
    ) -> Result<ClientResponse, Failure> {
        let mut refused = None;
        loop {
            let token = self.access(refused.as_deref()).await.map_err(unsent)?;
            let url = format!("{}{path}", self.url);
            let login = [("Authorization", &*format!("Bearer {token}"))];
            let left = now_ms();
            let answer = self.client.send(method.clone(), &url, &login, body);
            let answer = answer.await?;
            self.clock.hear(&answer.headers, left);
            match answer.status {
                // Nothing was done: the token has ended early.
                StatusCode::UNAUTHORIZED if refused.is_none() => refused = Some(token),
                status if status.is_success() => return Ok(answer),
                _ => {
                    let failure = failure(&answer);
                    if let Failure::Busy(pause) = &failure {
                        self.limit.pause(*pause);
                    }
                    return Err(failure);
                }
            }
        }
    }

    pub(super) async fn json(&self, path: &str) -> Result<Value, Failure> {
        let answer = self.ask(Method::GET, path, None).await?;
        serde_json::from_slice(&answer.body).map_err(|error| Failure::Unclear(error.to_string()))
    }

    /// The numbers of the accounts that the login reaches, with what stands for each in paths.
    pub(super) async fn numbers(&self) -> Result<Vec<(String, String)>, Failure> {
        Ok(numbers(&self.json(NUMBERS).await?))
    }
}

/// What has failed before an order could leave.
pub(super) fn unsent(failure: Failure) -> Failure {
    match failure {
        Failure::Unclear(why) | Failure::Rejected(why) => Failure::Unsent(why),
        other => other,
    }
}

/// What a login brings, or its renewal.
pub(crate) struct Tokens {
    pub(crate) access: String,
    pub(crate) renewal: Option<String>,
    lasts: Duration,
}

/// Trades a code or an older token for new ones.
pub(crate) async fn tokens(
    client: &Client,
    url: &str,
    program: &Credentials,
    form: &[(&str, &str)],
) -> Result<Tokens, NoTokens> {
    let basic = STANDARD.encode(format!("{}:{}", program.key, program.secret));
    let unclear = |why: String| NoTokens::Other(Failure::Unclear(why));
    let url = format!("{}/v1/oauth/token", url.trim_end_matches('/'));
    let login = [("Authorization", &*format!("Basic {basic}"))];
    let answer = client.post_form(&url, &login, form).await;
    let answer = answer.map_err(|error| NoTokens::Other(error.into()))?;
    let said = answer.json();
    let text = |name: &str| said[name].as_str().map(str::to_owned);
    let why = || text("error").unwrap_or_else(|| "it gives no reason".into());
    match (answer.status.as_u16(), text("access_token")) {
        (200, Some(access)) => Ok(Tokens {
            access,
            renewal: text("refresh_token"),
            lasts: Duration::from_secs(said["expires_in"].as_u64().unwrap_or(1_800).min(86_400)),
        }),
        // Nobody's login is wrong: the program's own key is.
        (401, _) => Err(NoTokens::Other(Failure::Login(why()))),
        (400, _) if text("error").as_deref() == Some("invalid_client") => {
            Err(NoTokens::Other(Failure::Login(why())))
        }
        (400, _) => Err(NoTokens::Refused(why())),
        (status, _) => Err(unclear(format!("the login is answered {status}"))),
    }
}

/// The numbers of the accounts that a login reaches.
pub(crate) async fn accounts(
    client: &Client,
    url: &str,
    access: &str,
) -> Result<Vec<String>, Failure> {
    let url = format!("{}{NUMBERS}", url.trim_end_matches('/'));
    let login = [("Authorization", &*format!("Bearer {access}"))];
    let answer = client.send(Method::GET, &url, &login, None).await?;
    if !answer.status.is_success() {
        return Err(failure(&answer));
    }
    let all = numbers(&answer.json()).into_iter();
    Ok(all.map(|(number, _)| number).collect())
}

fn numbers(found: &Value) -> Vec<(String, String)> {
    let all = found.as_array().into_iter().flatten();
    let text = |one: &Value, name: &str| one[name].as_str().map(str::to_owned);
    let both = all.filter_map(|one| text(one, "accountNumber").zip(text(one, "hashValue")));
    both.collect()
}
