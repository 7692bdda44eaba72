//! Chooses the options for a new connection: those of the server that will get the client.

use std::{
    collections::VecDeque,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use tokio::sync::watch;

use super::{
    LinkedServer, LinkedServers,
    options::{OptionCaps, OptionLimits, RequestedOptions},
    selector::ServerSelector,
};
use crate::{
    connection_options::ConnectionOptions,
    handler::Handshake,
    locks::{lock, read, write},
};

/// Maximum number of applications whose options are remembered; the oldest is forgotten first.
const MAX_REMEMBERED_APPLICATIONS: usize = 64;

/// Time for which a lost server's options apply to clients that find no server.
const REMEMBERED_OPTIONS_TTL: Duration = Duration::from_secs(10 * 60);

/// Maximum time that a client waits for a server that is just linking.
const LINK_HANDSHAKE_WAIT: Duration = Duration::from_secs(1);

/// The node-wide state for choosing options.
pub(super) struct ClientOptions {
    /// The node's own settings.
    defaults: Arc<ConnectionOptions>,
    limits: OptionLimits,
    /// Whether any server, present or past, has changed an option.
    has_overrides: AtomicBool,
    /// Stand-ins for the last lost server of each application, most recent first.
    remembered_servers: Mutex<VecDeque<Arc<LinkedServer>>>,
    /// Number of links between `hello` and `ready`.
    link_handshake_count: watch::Sender<usize>,
}

/// Marks a link's handshake as in progress until it is dropped.
pub(crate) struct LinkHandshakeGuard<'a>(&'a watch::Sender<usize>);

impl Drop for LinkHandshakeGuard<'_> {
    fn drop(&mut self) {
        self.0.send_modify(|count| *count -= 1);
    }
}

impl ClientOptions {
    pub(super) fn new(defaults: Arc<ConnectionOptions>, caps: OptionCaps) -> Self {
        Self {
            limits: OptionLimits::new(caps, &defaults),
            defaults,
            has_overrides: AtomicBool::new(false),
            remembered_servers: Mutex::default(),
            link_handshake_count: watch::Sender::new(0),
        }
    }

    /// Keeps the options of a lost server for clients that connect while its application restarts.
    /// A stand-in holds them, so that the server's queue can be freed.
    pub(super) fn remember(&self, server: &LinkedServer) {
        let stand_in = LinkedServer::new(server.local_id, server.info.clone());
        *write(&stand_in.client_options) = server.client_options();
        let _ = stand_in.link_lost_at.set(Instant::now());
        let mut servers = lock(&self.remembered_servers);
        servers.retain(|other| other.info.application_name != server.info.application_name);
        servers.push_front(stand_in);
        servers.truncate(MAX_REMEMBERED_APPLICATIONS);
    }

    fn remembered_servers(&self) -> Vec<Arc<LinkedServer>> {
        let mut servers = lock(&self.remembered_servers);
        let is_recent = |at: Instant| at.elapsed() < REMEMBERED_OPTIONS_TTL;
        servers.retain(|server| server.link_lost_at().is_some_and(is_recent));
        servers.iter().cloned().collect()
    }
}

impl LinkedServer {
    /// Returns the options for the server's clients, or `None` if they are the node's settings.
    fn client_options(&self) -> Option<Arc<ConnectionOptions>> {
        read(&self.client_options).clone()
    }
}

impl LinkedServers {
    /// Returns the options of connections that no server has changed.
    pub fn default_options(&self) -> &Arc<ConnectionOptions> {
        &self.client_options.defaults
    }

    /// Returns the range of options that this node grants.
    pub fn option_limits(&self) -> &OptionLimits {
        &self.client_options.limits
    }

    /// Returns whether any connection may have other options than `default_options`.
    pub fn has_option_overrides(&self) -> bool {
        self.client_options.has_overrides.load(Relaxed)
    }

    /// Sets the options for the clients of `server` that connect from now on.
    pub(crate) fn configure(&self, server: &LinkedServer, requested: &RequestedOptions) {
        let options = requested.resolve(self.default_options(), self.option_limits());
        let options = (options != **self.default_options()).then(|| Arc::new(options));
        self.client_options
            .has_overrides
            .fetch_or(options.is_some(), Relaxed);
        *write(&server.client_options) = options;
    }

    /// Makes clients without a server wait until the guard is dropped. A server forwards clients as
    /// soon as it has sent `ready`, and their requests may overtake that message.
    pub(crate) fn begin_link_handshake(&self) -> LinkHandshakeGuard<'_> {
        let count = &self.client_options.link_handshake_count;
        count.send_modify(|count| *count += 1);
        LinkHandshakeGuard(count)
    }

    /// Returns the options for a client that is connecting.
    pub async fn options_for_new_client(&self, handshake: &Handshake) -> Arc<ConnectionOptions> {
        self.select_options(ServerSelector::from_handshake(handshake))
            .await
    }

    async fn select_options(&self, selector: ServerSelector<'_>) -> Arc<ConnectionOptions> {
        let state = &self.client_options;
        let is_linking = *state.link_handshake_count.borrow() > 0;
        if is_linking && self.select_server(selector).is_none() {
            // Boxed because this future is large and rarely needed.
            Box::pin(self.wait_for_link_handshakes()).await;
        }
        if !self.has_option_overrides() {
            return state.defaults.clone();
        }
        let remembered = || selector.choose_server(&state.remembered_servers()).cloned();
        let server = self.select_server(selector).or_else(remembered);
        let options = server.and_then(|server| server.client_options());
        options.unwrap_or_else(|| state.defaults.clone())
    }

    /// Returns the largest value of `time` among the options that a new client may get, for a
    /// transport that must set its timeouts before it knows the client's server.
    pub fn longest_timeout(&self, time: impl Fn(&ConnectionOptions) -> Duration) -> Duration {
        let mut servers = self.connected_servers();
        servers.extend(self.client_options.remembered_servers());
        let options = servers.iter().filter_map(|server| server.client_options());
        options.fold(time(self.default_options()), |longest, options| {
            longest.max(time(&options))
        })
    }

    /// Waits up to a second for the servers that are just linking to be registered.
    pub async fn wait_for_link_handshakes(&self) {
        let mut count = self.client_options.link_handshake_count.subscribe();
        let finished = async { drop(count.wait_for(|count| *count == 0).await) };
        let _ = tokio::time::timeout(LINK_HANDSHAKE_WAIT, finished).await;
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use serde_json::json;

    use super::*;
    use crate::linked_servers::{
        LinkSettings, ServerInfo,
        options::tests::{TEST_CAPS, test_defaults},
    };

    fn test_registry() -> LinkedServers {
        let settings = LinkSettings {
            wait_for_server_timeout: Duration::from_secs(10),
            max_queue_bytes: 1000,
            max_events_per_second: 0,
            option_caps: TEST_CAPS,
        };
        LinkedServers::new(settings, Arc::new(test_defaults()))
    }

    fn link_server(servers: &LinkedServers, max_payload: u64) -> Arc<LinkedServer> {
        let server = servers.register(ServerInfo::default());
        let requested = serde_json::from_value(json!({ "max_payload": max_payload })).unwrap();
        servers.configure(&server, &requested);
        servers.mark_accepting_clients(&server);
        server
    }

    async fn max_payload_of_new_client(servers: &LinkedServers) -> usize {
        let options = servers.select_options(ServerSelector::default());
        options.await.transport.max_payload_bytes
    }

    #[tokio::test]
    async fn client_waits_for_a_server_that_is_linking() {
        let servers = test_registry();
        let guard = servers.begin_link_handshake();
        let mut client = Box::pin(max_payload_of_new_client(&servers));
        assert_eq!((&mut client).now_or_never(), None);
        link_server(&servers, 3000);
        drop(guard);
        assert_eq!(client.await, 3000);
    }

    #[tokio::test]
    async fn last_options_apply_until_the_next_server_links() {
        let servers = test_registry();
        servers.mark_lost(&link_server(&servers, 3000));
        servers.mark_lost(&link_server(&servers, 4000));
        // A process that only emits has no say.
        servers.mark_lost(&servers.register(ServerInfo::default()));
        assert_eq!(max_payload_of_new_client(&servers).await, 4000);
        link_server(&servers, 1000);
        assert_eq!(max_payload_of_new_client(&servers).await, 1000);
    }
}
