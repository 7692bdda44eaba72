//! PURE: which of the linked servers a client is for.

use std::sync::Arc;

use super::{About, Backend};
use crate::handler::Handshake;

/// The header by which the port of an application names its server.
const SERVER: &str = "tidings-server";

/// The header that names the application of that server.
const APPLICATION: &str = "tidings-application";

/// The header by which that server knows the client again.
const REQUEST: &str = "tidings-request";

impl Backend {
    /// Headers of a request that lead its client to this backend, which knows it by a token.
    pub fn marks(&self, token: String) -> Vec<(String, String)> {
        let About {
            id, application, ..
        } = &self.about;
        let marks = [
            (SERVER, &**id),
            (APPLICATION, application),
            (REQUEST, &token),
        ];
        let marks = marks.map(|(name, value)| (name.to_owned(), value.to_owned()));
        marks.into()
    }
}

/// Whether a request was judged at a server's own port. That looks at the token later.
pub(super) fn is_marked(handshake: &Handshake) -> bool {
    header(handshake, REQUEST).is_some()
}

fn header<'a>(handshake: &'a Handshake, name: &str) -> Option<&'a str> {
    let mut headers = handshake.headers.iter().flatten();
    let found = headers.find(|(called, _)| called.eq_ignore_ascii_case(name));
    found.map(|(_, value)| &**value)
}

/// What is known of the server that a client wants.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Wanted<'a> {
    /// It came to the port of this one.
    server: Option<&'a str>,
    /// It is for any server of this application.
    application: Option<&'a str>,
    /// The path of its request.
    path: Option<&'a str>,
}

impl<'a> Wanted<'a> {
    /// What a handshake tells.
    pub(crate) fn by(handshake: &'a Handshake) -> Self {
        let url = handshake.url.as_deref();
        let server = header(handshake, SERVER);
        Self {
            server,
            application: server.map(|_| header(handshake, APPLICATION).unwrap_or_default()),
            path: url.and_then(|url| url.split('?').next()),
        }
    }

    /// The same for a client that this server had: only its own application knows it.
    pub(crate) fn after(self, earlier: &'a Backend) -> Self {
        let known = earlier.number != 0;
        let application = known.then_some(&*earlier.about.application);
        Self {
            application: application.or(self.application),
            ..self
        }
    }

    /// The best of these, and of several the one with the fewest clients.
    pub(super) fn choose<'b>(&self, servers: &'b [Arc<Backend>]) -> Option<&'b Arc<Backend>> {
        let fewest = |is_meant: &dyn Fn(&Backend) -> bool| {
            let meant = servers.iter().filter(|it| is_meant(it));
            meant.min_by_key(|it| it.clients())
        };
        let named = self.server.and_then(|id| fewest(&|it| *it.about.id == *id));
        if named.is_some() {
            return named;
        }
        if let Some(application) = self.application {
            return fewest(&|it| *it.about.application == *application);
        }
        let path = self.path.map(plain);
        let is_there = |it: &Backend| it.about.path.as_deref().is_none_or(|own| path == Some(own));
        fewest(&is_there)
            .or_else(|| fewest(&|it| it.about.application.is_empty()))
            .or_else(|| fewest(&|_| true))
    }
}

/// A path without its last slash, which clients may leave out.
pub(super) fn plain(path: &str) -> &str {
    path.strip_suffix('/').unwrap_or(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn server(id: &str, application: &str, path: &str) -> Arc<Backend> {
        let about = About {
            id: id.into(),
            application: application.into(),
            path: (!path.is_empty()).then(|| path.into()),
            ..About::default()
        };
        Backend::new(1, about)
    }

    fn chosen<'a>(servers: &'a [Arc<Backend>], wanted: Wanted<'_>) -> Option<&'a str> {
        wanted.choose(servers).map(|it| &*it.about.id)
    }

    #[test]
    fn who_came_to_a_servers_own_port_is_its_client_or_one_of_its_application() {
        let servers = [
            server("game", "", "/game/io"),
            server("support", "support/io", "/support/io"),
            server("support 2", "support/io", "/support/io"),
        ];
        servers[1].took_over();
        let by = |server, application| Wanted {
            server: Some(server),
            application: Some(application),
            path: Some("/socket.io/"),
        };
        let cases = [
            (by("support", "support/io"), Some("support")),
            (by("gone", "support/io"), Some("support 2")),
            (by("gone", "chat"), None),
        ];
        for (wanted, expected) in cases {
            assert_eq!(chosen(&servers, wanted), expected, "{wanted:?}");
        }
        let heir = by("game", "").after(&servers[1]);
        assert_eq!(chosen(&servers[1..], heir), Some("support 2"));
    }

    #[test]
    fn who_comes_to_the_node_itself_is_told_by_the_path() {
        let servers = [
            server("game", "", "/game/io"),
            server("support", "support/io", "/support/io"),
        ];
        let at = |path| Wanted {
            path: Some(path),
            ..Wanted::default()
        };
        assert_eq!(chosen(&servers, at("/support/io/")), Some("support"));
        assert_eq!(chosen(&servers, at("/socket.io/")), Some("game"));
        let older = [server("game", "", "/game/io"), server("older", "", "")];
        assert_eq!(chosen(&older, at("/socket.io/")), Some("older"));
    }
}
