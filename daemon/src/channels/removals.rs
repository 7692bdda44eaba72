//! Outdates the claims of removed users, if they come from the application, and asks for new ones.

use serde_json::value::RawValue;
use tidings_dataplane::{handler::SocketContext, login::Login};

use super::{ChannelHandler, access::socket_user_id};
use crate::auth::forward_auth::{Removed, RemovedUsers};

impl ChannelHandler {
    /// Notes a removal that reaches every node by itself.
    pub(super) fn record_removal(&self, subject: Removed<'_>) {
        let Some(clock) = self.logins.removal_clock() else {
            return;
        };
        clock.record(subject);
        if let (Removed::User(user), Some(removed)) = (subject, self.removed_users()) {
            removed.for_shards.push(user);
        }
    }

    /// Notes the removal of one of this node's sockets, whose user the peers may not know.
    pub(super) fn record_local_removal(&self, user: &str) {
        self.record_removal(Removed::User(user));
        if let Some(removed) = self.removed_users() {
            removed.for_peers.push(user);
        }
    }

    /// Notes the removed users that a peer has reported.
    pub(super) fn record_peer_removals(&self, args: &[Box<RawValue>]) {
        let users = args
            .first()
            .and_then(|it| serde_json::from_str::<Vec<String>>(it.get()).ok());
        for user in users.unwrap_or_default() {
            self.record_removal(Removed::User(&user));
        }
    }

    /// Asks for a socket's claims, and accepts none that precede its user's last removal.
    pub(super) fn renew_claims(&self, context: &mut SocketContext<'_>) {
        let last_removal = self.last_removal_of_user(context);
        self.recheck_login(context, last_removal, |this, login| {
            login.map_or(Vec::new(), |it| this.renewal_effects(it, None))
        });
    }

    /// Asks again for a socket that has recovered rooms, if a removal has overtaken its login.
    pub(super) fn renew_outdated_claims(&self, context: &mut SocketContext<'_>) {
        let recheck = context.socket.login.and_then(Login::recheck);
        if recheck.is_some_and(|it| it.request_number < self.last_removal_of_user(context)) {
            self.renew_claims(context);
        }
    }

    fn last_removal_of_user(&self, context: &SocketContext<'_>) -> u64 {
        let clock = self.logins.removal_clock();
        clock.map_or(0, |it| {
            it.last_removal(Removed::User(&socket_user_id(context)))
        })
    }

    /// Returns the queues of removed users, unless no room depends on the application's claims.
    fn removed_users(&self) -> Option<&RemovedUsers> {
        let removed = self.logins.removed_users()?;
        let channels = self.channels.load();
        let uses_claims = channels.values().any(|channel| {
            !channel.require.is_empty() || channel.params.values().any(|it| it.claim.is_some())
        });
        uses_claims.then_some(removed)
    }
}
