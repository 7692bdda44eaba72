//! Asks the application who a client is, by sending it the client's cookies or token.
//!
//! Clients with the same credentials share one request, an accepted login is cached briefly, and
//! the number of concurrent requests is limited. A reconnect storm thus stays at the node.

mod client;
mod removals;
mod removed_users;

use std::{
    net::IpAddr,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use bytes::Bytes;
use client::{ApplicationClient, QUEUE_TIMEOUT};
use hyper::{
    Response, StatusCode,
    header::{HOST, HeaderName, USER_AGENT},
};
use tidings_common::{
    claims::{ClaimSet, Claims},
    clock::now_ms,
    expiring_map::{MapLimits, SharedExpiringMap},
    random,
    rejection_log::{Cause, log_rejection},
    singleflight::Singleflight,
};
use tidings_config::ForwardAuthSettings;
use tidings_dataplane::{
    handler::Handshake,
    login::{ExternalLogin, Recheck, device_logout_key},
};
use tidings_storage::Store;
use time::{OffsetDateTime, format_description::well_known::Rfc3339};
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

pub(crate) use self::{
    removals::{RemovalClock, Removed},
    removed_users::{REMOVED_USERS_EVENT_NAME, RemovedUsers},
};
use super::accounts::is_valid_user_id;

/// Maximum size of a response. It stays in memory as the claims of the client's sockets.
const MAX_RESPONSE_BYTES: usize = 64 << 10;

/// Maximum memory of the recent checks. The oldest are evicted first, and repeated when needed.
const MAX_CACHE_BYTES: usize = 32 << 20;

/// Estimated memory of a finished check, besides its credentials, user and claims.
const CHECK_OVERHEAD_BYTES: usize = 320;

/// Maximum number of clients that wait for a response; further ones must retry. Each occupies a job
/// of the control plane, which other work needs too.
const MAX_WAITING_CLIENTS: usize = 512;

/// Maximum number of waiting clients that are rechecks, which leaves capacity for new logins.
const MAX_WAITING_RECHECKS: usize = MAX_WAITING_CLIENTS / 2;

/// An expiry above this many milliseconds (the year 5138) was sent in milliseconds, not seconds.
const MAX_PLAUSIBLE_EXPIRY_MS: u64 = 100_000_000_000_000;

/// Longest delay before a failed check of a connected client is retried.
const MAX_RECHECK_RETRY_DELAY: Duration = Duration::from_secs(15);

/// A client's credentials, with the address and browser to which a session may be tied.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(super) struct ForwardedCredentials {
    cookie: Option<String>,
    authorization: Option<Arc<str>>,
    user_agent: Option<String>,
    /// Present with `forward_host`, where one cookie may be another user's at each host.
    host: Option<String>,
    ip: IpAddr,
    uses_tls: bool,
}

/// The reason why the application has not confirmed a login.
#[derive(Clone, Debug)]
pub(super) enum ForwardError {
    /// The client is not logged in.
    Rejected(&'static str),
    /// The application has given no usable response, for this reason.
    Unavailable(String),
    /// The application has redirected the request, probably to its login page.
    Redirected(StatusCode),
}

/// A login that the application has confirmed.
#[derive(Clone)]
struct Confirmation {
    user: String,
    device_key: Option<Arc<str>>,
    claims: Claims,
    requested_at_ms: u64,
    /// The request's place among the removals.
    request_number: u64,
    received_at: Instant,
    expires_at_ms: Option<u64>,
}

type CheckResult = Result<Confirmation, ForwardError>;

/// The client of the application's route for the current user.
pub(super) struct ForwardAuth {
    settings: ForwardAuthSettings,
    client: ApplicationClient,
    /// Knows when users have logged out.
    store: Store,
    pub(super) removals: RemovalClock,
    pub(super) removed_users: RemovedUsers,
    checks: RecentChecks,
    checks_in_flight: Singleflight<Arc<ForwardedCredentials>, CheckResult>,
    waiting_clients: Semaphore,
    waiting_rechecks: Semaphore,
    /// Ends the rechecks, for which a drain would otherwise wait.
    pub(super) shutdown: CancellationToken,
    /// Requests that were accepted, were rejected, and failed.
    outcome_counts: [AtomicU64; 3],
}

/// The checks that have recently succeeded.
struct RecentChecks(SharedExpiringMap<Arc<ForwardedCredentials>, Confirmation>);

impl ForwardAuth {
    pub(super) fn new(settings: &ForwardAuthSettings, store: Store) -> Result<Arc<Self>, String> {
        Ok(Arc::new(Self {
            settings: settings.clone(),
            client: ApplicationClient::new(settings)?,
            store,
            removals: RemovalClock::new(),
            removed_users: RemovedUsers::default(),
            checks: RecentChecks::new((QUEUE_TIMEOUT + settings.timeout).max(settings.cache)),
            checks_in_flight: Singleflight::default(),
            waiting_clients: Semaphore::new(MAX_WAITING_CLIENTS),
            waiting_rechecks: Semaphore::new(MAX_WAITING_RECHECKS),
            shutdown: CancellationToken::new(),
            outcome_counts: Default::default(),
        }))
    }

    /// Returns the cookies that are forwarded. If there are none, all are.
    pub(super) fn cookie_names(&self) -> &[String] {
        &self.settings.cookies
    }

    /// Returns the headers that a connection must retain for its checks, besides its credentials.
    pub(super) fn header_names(&self) -> impl Iterator<Item = String> {
        let host = self.settings.forward_host.then_some(HOST);
        host.into_iter()
            .chain([USER_AGENT])
            .map(|it| it.to_string())
    }

    /// Returns the credentials to send, or `None` if the client has none.
    pub(super) fn credentials(
        &self,
        handshake: &Handshake,
        authorization: Option<Arc<str>>,
        excluded_cookies: &[&str],
    ) -> Option<ForwardedCredentials> {
        let names = &self.settings.cookies;
        let pairs = handshake
            .cookie
            .as_deref()
            .unwrap_or_default()
            .split(';')
            .map(str::trim);
        let is_listed = |pair: &&str| {
            let name = pair.split_once('=').map(|(name, _)| name);
            name.filter(|name| !excluded_cookies.contains(name))
                .is_some_and(|name| names.is_empty() || names.iter().any(|it| it == name))
        };
        let cookie = pairs.filter(is_listed).collect::<Vec<_>>().join("; ");
        let cookie = Some(cookie).filter(|it| !it.is_empty());
        let header = |name: HeaderName| {
            let found = handshake
                .auth_headers
                .iter()
                .find(|it| it.0 == name.as_str());
            found.map(|(_, value)| value.clone())
        };
        (cookie.is_some() || authorization.is_some()).then_some(ForwardedCredentials {
            cookie,
            authorization,
            user_agent: header(USER_AGENT),
            host: header(HOST).filter(|_| self.settings.forward_host),
            ip: handshake.ip,
            uses_tls: handshake.secure,
        })
    }

    /// Returns the user and the login that the application confirms, in a request whose number is
    /// above `newer_than`.
    pub(super) async fn authenticate(
        self: &Arc<Self>,
        credentials: ForwardedCredentials,
        newer_than: u64,
    ) -> Result<(String, ExternalLogin), ForwardError> {
        let _permit = self.waiting_clients.try_acquire().map_err(busy_error)?;
        let authorization = credentials.authorization.clone();
        let credentials = Arc::new(credentials);
        // A request that was already in flight may be too old, but its successor cannot be.
        let confirmed = loop {
            let check = self.join_or_start_check(credentials.clone(), newer_than);
            let confirmed = check.await?;
            if confirmed.request_number > newer_than {
                break confirmed;
            }
        };
        let now_ms = now_ms();
        if confirmed.expires_at_ms.is_some_and(|at| at <= now_ms) {
            return Err(ForwardError::Rejected("the login has expired"));
        }
        // The application cannot revoke a session that is in a cookie, and its response has no age.
        if confirmed
            .device_key
            .as_ref()
            .is_some_and(|key| self.store.user_revoked_at_ms(key).is_some())
        {
            return Err(ForwardError::Rejected("the device was logged out"));
        }
        let interval_ms = self.settings.recheck.as_millis() as u64;
        // Spreads the checks of clients that have connected together.
        let jitter_ms = u64::from_ne_bytes(random::bytes()) % (interval_ms / 4 + 1);
        let stale_at_ms = now_ms + interval_ms + self.settings.grace.as_millis() as u64;
        let login = ExternalLogin {
            claims: confirmed.claims,
            device_key: confirmed.device_key,
            issued_at_ms: confirmed.requested_at_ms,
            expires_at_ms: Some(stale_at_ms.min(confirmed.expires_at_ms.unwrap_or(u64::MAX))),
            recheck: Some(Recheck {
                due_at_ms: now_ms + interval_ms - jitter_ms,
                retry_delay_ms: self
                    .settings
                    .recheck
                    .min(MAX_RECHECK_RETRY_DELAY)
                    .as_millis() as u64,
                authorization,
                request_number: confirmed.request_number,
            }),
        };
        Ok((confirmed.user, login))
    }

    /// Like [`Self::authenticate`], for a client that recovers rooms. Its claims decide which missed
    /// events it gets, so they must be newer than any removal that may concern its user.
    pub(super) async fn authenticate_recovery(
        self: &Arc<Self>,
        credentials: ForwardedCredentials,
    ) -> Result<(String, ExternalLogin), ForwardError> {
        let unnamed_removal = self.removals.last_removal(Removed::Anyone);
        let (user, login) = self
            .authenticate(credentials.clone(), unnamed_removal)
            .await?;
        let own_removal = self.removals.last_removal(Removed::User(&user));
        match &login.recheck {
            Some(it) if it.request_number < own_removal => {
                self.authenticate(credentials, own_removal).await
            }
            _ => Ok((user, login)),
        }
    }

    /// Like [`Self::authenticate`], for a client that is already connected.
    pub(super) async fn recheck(
        self: &Arc<Self>,
        credentials: ForwardedCredentials,
        newer_than: u64,
    ) -> Result<(String, ExternalLogin), ForwardError> {
        let _permit = self.waiting_rechecks.try_acquire().map_err(busy_error)?;
        let result = self
            .shutdown
            .run_until_cancelled(self.authenticate(credentials, newer_than))
            .await;
        result.unwrap_or_else(|| Err(ForwardError::Unavailable("the node is stopping".to_owned())))
    }

    /// Returns the numbers of requests by outcome.
    pub(super) fn outcome_counts(&self) -> impl Iterator<Item = (&'static str, u64)> {
        let counts = self.outcome_counts.iter().map(|count| count.load(Relaxed));
        ["accepted", "rejected", "failed"].into_iter().zip(counts)
    }

    async fn join_or_start_check(
        self: &Arc<Self>,
        credentials: Arc<ForwardedCredentials>,
        newer_than: u64,
    ) -> CheckResult {
        let role = {
            // Held while joining, so that a check cannot succeed between the two lookups.
            let mut checks = self.checks.0.lock();
            if let Some(login) = checks.get_mut(&credentials, Instant::now())
                && login.request_number > newer_than
                && self.is_reusable(login)
            {
                return Ok(login.clone());
            }
            checks.remove(&credentials);
            self.checks_in_flight.join(credentials.clone())
        };
        let this = self.clone();
        // The request goes on, and its result is recorded, if its first client disconnects.
        let check = role.spawn_if_leader(|leader| async move {
            let result = this.check(&credentials).await;
            this.checks.record_result(credentials, &result);
            leader.finish(result);
        });
        let result = check.wait().await;
        result.unwrap_or_else(|| {
            Err(ForwardError::Unavailable(
                "the check was aborted".to_owned(),
            ))
        })
    }

    fn is_reusable(&self, login: &Confirmation) -> bool {
        login.received_at.elapsed() < self.settings.cache
            && login.expires_at_ms.is_none_or(|at| at > now_ms())
            && self.store.user_revoked_at_ms(&login.user) < Some(login.requested_at_ms)
            && self.removals.last_removal(Removed::User(&login.user)) < login.request_number
    }

    async fn check(&self, credentials: &ForwardedCredentials) -> CheckResult {
        // Before the wait in the queue, so that a logout during it revokes the login.
        let (requested_at_ms, request_number) = (now_ms(), self.removals.next_number());
        let result = self.client.fetch(credentials).await.and_then(|response| {
            parse_response(&response, &self.settings, requested_at_ms, request_number)
                .inspect(|_| self.client.warn_if_cookie_is_set(&response))
        });
        let outcome = match result {
            Ok(_) => 0,
            Err(ForwardError::Rejected(_)) => 1,
            Err(_) => 2,
        };
        self.outcome_counts[outcome].fetch_add(1, Relaxed);
        result
    }
}

impl ForwardedCredentials {
    fn byte_len(&self) -> usize {
        self.cookie.as_deref().map_or(0, str::len)
            + self.authorization.as_deref().map_or(0, str::len)
            + self.user_agent.as_deref().map_or(0, str::len)
            + self.host.as_deref().map_or(0, str::len)
    }
}

impl RecentChecks {
    fn new(ttl: Duration) -> Self {
        Self(SharedExpiringMap::disposable(MapLimits {
            ttl,
            max_bytes: MAX_CACHE_BYTES,
            max_entries: None,
        }))
    }

    /// Stores a success. A rejection is not reused, because a login may keep the client's cookie.
    fn record_result(&self, credentials: Arc<ForwardedCredentials>, result: &CheckResult) {
        if let Ok(login) = result {
            let login_bytes = login.user.len() + login.claims.byte_len();
            let bytes = CHECK_OVERHEAD_BYTES + credentials.byte_len() + login_bytes;
            let mut checks = self.0.lock();
            checks.insert(credentials, login.clone(), bytes, login.received_at);
        }
    }
}

fn busy_error(_: impl std::error::Error) -> ForwardError {
    ForwardError::Unavailable("too many clients are waiting".to_owned())
}

fn parse_response(
    response: &Response<Bytes>,
    settings: &ForwardAuthSettings,
    requested_at_ms: u64,
    request_number: u64,
) -> CheckResult {
    let not_logged_in = ForwardError::Rejected("the application does not accept the login");
    let status = response.status();
    match status.as_u16() {
        200..=299 => {}
        401 | 403 => return Err(not_logged_in),
        300..=399 if settings.reject_on_redirect => return Err(not_logged_in),
        300..=399 => return Err(ForwardError::Redirected(status)),
        404 | 405 => {
            let cause = format!("it returned {status}; check the path in auth.forward.url");
            return Err(ForwardError::Unavailable(cause));
        }
        _ => return Err(ForwardError::Unavailable(format!("it returned {status}"))),
    }
    let not_json = || ForwardError::Unavailable("its response is not a JSON object".to_owned());
    let body = std::str::from_utf8(response.body())
        .map_err(|_| not_json())?
        .trim();
    // Frameworks describe a visitor who is not logged in like this, or by an object without a user.
    let is_nobody = matches!(body, "" | "null" | "false" | "\"\"" | "[]");
    let claims = ClaimSet::parse(if is_nobody { "{}" } else { body });
    let claims = claims.ok_or_else(not_json)?;
    let user = claims
        .text(&settings.user_claim)
        .filter(|user| is_valid_user_id(user));
    let user = user.ok_or(ForwardError::Rejected(
        "the application's response names no user",
    ))?;
    Ok(Confirmation {
        device_key: claims
            .text(&settings.device_claim)
            .map(|it| device_logout_key(&user, &it)),
        user,
        claims: Claims::from_json(Some(body.into())),
        requested_at_ms,
        request_number,
        received_at: Instant::now(),
        expires_at_ms: parse_expiry_ms(&claims, &settings.expires_claim),
    })
}

/// Reads seconds or milliseconds since 1970, or a date in RFC 3339.
fn parse_expiry_ms(claims: &ClaimSet<'_>, name: &str) -> Option<u64> {
    let parse_date = || {
        let date = OffsetDateTime::parse(&claims.text(name)?, &Rfc3339).ok()?;
        Some(u64::try_from(date.unix_timestamp_nanos() / 1_000_000).unwrap_or(0))
    };
    let expiry_ms = match claims.timestamp_ms(name)? {
        Some(ms) if ms > MAX_PLAUSIBLE_EXPIRY_MS => Some(ms / 1000),
        ms => ms.or_else(parse_date),
    };
    if expiry_ms.is_none() {
        log_rejection(Cause::InvalidLoginExpiry, || format!("the field {name:?}"));
    }
    expiry_ms
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns how many of 1,000 checks with this result stay cached.
    fn count_cached_checks(result: &CheckResult) -> usize {
        let checks = RecentChecks::new(Duration::MAX);
        for number in 0..1000 {
            let credentials = Arc::new(ForwardedCredentials {
                cookie: Some(format!("id={number}")),
                authorization: None,
                user_agent: None,
                host: None,
                ip: [127, 0, 0, 1].into(),
                uses_tls: false,
            });
            checks.record_result(credentials, result);
        }
        checks.0.lock().entry_count()
    }

    #[test]
    fn claims_count_against_the_cache_limit() {
        let count = count_cached_checks(&Ok(Confirmation {
            device_key: None,
            user: "ann".into(),
            claims: Claims::from_json(Some("x".repeat(MAX_RESPONSE_BYTES).into())),
            requested_at_ms: 0,
            request_number: 0,
            received_at: Instant::now(),
            expires_at_ms: None,
        }));
        assert!((1..MAX_CACHE_BYTES / MAX_RESPONSE_BYTES).contains(&count));
    }

    #[test]
    fn rejections_are_not_cached() {
        assert_eq!(count_cached_checks(&Err(ForwardError::Rejected(""))), 0);
    }
}
