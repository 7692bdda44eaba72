//! PURE: which of the linked servers a client is for.

use std::sync::Arc;

use super::{LinkedServer, ServerInfo};
use crate::handler::Handshake;

/// The header by which the port of an application names its server.
const SERVER_HEADER: &str = "tidings-server";

/// The header that names the application of that server.
const APPLICATION_HEADER: &str = "tidings-application";

/// The header by which that server knows the client again.
const REQUEST_HEADER: &str = "tidings-request";

impl LinkedServer {
    /// Headers of a request that lead its client to this backend, which knows it by a token.
    pub fn routing_headers(&self, token: String) -> Vec<(String, String)> {
        let ServerInfo {
            id, application, ..
        } = &self.info;
        let routing_headers = [
            (SERVER_HEADER, &**id),
            (APPLICATION_HEADER, application),
            (REQUEST_HEADER, &token),
        ];
        let routing_headers =
            routing_headers.map(|(name, value)| (name.to_owned(), value.to_owned()));
        routing_headers.into()
    }
}

/// Whether a request was judged at a server's own port. That looks at the token later.
pub(super) fn has_request_token(handshake: &Handshake) -> bool {
    header(handshake, REQUEST_HEADER).is_some()
}

fn header<'a>(handshake: &'a Handshake, name: &str) -> Option<&'a str> {
    let mut headers = handshake.headers.iter().flatten();
    let found = headers.find(|(key, _)| key.eq_ignore_ascii_case(name));
    found.map(|(_, value)| &**value)
}

/// What is known of the server that a client wants.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ServerSelector<'a> {
    /// It came to the port of this one.
    server: Option<&'a str>,
    /// It is for any server of this application.
    application: Option<&'a str>,
    /// The path of its request.
    path: Option<&'a str>,
}

impl<'a> ServerSelector<'a> {
    /// What a handshake tells.
    pub(crate) fn from_handshake(handshake: &'a Handshake) -> Self {
        let url = handshake.url.as_deref();
        let server = header(handshake, SERVER_HEADER);
        Self {
            server,
            application: server.map(|_| header(handshake, APPLICATION_HEADER).unwrap_or_default()),
            path: url.and_then(|url| url.split('?').next()),
        }
    }

    /// The same for a client that this server had: only its own application knows it.
    pub(crate) fn for_failover_from(self, previous: &'a LinkedServer) -> Self {
        let known = previous.number != 0;
        let application = known.then_some(&*previous.info.application);
        Self {
            application: application.or(self.application),
            ..self
        }
    }

    /// The best of these, and of several the one with the fewest clients.
    pub(super) fn choose<'b>(
        &self,
        servers: &'b [Arc<LinkedServer>],
    ) -> Option<&'b Arc<LinkedServer>> {
        let fewest = |is_candidate: &dyn Fn(&LinkedServer) -> bool| {
            let candidates = servers.iter().filter(|it| is_candidate(it));
            candidates.min_by_key(|it| it.clients())
        };
        let named = self.server.and_then(|id| fewest(&|it| *it.info.id == *id));
        if named.is_some() {
            return named;
        }
        if let Some(application) = self.application {
            return fewest(&|it| *it.info.application == *application);
        }
        let path = self.path.map(trim_trailing_slash);
        let serves_path =
            |it: &LinkedServer| it.info.path.as_deref().is_none_or(|own| path == Some(own));
        fewest(&serves_path)
            .or_else(|| fewest(&|it| it.info.application.is_empty()))
            .or_else(|| fewest(&|_| true))
    }
}

/// A path without its last slash, which clients may leave out.
pub(super) fn trim_trailing_slash(path: &str) -> &str {
    path.strip_suffix('/').unwrap_or(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn server(id: &str, application: &str, path: &str) -> Arc<LinkedServer> {
        let about = ServerInfo {
            id: id.into(),
            application: application.into(),
            path: (!path.is_empty()).then(|| path.into()),
            ..ServerInfo::default()
        };
        LinkedServer::new(1, about)
    }

    fn chosen<'a>(
        servers: &'a [Arc<LinkedServer>],
        selector: ServerSelector<'_>,
    ) -> Option<&'a str> {
        selector.choose(servers).map(|it| &*it.info.id)
    }

    #[test]
    fn prefers_named_server_then_same_application() {
        let servers = [
            server("game", "", "/game/io"),
            server("support", "support/io", "/support/io"),
            server("support 2", "support/io", "/support/io"),
        ];
        servers[1].add_client();
        let by = |server, application| ServerSelector {
            server: Some(server),
            application: Some(application),
            path: Some("/socket.io/"),
        };
        let cases = [
            (by("support", "support/io"), Some("support")),
            (by("gone", "support/io"), Some("support 2")),
            (by("gone", "chat"), None),
        ];
        for (selector, expected) in cases {
            assert_eq!(chosen(&servers, selector), expected, "{selector:?}");
        }
        let successor = by("game", "").for_failover_from(&servers[1]);
        assert_eq!(chosen(&servers[1..], successor), Some("support 2"));
    }

    #[test]
    fn direct_client_is_routed_by_path() {
        let servers = [
            server("game", "", "/game/io"),
            server("support", "support/io", "/support/io"),
        ];
        let at = |path| ServerSelector {
            path: Some(path),
            ..ServerSelector::default()
        };
        assert_eq!(chosen(&servers, at("/support/io/")), Some("support"));
        assert_eq!(chosen(&servers, at("/socket.io/")), Some("game"));
        let older = [server("game", "", "/game/io"), server("older", "", "")];
        assert_eq!(chosen(&older, at("/socket.io/")), Some("older"));
    }
}
