//! PURE: chooses the linked server for a client.

use std::sync::Arc;

use percent_encoding::percent_decode_str;

use super::{LinkedServer, ServerInfo};
use crate::handler::Handshake;

/// Header with the id of the server whose own port received the request.
pub const SERVER_ID_HEADER: &str = "tidings-server";

/// Header with the application name of the linked server whose own port received the request.
const APPLICATION_NAME_HEADER: &str = "tidings-application";

/// Header with the token by which a linked server recognizes a client that it has already approved.
const APPROVAL_TOKEN_HEADER: &str = "tidings-request";

impl LinkedServer {
    /// Returns the request headers that route a client to this server and identify it by `token`.
    pub fn routing_headers(&self, token: String) -> Vec<(String, String)> {
        let ServerInfo {
            id,
            application_name,
            ..
        } = &self.info;
        let routing_headers = [
            (SERVER_ID_HEADER, &**id),
            (APPLICATION_NAME_HEADER, application_name),
            (APPROVAL_TOKEN_HEADER, &token),
        ];
        let routing_headers =
            routing_headers.map(|(name, value)| (name.to_owned(), value.to_owned()));
        routing_headers.into()
    }
}

/// Returns whether the request was already vetted on a server's own port. That server checks the
/// token later.
pub(super) fn has_approval_token(handshake: &Handshake) -> bool {
    header_value(handshake, APPROVAL_TOKEN_HEADER).is_some()
}

fn header_value<'a>(handshake: &'a Handshake, name: &str) -> Option<&'a str> {
    let mut headers = handshake.headers.iter().flatten();
    let found = headers.find(|(key, _)| key.eq_ignore_ascii_case(name));
    found.map(|(_, value)| &**value)
}

/// Routing hints that determine a client's server.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ServerSelector<'a> {
    /// Id of the server whose port the client connected to.
    server_id: Option<&'a str>,
    /// Application that the server must belong to.
    application_name: Option<&'a str>,
    /// Whether `application_name` is from a header, in which it may be percent-encoded.
    is_name_from_header: bool,
    /// URL path of the client's request.
    url_path: Option<&'a str>,
}

impl<'a> ServerSelector<'a> {
    /// Reads the hints from a client's handshake.
    pub(crate) fn from_handshake(handshake: &'a Handshake) -> Self {
        let url = handshake.url.as_deref();
        let server_id = header_value(handshake, SERVER_ID_HEADER);
        Self {
            server_id,
            application_name: server_id
                .map(|_| header_value(handshake, APPLICATION_NAME_HEADER).unwrap_or_default()),
            is_name_from_header: true,
            url_path: url.and_then(|url| url.split('?').next()),
        }
    }

    /// Restricts the selector to the application of `previous`, because only that application knows
    /// the client.
    pub(crate) fn for_failover_from(self, previous: &'a LinkedServer) -> Self {
        let known = previous.local_id != 0;
        let application = known.then_some(&*previous.info.application_name);
        Self {
            application_name: application.or(self.application_name),
            is_name_from_header: self.is_name_from_header && !known,
            ..self
        }
    }

    /// Returns the server whose port the client connected to, if it is among `servers`.
    pub(super) fn named_server<'b>(
        &self,
        servers: &'b [Arc<LinkedServer>],
    ) -> Option<&'b Arc<LinkedServer>> {
        let id = self.server_id?;
        let named = servers.iter().filter(|it| *it.info.id == *id);
        named.min_by_key(|it| it.client_count())
    }

    /// Returns the best match among `servers`; ties go to the one with the fewest clients.
    pub(super) fn choose_server<'b>(
        &self,
        servers: &'b [Arc<LinkedServer>],
    ) -> Option<&'b Arc<LinkedServer>> {
        let fewest = |is_candidate: &dyn Fn(&LinkedServer) -> bool| {
            let candidates = servers.iter().filter(|it| is_candidate(it));
            candidates.min_by_key(|it| it.client_count())
        };
        let named = self.named_server(servers);
        if named.is_some() {
            return named;
        }
        if let Some(application) = self.application_name {
            let of_application = |name: &str| fewest(&|it| *it.info.application_name == *name);
            let decoded = percent_decode_str(application).decode_utf8().ok();
            let decoded = decoded.filter(|_| self.is_name_from_header);
            return of_application(application).or_else(|| of_application(&decoded?));
        }
        let path = self.url_path.map(trim_trailing_slash);
        let serves_path = |it: &LinkedServer| {
            it.info
                .url_path
                .as_deref()
                .is_none_or(|own| path == Some(own))
        };
        fewest(&serves_path)
            .or_else(|| fewest(&|it| it.info.application_name.is_empty()))
            .or_else(|| fewest(&|_| true))
    }
}

/// Strips the trailing slash, which clients may omit.
pub(super) fn trim_trailing_slash(path: &str) -> &str {
    path.strip_suffix('/').unwrap_or(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn test_server(id: &str, application: &str, path: &str) -> Arc<LinkedServer> {
        let about = ServerInfo {
            id: id.into(),
            application_name: application.into(),
            url_path: (!path.is_empty()).then(|| path.into()),
            ..ServerInfo::default()
        };
        LinkedServer::new(1, about)
    }

    fn chosen_server_id<'a>(
        servers: &'a [Arc<LinkedServer>],
        selector: ServerSelector<'_>,
    ) -> Option<&'a str> {
        selector.choose_server(servers).map(|it| &*it.info.id)
    }

    #[test]
    fn prefers_named_server_then_same_application() {
        let servers = [
            test_server("game", "", "/game/io"),
            test_server("support", "support/io", "/support/io"),
            test_server("support 2", "support/io", "/support/io"),
        ];
        servers[1].add_client();
        let by = |server, application| ServerSelector {
            server_id: Some(server),
            application_name: Some(application),
            is_name_from_header: true,
            url_path: Some("/socket.io/"),
        };
        let cases = [
            (by("support", "support/io"), Some("support")),
            (by("gone", "support/io"), Some("support 2")),
            // As `identify` in `packaging/socket.io/src/proxy.ts` sends it.
            (by("gone", "support%2Fio"), Some("support 2")),
            (by("gone", "%FF"), None),
            (by("gone", "chat"), None),
        ];
        for (selector, expected) in cases {
            assert_eq!(
                chosen_server_id(&servers, selector),
                expected,
                "{selector:?}"
            );
        }
        let lost = test_server("lost", "support%2Fio", "");
        assert_eq!(
            chosen_server_id(&servers, by("lost", "").for_failover_from(&lost)),
            None
        );
        let successor = by("game", "").for_failover_from(&servers[1]);
        assert_eq!(
            chosen_server_id(&servers[1..], successor),
            Some("support 2")
        );
    }

    #[test]
    fn client_without_routing_headers_is_routed_by_url_path() {
        let servers = [
            test_server("game", "", "/game/io"),
            test_server("support", "support/io", "/support/io"),
        ];
        let at = |path| ServerSelector {
            url_path: Some(path),
            ..ServerSelector::default()
        };
        assert_eq!(
            chosen_server_id(&servers, at("/support/io/")),
            Some("support")
        );
        assert_eq!(chosen_server_id(&servers, at("/socket.io/")), Some("game"));
        let older = [
            test_server("game", "", "/game/io"),
            test_server("older", "", ""),
        ];
        assert_eq!(chosen_server_id(&older, at("/socket.io/")), Some("older"));
    }
}
