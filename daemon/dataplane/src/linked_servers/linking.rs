//! Delays new clients whose server may be just linking.
//!
//! A server considers itself linked once it has sent `ready`, so its first clients may overtake
//! that message. They would find its path unknown, or get another server's options and handlers.

use std::time::Duration;

use tokio::sync::watch;

use super::{LinkedServers, selector::trim_trailing_slash};

/// Maximum time that a client waits for a server that is just linking.
const LINK_HANDSHAKE_WAIT: Duration = Duration::from_secs(1);

/// Marks a link's handshake as in progress until it is dropped.
pub(crate) struct LinkHandshakeGuard<'a>(&'a watch::Sender<usize>);

impl Drop for LinkHandshakeGuard<'_> {
    fn drop(&mut self) {
        self.0.send_modify(|count| *count -= 1);
    }
}

impl LinkedServers {
    /// Makes `wait_for_linking_server` wait until the guard is dropped.
    pub(crate) fn begin_link_handshake(&self) -> LinkHandshakeGuard<'_> {
        self.link_handshake_count.send_modify(|count| *count += 1);
        LinkHandshakeGuard(&self.link_handshake_count)
    }

    /// Returns whether any link's handshake is in progress.
    pub fn is_any_server_linking(&self) -> bool {
        *self.link_handshake_count.borrow() > 0
    }

    /// Waits until a client's own server accepts clients, or no server is linking, for at most a
    /// second. Its own server is the one with `server_id` or, without that, one with `path`.
    pub async fn wait_for_linking_server(&self, server_id: Option<&str>, path: &str) {
        let has_own_server = || {
            let servers = self.servers_accepting_clients();
            servers.iter().any(|server| match server_id {
                Some(id) => *server.info.id == *id,
                None => server.info.url_path.as_deref() == Some(trim_trailing_slash(path)),
            })
        };
        let mut count = self.link_handshake_count.subscribe();
        let linked = count.wait_for(|count| *count == 0 || has_own_server());
        let _ = tokio::time::timeout(LINK_HANDSHAKE_WAIT, linked).await;
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use tokio::time::Instant;

    use super::*;
    use crate::linked_servers::{ServerInfo, options::tests::test_registry};

    fn link_server(servers: &LinkedServers, id: &str, path: Option<&str>) {
        let _handshake = servers.begin_link_handshake();
        servers.mark_accepting_clients(&servers.register(ServerInfo {
            id: id.into(),
            url_path: path.map(Into::into),
            ..ServerInfo::default()
        }));
    }

    #[tokio::test(start_paused = true)]
    async fn client_waits_for_its_own_server_only() {
        for (server_id, path) in [(None, "/game/"), (Some("game"), "/chat/")] {
            let servers = test_registry();
            let _stalled = servers.begin_link_handshake();
            let mut client = Box::pin(servers.wait_for_linking_server(server_id, path));
            link_server(&servers, "chat", Some("/chat"));
            link_server(&servers, "any", None);
            assert_eq!((&mut client).now_or_never(), None);
            link_server(&servers, "game", Some("/game"));
            assert_eq!(client.now_or_never(), Some(()));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn wait_ends_when_the_handshake_fails() {
        let servers = test_registry();
        let handshake = servers.begin_link_handshake();
        let mut client = Box::pin(servers.wait_for_linking_server(None, "/game/"));
        assert_eq!((&mut client).now_or_never(), None);
        drop(handshake);
        assert_eq!(client.now_or_never(), Some(()));
    }

    #[tokio::test(start_paused = true)]
    async fn stalled_handshake_delays_a_client_by_a_second() {
        let servers = test_registry();
        let _stalled = servers.begin_link_handshake();
        let started_at = Instant::now();
        servers.wait_for_linking_server(None, "/game/").await;
        assert_eq!(started_at.elapsed(), Duration::from_secs(1));
    }
}
