//! Sockets over which an application decides before their CONNECT is answered: a linked backend, or whoever the
//! handler asks.

use std::time::Instant;

use tokio::sync::oneshot;

use super::{
    command::{Connected, ConnectionKey, SocketKey},
    state::State,
};
use crate::{
    protocol::{reason::Reason, socket},
    transport::outbox::Keep,
};

/// How far a socket's way in has come.
#[derive(Debug)]
pub(super) enum Standing {
    /// Nobody else knows of it yet.
    Unasked,
    /// An application decides over it; this is told once it may come in.
    Asked(oneshot::Sender<()>),
    /// It has been let in, or nobody had to be asked.
    In,
}

impl Standing {
    pub(super) fn is_in(&self) -> bool {
        matches!(self, Self::In)
    }

    /// Whether the application may know of it.
    pub(super) fn is_told(&self) -> bool {
        !matches!(self, Self::Unasked)
    }
}

impl State {
    /// Has an application decide over a socket, if one does: told once it lets it in.
    pub(super) fn ask_application(&mut self, key: SocketKey) -> Option<oneshot::Receiver<()>> {
        let handler = self.plane.handler.clone();
        let socket = self.socket(key)?;
        let is_linked = socket.linked.is_some();
        if !is_linked && !handler.asks_first(&socket.namespace_name) {
            return None;
        }
        let (let_in, decided) = oneshot::channel();
        socket.standing = Standing::Asked(let_in);
        match is_linked {
            true => self.ask_backend(key),
            false => self.consult(key.index, |context| handler.arrives(context)),
        }
        Some(decided)
    }

    /// A socket is let in: it goes on on its way.
    pub(super) fn let_on(&mut self, key: SocketKey) {
        let standing = self.socket(key).map(|socket| &mut socket.standing);
        // Others are in already, by the word of another.
        if let Some(standing @ Standing::Asked(_)) = standing
            && let Standing::Asked(let_in) = std::mem::replace(standing, Standing::In)
        {
            let _ = let_in.send(());
        }
    }

    /// A socket that is on its way in is refused for good.
    pub(super) fn refuse(&mut self, key: SocketKey, message: &str, data: Option<&str>) {
        let Some(socket) = self.socket(key) else {
            return;
        };
        if socket.held.is_none() {
            return self.disconnect(key, false);
        }
        let connection = socket.connection;
        let refusal = socket::connect_error(&socket.namespace_name, message, data);
        self.send(connection, &[refusal], Keep::Always);
        self.was_refused(key);
    }

    /// A client was told that it is refused.
    pub(super) fn was_refused(&mut self, key: SocketKey) {
        let Some(connection) = self.socket(key).map(|socket| socket.connection) else {
            return;
        };
        self.load.asked(Connected::Refused);
        self.end_socket(key.index, Reason::ServerDisconnect);
        self.stays_out(connection);
    }

    /// A client was refused. If it is in no other namespace, it has some time to ask again.
    pub(super) fn stays_out(&mut self, key: ConnectionKey) {
        let timing = self.plane.settings.timing;
        let Some(connection) = self.connection(key) else {
            return;
        };
        if connection.sockets.is_empty() && connection.joining.is_empty() {
            connection.machine.refused(&timing, Instant::now());
            self.rearm(key);
        }
    }

    /// Whoever decides cannot be asked: the client is to try again.
    pub(super) fn put_off(&mut self, key: SocketKey) {
        let Some(socket) = self.socket(key) else {
            return;
        };
        let connection = socket.connection;
        self.close(connection, Reason::Unavailable);
    }
}
