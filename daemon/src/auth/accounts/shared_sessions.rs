//! Logouts of the sessions that an application stores in MongoDB.
//!
//! The node disconnects their sockets and ends their recovery. Only the application can destroy
//! them, so the result has a warning.

use tidings_dataplane::ingress::relay::EndedSessions;
use tidings_mongo::MongoSessionError;
use tokio::time::timeout;

use super::{AccountError, Accounts, RevokedSessions};

const USER_WARNING: &str = "any sessions of this user in MongoDB stay valid, and can connect \
                            again, until your application destroys them";
const SESSION_WARNING: &str = "this session is stored in MongoDB, and can connect again until your \
                               application destroys it";
const UNKNOWN_SESSION_WARNING: &str = "MongoDB cannot be read; if this session is stored there, it \
                                       stays valid until your application destroys it";

/// Result of logging out a session that may be in MongoDB.
pub(super) enum SharedLogout {
    /// The session is not there, or belongs to another user.
    Absent,
    Disconnected(RevokedSessions),
    /// MongoDB cannot be read, and this node has no copy. Health has the cause.
    Unknown,
}

impl SharedLogout {
    /// Returns the warning for a logout of this session.
    pub(super) fn warning(&self) -> Option<&'static str> {
        match self {
            Self::Absent => None,
            Self::Disconnected(_) => Some(SESSION_WARNING),
            Self::Unknown => Some(UNKNOWN_SESSION_WARNING),
        }
    }
}

impl Accounts {
    /// Disconnects a session if it is in MongoDB and, when `user` is given, belongs to that user.
    pub(super) async fn log_out_shared_session(
        &self,
        id: &str,
        user: Option<&str>,
        now_ms: u64,
    ) -> Result<SharedLogout, AccountError> {
        let Some(sessions) = &self.0.shared_sessions else {
            return Ok(SharedLogout::Absent);
        };
        let document = sessions.format().document_id_template.document_id_for(id);
        // The operation's own timeout excludes its wait in the queue.
        let found = timeout(sessions.mongo().timeout(), sessions.read_session(&document)).await;
        let owner = match found {
            Ok(Ok(None)) => return Ok(SharedLogout::Absent),
            Ok(Ok(Some(session))) => session.user,
            Ok(Err(MongoSessionError::Malformed(_))) => None,
            Ok(Err(MongoSessionError::Mongo(_))) | Err(_) => {
                match self.0.store.get_mongo_session(&document).await? {
                    Some(copy) => Some(copy.user),
                    None => return Ok(SharedLogout::Unknown),
                }
            }
        };
        if user.is_some() && user != owner.as_deref() {
            return Ok(SharedLogout::Absent);
        }
        let revoked = self.revoke_by_id(id, now_ms).await?;
        Ok(SharedLogout::Disconnected(revoked))
    }

    /// Broadcasts a user's logout, and warns unless MongoDB is known to have no sessions. They cannot
    /// be searched by user.
    pub(super) async fn broadcast_user_revocation(
        &self,
        ended: EndedSessions,
    ) -> Result<RevokedSessions, AccountError> {
        let warning = async {
            let sessions = self.0.shared_sessions.as_ref()?;
            let is_empty = timeout(sessions.mongo().timeout(), sessions.is_empty()).await;
            (!matches!(is_empty, Ok(Ok(true)))).then_some(USER_WARNING)
        };
        let (revoked, warning) = tokio::join!(self.broadcast_revocation(ended), warning);
        Ok(RevokedSessions {
            warning,
            ..revoked?
        })
    }
}
