//! Chooses the options for a new connection: those of the server that will get the client.

use std::{
    collections::VecDeque,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use parking_lot::Mutex;

use super::{
    LinkedServer, LinkedServers,
    options::{OptionCaps, OptionLimits, RequestedOptions},
    selector::ServerSelector,
};
use crate::{connection_options::ConnectionOptions, handler::Handshake};

/// Maximum number of applications whose options are remembered; the oldest is forgotten first.
const MAX_REMEMBERED_APPLICATIONS: usize = 64;

/// Time for which a lost server's options apply to clients that find no server.
const REMEMBERED_OPTIONS_TTL: Duration = Duration::from_secs(10 * 60);

/// The node-wide state for choosing options.
pub(super) struct ClientOptions {
    /// The node's own settings.
    defaults: Arc<ConnectionOptions>,
    limits: OptionLimits,
    /// Whether any server, present or past, has changed an option.
    has_overrides: AtomicBool,
    /// Stand-ins for the last lost server of each application, most recent first.
    remembered_servers: Mutex<VecDeque<Arc<LinkedServer>>>,
}

impl ClientOptions {
    pub(super) fn new(defaults: Arc<ConnectionOptions>, caps: OptionCaps) -> Self {
        Self {
            limits: OptionLimits::new(caps, &defaults),
            defaults,
            has_overrides: AtomicBool::new(false),
            remembered_servers: Mutex::default(),
        }
    }

    /// Keeps the options of a lost server for clients that connect while its application restarts.
    /// A stand-in holds them, so that the server's queue can be freed.
    pub(super) fn remember(&self, server: &LinkedServer) {
        let stand_in = LinkedServer::new(server.local_id, server.info.clone());
        *stand_in.client_options.write() = server.client_options();
        let _ = stand_in.link_lost_at.set(Instant::now());
        let mut servers = self.remembered_servers.lock();
        servers.retain(|other| other.info.application_name != server.info.application_name);
        servers.push_front(stand_in);
        servers.truncate(MAX_REMEMBERED_APPLICATIONS);
    }

    fn remembered_servers(&self) -> Vec<Arc<LinkedServer>> {
        let mut servers = self.remembered_servers.lock();
        let is_recent = |at: Instant| at.elapsed() < REMEMBERED_OPTIONS_TTL;
        servers.retain(|server| server.link_lost_at().is_some_and(is_recent));
        servers.iter().cloned().collect()
    }
}

impl LinkedServer {
    /// Returns the options for the server's clients, or `None` if they are the node's settings.
    fn client_options(&self) -> Option<Arc<ConnectionOptions>> {
        self.client_options.read().clone()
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
        *server.client_options.write() = options;
    }

    /// Returns the options for a client that is connecting.
    pub fn options_for_new_client(&self, handshake: &Handshake) -> Arc<ConnectionOptions> {
        self.select_options(ServerSelector::from_handshake(handshake))
    }

    fn select_options(&self, selector: ServerSelector<'_>) -> Arc<ConnectionOptions> {
        let state = &self.client_options;
        if !self.has_option_overrides() {
            return state.defaults.clone();
        }
        let remembered = || selector.choose_server(&state.remembered_servers()).cloned();
        // A server may forward the clients of its own port before it accepts clients.
        let named = || selector.named_server(&self.connected_servers()).cloned();
        let server = self
            .select_server(selector)
            .or_else(named)
            .or_else(remembered);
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
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::linked_servers::{ServerInfo, options::tests::test_registry};

    fn link_server(servers: &LinkedServers, max_payload: u64) -> Arc<LinkedServer> {
        let server = servers.register(ServerInfo::default());
        let requested = serde_json::from_value(json!({ "max_payload": max_payload })).unwrap();
        servers.configure(&server, &requested);
        servers.mark_accepting_clients(&server);
        server
    }

    fn max_payload_of_new_client(servers: &LinkedServers) -> usize {
        let options = servers.select_options(ServerSelector::default());
        options.transport.max_payload_bytes
    }

    #[test]
    fn last_options_apply_until_the_next_server_links() {
        let servers = test_registry();
        servers.mark_lost(&link_server(&servers, 3000));
        let leaving = link_server(&servers, 4000);
        servers.mark_leaving(&leaving);
        assert_eq!(max_payload_of_new_client(&servers), 4000);
        servers.mark_lost(&leaving);
        // A process that only emits has no say.
        servers.mark_lost(&servers.register(ServerInfo::default()));
        assert_eq!(max_payload_of_new_client(&servers), 4000);
        link_server(&servers, 1000);
        assert_eq!(max_payload_of_new_client(&servers), 1000);
    }
}
