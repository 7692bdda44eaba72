//! Creating, listing and revoking sessions.

use std::{sync::Arc, time::Duration};

use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use tidings_common::{claims::ClaimSet, random};
use tidings_dataplane::ingress::relay::{EndedSessions, SessionLookupError};
use tidings_storage::{Revocation, Session, StoreError};
use tidings_util::timestamp::format_rfc3339;

use super::{
    AccountError, Accounts, RevokedSessions, invalid_argument_error, is_valid_session_id,
    shared_sessions::SharedLogout, validate_user_id,
};

const MIN_SESSION_TTL: Duration = Duration::from_secs(1);
/// Longest allowed session lifetime: ten years.
pub(super) const MAX_SESSION_TTL: Duration = Duration::from_secs(3_650 * 24 * 60 * 60);
/// Maximum size of a session's claims, which every node stores.
const MAX_CLAIMS_BYTES: usize = 16 << 10;
/// Number of sessions read per store call while filling a page. Expired ones are skipped.
const SESSION_SCAN_BATCH_SIZE: usize = 256;

/// A session as returned by the HTTP API and the CLI.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct SessionView {
    /// Id that the client connects with. As sensitive as a password.
    #[serde(rename = "sessionID")]
    pub session_id: String,
    /// Owner of the session.
    #[serde(rename = "userId")]
    pub user_id: String,
    /// Expiry in RFC 3339 format.
    pub expires: String,
    /// The session's claims, if it has any.
    #[serde(skip_serializing_if = "Option::is_none", skip_deserializing)]
    pub claims: Option<Box<RawValue>>,
}

impl From<&Session> for SessionView {
    fn from(session: &Session) -> Self {
        Self {
            session_id: session.id.clone(),
            user_id: session.user.clone(),
            expires: format_rfc3339(session.expires_ms),
            claims: session
                .claims
                .as_deref()
                .and_then(|it| serde_json::from_str(it).ok()),
        }
    }
}

impl Accounts {
    /// Creates a session without claims; see [`Self::create_session_with_claims`].
    pub async fn create_session(
        &self,
        user: &str,
        ttl: Option<Duration>,
        id: Option<String>,
        now_ms: u64,
    ) -> Result<Session, AccountError> {
        let created = self.create_session_with_claims(user, ttl, id, None, now_ms);
        Ok(created.await?.0)
    }

    /// Creates a session for `user`, who does not need an account here. `claims` is a JSON object.
    ///
    /// A caller-supplied `id` replaces the same user's session with that id, which changes its
    /// expiry and claims. Another user's session is never replaced. Returns the session, and the
    /// unreachable nodes. All others have it by then.
    pub async fn create_session_with_claims(
        &self,
        user: &str,
        ttl: Option<Duration>,
        id: Option<String>,
        claims: Option<&str>,
        now_ms: u64,
    ) -> Result<(Session, Vec<Arc<str>>), AccountError> {
        self.validate_new_user_id(user)?;
        if claims.is_some_and(|it| it.len() > MAX_CLAIMS_BYTES || ClaimSet::parse(it).is_none()) {
            let allowed = "an object of at most 16 KiB, with each name only once";
            return invalid_argument_error("claims", allowed);
        }
        let ttl = ttl.unwrap_or(self.0.session_ttl);
        let has_custom_id = id.is_some();
        let session = Session {
            claims: claims.map(Into::into),
            ..self.build_session(user, ttl, id, now_ms)?
        };
        // The id may exist on another node. If the lookup fails, trust the caller.
        let (existing, mut unreachable) = match &self.0.cluster {
            Some(cluster) if has_custom_id => {
                cluster
                    .session_lookup
                    .look_up_on_reachable_nodes(&session.id)
                    .await
            }
            _ => (None, Vec::new()),
        };
        let (session, unconfirmed) = match existing {
            Some(existing) if existing.claims != session.claims => {
                // Its sockets may lose rooms.
                let this = self.clone();
                self.end_logins(async move { this.put_session(session, true, now_ms).await })
                    .await?
            }
            _ => self.put_session(session, has_custom_id, now_ms).await?,
        };
        unreachable.extend(unconfirmed);
        unreachable.sort();
        unreachable.dedup();
        Ok((session, unreachable))
    }

    async fn put_session(
        &self,
        session: Session,
        has_custom_id: bool,
        now_ms: u64,
    ) -> Result<(Session, Vec<Arc<str>>), AccountError> {
        let (may_withdraw_access, (session, replication)) = {
            let _changes = self.0.write_lock.lock().await;
            let replaced = match has_custom_id {
                true => self.0.store.get_session(&session.id).await?,
                false => None,
            };
            let is_taken = |it: &Session| it.user != session.user && it.expires_ms > now_ms;
            if replaced.as_ref().is_some_and(is_taken) {
                return Err(AccountError::AlreadyExists("session"));
            }
            let is_restricted =
                |it: &Session| it.claims != session.claims || it.expires_ms > session.expires_ms;
            (
                replaced.as_ref().is_some_and(is_restricted),
                self.store_session(session, replaced).await?,
            )
        };
        if may_withdraw_access {
            self.0.store.sync_before_reply().await?;
        }
        // The task continues if this future is dropped. It fails only if the runtime shuts down.
        Ok((session, replication.await.or(Err(AccountError::Busy))?))
    }

    /// Returns the session with this id, unless it has expired or been revoked.
    pub async fn require_valid_session(
        &self,
        id: &str,
        now_ms: u64,
    ) -> Result<Session, AccountError> {
        let missing = AccountError::NotFound("session");
        if !is_valid_session_id(id) {
            return Err(missing);
        }
        let session = self.find_session(id).await?;
        session
            .filter(|session| session.expires_ms > now_ms)
            .ok_or(missing)
    }

    /// Returns the nodes that do not confirm that a session is valid.
    pub async fn find_nodes_without_session(&self, id: &str) -> Vec<Arc<str>> {
        match &self.0.cluster {
            Some(cluster) => cluster.session_lookup.find_nodes_without_session(id).await,
            None => Vec::new(),
        }
    }

    /// Returns a user's unexpired sessions, ordered by id.
    pub async fn list_user_sessions(
        &self,
        user: &str,
        now_ms: u64,
    ) -> Result<Vec<Session>, AccountError> {
        validate_user_id(user)?;
        let mut sessions = self.0.store.list_user_sessions(user).await?;
        sessions.retain(|session| session.expires_ms > now_ms);
        Ok(sessions)
    }

    /// Returns up to `limit` unexpired sessions with ids after `after`, ordered by id.
    ///
    /// A page shorter than `limit` is the last one.
    pub async fn list_sessions_page(
        &self,
        mut after: Option<String>,
        limit: usize,
        now_ms: u64,
    ) -> Result<Vec<Session>, AccountError> {
        let mut found = Vec::new();
        while found.len() < limit {
            let page = self
                .0
                .store
                .list_sessions(after, SESSION_SCAN_BATCH_SIZE)
                .await?;
            let Some(last) = page.last() else { break };
            after = Some(last.id.clone());
            found.extend(
                page.into_iter()
                    .filter(|session| session.expires_ms > now_ms),
            );
        }
        found.truncate(limit);
        Ok(found)
    }

    /// Revokes a session, regardless of which node created it. One in MongoDB only loses its sockets.
    pub async fn revoke_session(
        &self,
        id: &str,
        now_ms: u64,
    ) -> Result<RevokedSessions, AccountError> {
        if !is_valid_session_id(id) {
            return Err(AccountError::NotFound("session"));
        }
        // Neither waits for the other, since a peer or MongoDB may be hanging.
        let (own, shared) = tokio::join!(
            self.revoke_own_session(id, now_ms),
            self.log_out_shared_session(id, None, now_ms)
        );
        let shared = shared?;
        let warning = shared.warning();
        let revoked = match (own, shared) {
            (Ok(revoked), SharedLogout::Unknown) => return Ok(revoked),
            (Err(AccountError::NotFound(_)), SharedLogout::Unknown) => {
                self.revoke_by_id(id, now_ms).await?
            }
            (
                Err(AccountError::NotFound(_) | AccountError::PeerSessionLookupFailed(_)),
                SharedLogout::Disconnected(revoked),
            ) => revoked,
            (Err(AccountError::NotFound(_)), SharedLogout::Absent) => {
                self.repeat_revocation(id, now_ms).await?
            }
            (own, _) => own?,
        };
        Ok(RevokedSessions { warning, ..revoked })
    }

    /// Repeats the logout of a session that has ended here, which may never have been confirmed.
    /// The session counts as not found only once it is.
    async fn repeat_revocation(
        &self,
        id: &str,
        now_ms: u64,
    ) -> Result<RevokedSessions, AccountError> {
        if self.0.cluster.is_some()
            && self.0.is_clustered
            && self.0.store.is_session_revoked(id).await?
        {
            let revoked = self.revoke_by_id(id, now_ms).await?;
            if !revoked.unreachable_nodes.is_empty() {
                return Ok(revoked);
            }
        }
        Err(AccountError::NotFound("session"))
    }

    /// Disconnects a session's sockets on all nodes, and keeps offline ones from recovering. The
    /// session need not be in the store.
    pub(super) async fn revoke_by_id(
        &self,
        id: &str,
        now_ms: u64,
    ) -> Result<RevokedSessions, AccountError> {
        let revocation = Revocation {
            session_id: Some(id.to_owned()),
            // The id alone selects the sockets.
            user: String::new(),
            revoked_ms: now_ms,
            expires_ms: now_ms,
        };
        let this = self.clone();
        self.end_logins(async move {
            let ended = {
                let _changes = this.0.write_lock.lock().await;
                this.apply_revocation(revocation).await?
            };
            this.broadcast_revocation(ended).await
        })
        .await
    }

    async fn revoke_own_session(
        &self,
        id: &str,
        now_ms: u64,
    ) -> Result<RevokedSessions, AccountError> {
        let missing = || AccountError::NotFound("session");
        let (this, id) = (self.clone(), id.to_owned());
        self.end_logins(async move {
            this.find_session(&id).await?;
            let ended = {
                let _changes = this.0.write_lock.lock().await;
                let session = this.0.store.get_session(&id).await?.ok_or_else(missing)?;
                this.apply_revocation(Revocation {
                    session_id: Some(session.id),
                    user: session.user,
                    revoked_ms: now_ms.max(session.created_ms),
                    expires_ms: session.expires_ms,
                })
                .await?
            };
            this.broadcast_revocation(ended).await
        })
        .await
    }

    /// Revokes a session if it exists and, when `user` is given, belongs to that user. Returns a
    /// warning if it may still be valid in MongoDB.
    pub async fn log_out(
        &self,
        id: &str,
        user: Option<&str>,
        now_ms: u64,
    ) -> Result<Option<&'static str>, AccountError> {
        if !is_valid_session_id(id) {
            return Ok(None);
        }
        let (own, shared) = tokio::join!(
            self.log_out_own_session(id, user, now_ms),
            self.log_out_shared_session(id, user, now_ms)
        );
        let shared = shared?;
        match (own, &shared) {
            (Ok(true), SharedLogout::Unknown) => return Ok(None),
            // Only a signed cookie comes without a user. Any other id may be made up, and must not
            // leave records in the store.
            (Ok(false), SharedLogout::Unknown) if user.is_none() => {
                self.revoke_by_id(id, now_ms).await?;
            }
            (Ok(_), _)
            | (Err(AccountError::PeerSessionLookupFailed(_)), SharedLogout::Disconnected(_)) => {}
            (Err(error), _) => return Err(error),
        }
        Ok(shared.warning())
    }

    /// Returns whether it revoked a session.
    async fn log_out_own_session(
        &self,
        id: &str,
        user: Option<&str>,
        now_ms: u64,
    ) -> Result<bool, AccountError> {
        let ended = match self.require_valid_session(id, now_ms).await {
            Ok(found) if user.is_some_and(|user| user != found.user) => return Ok(false),
            Ok(_) => self.revoke_own_session(id, now_ms).await.map(|_| true),
            Err(error) => Err(error),
        };
        match ended {
            // A concurrent revocation may still be in flight; return only once the deletion is
            // durable.
            Err(AccountError::NotFound(_)) => Ok(self.0.store.delete_session(id).await?.is_some()),
            ended => ended,
        }
    }

    /// Revokes all sessions of a user.
    pub async fn revoke_user_sessions(
        &self,
        user: &str,
        now_ms: u64,
    ) -> Result<RevokedSessions, AccountError> {
        validate_user_id(user)?;
        let (this, user) = (self.clone(), user.to_owned());
        self.end_logins(async move {
            let ended = {
                let _changes = this.0.write_lock.lock().await;
                this.revoke_user_sessions_in_store(&user, now_ms).await?
            };
            this.broadcast_user_revocation(ended).await
        })
        .await
    }

    pub(super) async fn revoke_user_sessions_in_store(
        &self,
        user: &str,
        now_ms: u64,
    ) -> Result<EndedSessions, StoreError> {
        let sessions = self.0.store.list_user_sessions(user).await?;
        let last_ms = sessions.iter().map(|session| session.created_ms).max();
        self.apply_revocation(Revocation {
            session_id: None,
            user: user.to_owned(),
            revoked_ms: now_ms.max(last_ms.unwrap_or_default()),
            expires_ms: now_ms,
        })
        .await
    }

    /// Looks up a session locally and then on other nodes, storing a copy if it is found there.
    async fn find_session(&self, id: &str) -> Result<Option<Session>, AccountError> {
        match &self.0.cluster {
            Some(cluster) => {
                cluster
                    .session_lookup
                    .look_up(id)
                    .await
                    .map_err(|error| match error {
                        SessionLookupError::Store(error) => AccountError::Store(error),
                        error => AccountError::PeerSessionLookupFailed(error),
                    })
            }
            None => Ok(self.0.store.get_session(id).await?),
        }
    }

    pub(super) fn build_session(
        &self,
        user: &str,
        ttl: Duration,
        id: Option<String>,
        now_ms: u64,
    ) -> Result<Session, AccountError> {
        if !(MIN_SESSION_TTL..=MAX_SESSION_TTL).contains(&ttl) {
            let allowed = "between 1 second and 10 years (315360000 seconds)";
            return invalid_argument_error("the ttl of a session", allowed);
        }
        if id.as_deref().is_some_and(|id| !is_valid_session_id(id)) {
            return invalid_argument_error("sessionID", "1 to 256 printable ASCII characters");
        }
        Ok(Session {
            id: id.unwrap_or_else(random::session_id),
            user: user.to_owned(),
            created_ms: now_ms,
            expires_ms: now_ms.saturating_add(ttl.as_millis() as u64),
            claims: None,
        })
    }
}
