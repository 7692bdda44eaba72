//! systemd socket activation (`sd_listen_fds(3)`).
//!
//! With inherited sockets, clients wait in the backlog while the node restarts, and the node needs
//! no privileges for low ports.

use std::net::{TcpListener, UdpSocket};

use listenfd::ListenFd;

use crate::gateway::StartError;

/// Inherited listening sockets, matched by `FileDescriptorName=` in the socket unit.
#[derive(Debug, Default)]
pub(super) struct SystemdActivatedSockets {
    /// Inherited sockets that are used instead of binding `listen.public`.
    pub(super) public_listeners: Vec<TcpListener>,
    /// Inherited sockets that are used instead of binding `listen.private`.
    pub(super) private_listeners: Vec<TcpListener>,
    /// Inherited socket that is used instead of binding `listen.quic`.
    pub(super) quic_socket: Option<UdpSocket>,
}

impl SystemdActivatedSockets {
    /// Takes the inherited sockets.
    ///
    /// Must be called while the process is single-threaded, because it removes their variables from
    /// the environment so that child processes do not see them.
    pub(super) fn take_from_env() -> Result<Self, StartError> {
        let names = std::env::var("LISTEN_FDNAMES").unwrap_or_default();
        let mut fds = ListenFd::from_env();
        let mut activated = Self::default();
        let mut names = names.split(':');
        for index in 0..fds.len() {
            let name = names.next().unwrap_or_default();
            let error = |reason: String| StartError::UnusableSystemdSocket {
                name: name.to_owned(),
                reason,
            };
            if name == "quic" {
                let socket = fds.take_udp_socket(index);
                let socket = socket.map_err(|source| error(source.to_string()))?;
                if std::mem::replace(&mut activated.quic_socket, socket).is_some() {
                    return Err(error(
                        "only one socket with this name is allowed".to_owned(),
                    ));
                }
                continue;
            }
            let sockets = match name {
                "public" => &mut activated.public_listeners,
                "private" => &mut activated.private_listeners,
                _ => return Err(error(UNKNOWN_SOCKET_NAME_MESSAGE.to_owned())),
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
    pub(super) fn socket_names(&self) -> Vec<String> {
        let given = [
            ("public", &self.public_listeners),
            ("private", &self.private_listeners),
        ];
        let given = given.iter().filter(|(_, sockets)| !sockets.is_empty());
        let quic = self.quic_socket.iter().map(|_| "quic");
        given
            .map(|(name, _)| *name)
            .chain(quic)
            .map(str::to_owned)
            .collect()
    }
}

const UNKNOWN_SOCKET_NAME_MESSAGE: &str =
    "its name must be public, private or quic (FileDescriptorName=)";
