//! How connections and sockets end, and what they are told last.
//!
//! **Invariant:** a connection ends in [`State::close`] and a socket in [`State::end_socket`];
//! nothing else removes them.

use std::{
    collections::VecDeque,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::atomic::Ordering::Relaxed,
    time::Instant,
};

use super::{
    command::{Connected, ConnectionKey, SocketKey},
    connection::Connection,
    rooms::SocketIndex,
    state::{LastWords, State},
    timers::Due,
};
use crate::{
    event::AckReport,
    protocol::{
        engine,
        poll_response::{PollAnswer, Rejection},
        reason::{Reason, Transport},
    },
    rejection_log::{self, Cause},
    transport::outbox::{Keep, Outbox},
};

/// Polling clients that were closed get their last packets if they poll once more within this.
const LAST_WORDS: std::time::Duration = std::time::Duration::from_secs(10);

/// How old a connection must be for its loss to let a recovery pass beyond its address's limit: a
/// client that connects and drops in a loop earns nothing.
const SETTLED: std::time::Duration = std::time::Duration::from_secs(3);

impl State {
    /// Ends a connection: its sockets, its transport, its traces.
    pub(crate) fn close(&mut self, key: ConnectionKey, reason: Reason) {
        let is_ours = matches!(reason, Reason::Unavailable | Reason::ShuttingDown);
        if is_ours && !self.may_recover(key) {
            // It is to come again, which is not its fault.
            self.refund_handshake(key);
        }
        self.hear_out(key, reason);
        let Some(connection) = self.connection(key) else {
            return;
        };
        let is_upgrading = connection.machine.is_upgrading();
        connection.machine.close();
        let sockets = std::mem::take(&mut connection.sockets);
        for (_, index) in sockets {
            self.end_socket(index, reason);
        }
        let slot = key as u32 as usize;
        let mut connection = self.connections.remove(slot);
        if connection.machine.transport() == Transport::Polling {
            self.tally.polling = self.tally.polling.saturating_sub(1);
        }
        self.timers
            .rearm(Due::Connection(key), connection.armed, None);
        self.by_sid.remove(&connection.sid);
        self.load.connections.fetch_sub(1, Relaxed);
        self.load.closed(reason);
        let ip = connection.handshake.ip;
        match reason {
            Reason::RateLimited => rejection_log::crowded(ip),
            Reason::SlowReader => rejection_log::refused(Cause::SlowReader, || ip.to_string()),
            _ => {}
        }
        if let Some(line) = connection.line.take() {
            self.end_line(&line, connection.shown(), reason);
        }
        self.tally.waiting(connection.outbox.bytes(), 0);
        // All clients come back at once from a stream that merely ends.
        let is_told = connection.handshake.hears_why || !reason.is_passing();
        let told = is_told.then(|| reason.close_code());
        if let Some(probe) = connection.probe.take() {
            let (websocket, outbox) = *probe;
            match is_upgrading {
                true => {
                    // No poll waits meanwhile, and once it has stopped polling it would come back.
                    let last = match reason == Reason::ForcedClose {
                        true => connection.outbox.clone(),
                        false => Outbox::default(),
                    };
                    self.goodbyes
                        .say_when_upgraded(websocket, outbox, last, told);
                }
                false => self.goodbyes.say(websocket, outbox, None),
            }
        }
        match connection.websocket.take() {
            Some(websocket) => {
                let mut outbox = connection.outbox;
                // A slow reader would not read it, and one that was replaced gets it elsewhere.
                if matches!(reason, Reason::SlowReader | Reason::Replaced) {
                    outbox.keep_started();
                }
                self.goodbyes.say(*websocket, outbox, told);
            }
            None => self.end_polling(connection, reason),
        }
    }

    /// Whether a client is in that can recover: it comes back without being counted.
    fn may_recover(&self, key: ConnectionKey) -> bool {
        let mut sockets = self.sockets_of(key);
        sockets.any(|socket| socket.held.is_none() && socket.has_record())
    }

    fn end_polling(&mut self, mut connection: Connection, reason: Reason) {
        /// The whole window of the address's limit.
        const MINUTE: std::time::Duration = std::time::Duration::from_secs(60);
        let payload = self.plane.settings.payload;
        let mut answers = VecDeque::new();
        // Packets and the end come in answers of their own: a client handles packets later than
        // the end of the transport, and would not know why it was closed.
        while leaves_last_words(reason) && !connection.outbox.is_empty() {
            let last = connection.take_poll(payload);
            answers.push_back(PollAnswer::Packets(last, None));
        }
        // A poll that was on its way when the client said goodbye.
        let is_crossed = connection.machine.has_left() && connection.poll.is_none();
        // python-socketio takes a close packet for a wish to stay away; an error makes every client
        // come back.
        let rejection = match reason {
            Reason::ShuttingDown => Some(Rejection::ShuttingDown),
            Reason::Unavailable => Some(Rejection::Unavailable),
            _ => None,
        };
        let end = |packet| PollAnswer::Packets(engine::encode_payload(&[packet]), None);
        match reason {
            _ if rejection.is_some() => {}
            Reason::TransportClose => answers.push_back(end(engine::noop())),
            Reason::RateLimited => {
                answers.push_back(PollAnswer::Rejected(Rejection::RateLimited(MINUTE)));
            }
            _ => answers.push_back(end(engine::close())),
        }
        if let Some(poll) = connection.poll.take() {
            let unsaid = || PollAnswer::Rejected(rejection.unwrap_or(Rejection::UnknownSid));
            let _ = poll.send(answers.pop_front().unwrap_or_else(unsaid));
        }
        if (is_crossed || leaves_last_words(reason)) && !answers.is_empty() {
            let until = Instant::now() + LAST_WORDS;
            self.last_words
                .insert(connection.sid, LastWords { answers, until });
        }
    }

    /// What a closed polling connection still has to be told, one answer at a time.
    pub(crate) fn take_last_words(&mut self, sid: &str) -> Option<PollAnswer> {
        let words = self.last_words.get_mut(sid)?;
        let answer = words.answers.pop_front();
        if words.answers.is_empty() {
            self.last_words.remove(sid);
        }
        answer
    }

    /// Ends a socket: out of its rooms, told to the handler, kept for recovery or not.
    pub(super) fn end_socket(&mut self, index: SocketIndex, reason: Reason) {
        let Some(socket) = self.sockets.get(index as usize) else {
            return;
        };
        let was_shown = socket.held.is_none();
        if !was_shown && reason.is_passing() {
            self.load.asked(Connected::PutOff);
        }
        if socket.standing.is_told() {
            let handler = self.plane.handler.clone();
            let told = self.with_view(index, |view| {
                catch_unwind(AssertUnwindSafe(|| handler.disconnected(&view, reason)))
            });
            if told.is_some_and(|told| told.is_err()) {
                self.tally.panics += 1;
            }
        }
        if was_shown {
            self.note_gone(index, reason);
        }
        self.tell_gone(index, reason);
        for room in self.rooms.of(index) {
            if let Some((person, _)) = self.present(index, room) {
                self.plane.board.presence.leave(&person);
            }
        }
        for (namespace, room) in self.rooms.leave_all(index) {
            self.room_emptied(namespace, &room);
        }
        let socket = self.sockets.remove(index as usize);
        self.load.sockets.fetch_sub(1, Relaxed);
        self.plane.board.namespaces.leave(&socket.namespace_name);
        if self.by_id.get(&socket.id) == Some(&index) {
            self.by_id.remove(&socket.id);
        }
        for call in socket.acks.into_values() {
            let _ = call.reports.send(AckReport::Gone(socket.id.clone()));
        }
        if let Some(held) = socket.following.and_then(|following| following.held) {
            self.by_home.remove(&held.home.connection);
            self.leave_record(held.key(), reason);
            if reason.is_recoverable()
                && let Some(connection) = self.connection(socket.connection)
                && connection.opened.elapsed() >= SETTLED
            {
                let ip = connection.handshake.ip;
                let recovery = &self.plane.recovery;
                recovery.lost().expect_back(ip, recovery.window());
            }
        }
        if let Some(connection) = self.connection(socket.connection) {
            connection.sockets.retain(|(_, other)| *other != index);
        }
    }

    /// Puts a client out of its namespace, or closes its connection as well.
    pub(crate) fn disconnect(&mut self, key: SocketKey, close: bool) {
        let Some(socket) = self.socket(key) else {
            return;
        };
        let (connection, name) = (socket.connection, socket.namespace_name.clone());
        if socket.held.is_some() {
            // A client that has no answer to its CONNECT does not take this for one, and would wait for ever. Its next
            // try is answered.
            return self.close(connection, Reason::Unavailable);
        }
        self.send(
            connection,
            &[crate::protocol::socket::disconnect(&name)],
            Keep::Always,
        );
        if self.socket(key).is_some() {
            self.end_socket(key.index, Reason::ServerDisconnect);
        }
        if close {
            self.close(connection, Reason::ForcedClose);
        }
    }
}

/// Whether a polling client that is away just now shall still learn why it was closed.
fn leaves_last_words(reason: Reason) -> bool {
    matches!(
        reason,
        Reason::ForcedClose
            | Reason::RateLimited
            | Reason::Replaced
            | Reason::ShuttingDown
            | Reason::Unavailable
    )
}
