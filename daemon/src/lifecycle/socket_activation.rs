//! systemd socket activation (`sd_listen_fds(3)`).
//!
//! With inherited sockets, clients wait in the backlog while the node restarts, and the node needs
//! no privileges for low ports.

use std::net::{TcpListener, UdpSocket};

use listenfd::ListenFd;

use crate::gateway::StartError;

/// Inherited listening sockets, matched by `FileDescriptorName=` in the socket unit.
#[derive(Debug, Default)]
pub(super) struct ActivatedSockets {
    /// Used instead of binding `listen.public`.
    pub(super) public: Vec<TcpListener>,
    /// Used instead of binding `listen.private`.
    pub(super) private: Vec<TcpListener>,
    /// Used instead of binding `listen.quic`.
    pub(super) quic: Option<UdpSocket>,
}

impl ActivatedSockets {
    /// Takes the inherited sockets.
    ///
    /// Must be called while the process is single-threaded, because it removes their variables from
    /// the environment so that child processes do not see them.
    pub(super) fn take() -> Result<Self, StartError> {
        let names = std::env::var("LISTEN_FDNAMES").unwrap_or_default();
        let mut fds = ListenFd::from_env();
        let mut activated = Self::default();
        let mut names = names.split(':');
        for index in 0..fds.len() {
            let name = names.next().unwrap_or_default();
            let error = |reason: String| StartError::ActivatedSocket {
                name: name.to_owned(),
                reason,
            };
            if name == "quic" {
                let socket = fds.take_udp_socket(index);
                let socket = socket.map_err(|source| error(source.to_string()))?;
                if std::mem::replace(&mut activated.quic, socket).is_some() {
                    return Err(error(
                        "only one socket with this name is allowed".to_owned(),
                    ));
                }
                continue;
            }
            let sockets = match name {
                "public" => &mut activated.public,
                "private" => &mut activated.private,
                _ => return Err(error(UNKNOWN_NAME_MESSAGE.to_owned())),
            };
            let socket = fds.take_tcp_listener(index);
            let socket = socket.and_then(|socket| {
                let socket = socket.ok_or(std::io::ErrorKind::NotFound)?;
                socket.set_nonblocking(true)?;
                Ok(socket)
            });
            sockets.push(socket.map_err(|source| error(source.to_string()))?);
        }
        Ok(activated)
    }

    /// Returns the names of the inherited sockets.
    pub(super) fn names(&self) -> Vec<String> {
        let given = [("public", &self.public), ("private", &self.private)];
        let given = given.iter().filter(|(_, sockets)| !sockets.is_empty());
        let quic = self.quic.iter().map(|_| "quic");
        given
            .map(|(name, _)| *name)
            .chain(quic)
            .map(str::to_owned)
            .collect()
    }
}

const UNKNOWN_NAME_MESSAGE: &str = "its name must be public, private or quic (FileDescriptorName=)";
