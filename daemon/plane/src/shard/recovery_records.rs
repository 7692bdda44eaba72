//! Recoverable rooms and records of this shard's sockets: what is fed, kept and read again.
//!
//! The control plane asks the owners ([`crate::recovery::desk`]) and answers to `State::kept`; one write of
//! a socket is under way at a time.

use std::sync::Arc;

use tidings_history::Joining;
use tokio::sync::oneshot;

use super::{
    command::{Command, ConnectionKey, SocketKey},
    rooms::SocketIndex,
    state::State,
    state_cell::Shared,
};
use crate::{
    event::{EVERYBODY, RoomClass},
    handler::Admission,
    protocol::{reason::Reason, socket::EventTemplate},
    recovery::{
        record::Saved,
        socket_state::{
            Back, HeldRecord, Leaver, Opened, Read, RecordKey, Returning, Start, Stored,
            record_slot,
        },
    },
    transport::outbox::Keep,
};

impl State {
    /// A socket's id is a room of its own, which may be recoverable, too.
    pub(super) fn follow_own(&mut self, index: SocketIndex) {
        let socket = &mut self.sockets[index as usize];
        let class = self.plane.handler.class(&socket.namespace_name, &socket.id);
        if class == RoomClass::Recoverable {
            let id = socket.id.clone();
            socket.following.get_or_insert_default().join(&id, None);
        }
    }

    /// Lets a socket be fed its recoverable rooms and writes the record of its rooms, if it has
    /// one; or notes that this must be done again.
    pub(super) fn keep_record(&mut self, key: SocketKey) {
        let plane = self.plane.clone();
        let Some(socket) = self.sockets.get_mut(key.index as usize) else {
            return;
        };
        if socket.generation != key.generation {
            return;
        }
        let (connection, name) = (socket.connection, socket.namespace_name.clone());
        let is_coming = socket.held.is_some();
        let Some(following) = &mut socket.following else {
            return;
        };
        if following.is_idle() || !following.begin_write() {
            return;
        }
        let unstarted = following.take_unstarted();
        let draft = following.held.as_ref().map(|_| {
            let rooms = self
                .rooms
                .of(key.index)
                .filter(|room| ***room != *EVERYBODY);
            let rooms = rooms.filter(|room| !following.is_leaving(room));
            Saved {
                sid: socket.id.to_string(),
                user: socket.user.as_deref().unwrap_or_default().to_owned(),
                session: socket.session.as_deref().unwrap_or_default().to_owned(),
                namespace: name.to_string(),
                rooms: rooms.map(|room| room.to_string()).collect(),
            }
        });
        let draft = draft.and_then(|saved| following.draft(saved.encode()));
        let record = draft.as_ref().map(|draft| draft.held.key());
        let listen = |(room, joining): (Arc<str>, Option<Joining>)| {
            let joining = joining.unwrap_or_else(|| plane.recovery.listen(&name, &room));
            (room.to_string(), joining)
        };
        let unstarted = unstarted.into_iter().map(listen).collect();
        let work = async move { plane.recovery.keep(draft, unstarted).await };
        // Until its CONNECT is answered a client was promised nothing; its record as it was is left
        // to wait for it by whoever ends the socket.
        let only_for = is_coming.then_some(connection);
        let mailbox = self.plane.shards[self.index].mailbox.clone();
        let answered = async move {
            let stored = work.await;
            let kept = Command::run(move |state| state.kept(key, record, stored));
            let _ = mailbox.send(kept).await;
        };
        if !self.job(Box::pin(answered), only_for) {
            self.close(connection, Reason::Unavailable);
        }
    }

    /// Told once no write of a socket's rooms is under way, or the socket is gone; at once if there is none.
    pub(super) fn written(&mut self, key: SocketKey) -> Option<Option<oneshot::Receiver<()>>> {
        let following = self.socket(key)?.following.as_mut();
        let writing = following.filter(|following| following.is_writing());
        Some(writing.map(|following| {
            let (watched, dropped) = oneshot::channel();
            following.watched.push(watched);
            dropped
        }))
    }

    /// The control plane has written a record.
    pub(super) fn kept(&mut self, key: SocketKey, record: Option<RecordKey>, stored: Stored) {
        let Some(socket) = self.socket(key) else {
            if let Some(record) = record {
                self.leave_record(record, Reason::TransportClose);
            }
            return;
        };
        let connection = socket.connection;
        let is_new = socket.held.is_some() && !socket.recovered;
        let Some(following) = self.following(key) else {
            return;
        };
        let (again, left) = following.end_write();
        match stored {
            Stored::Kept { starts, written } => {
                if let Some(written) = written {
                    following.written(written);
                }
                self.start_rooms(key, starts);
            }
            Stored::NotKept { starts } if is_new => {
                // No promise was made yet: the client goes on without one.
                if let Some(held) = following.held.take() {
                    self.by_home.remove(&held.home.connection);
                }
                self.start_rooms(key, starts);
            }
            Stored::NotKept { .. } => return self.close(connection, Reason::Unavailable),
            Stored::Lost => return self.record_lost(key),
            Stored::Failed(reason) => return self.close(connection, reason),
        }
        if self.socket(key).is_none() {
            return;
        }
        for room in left {
            if let Some(following) = self.following(key) {
                following.starts.remove(&room);
            }
            self.leave(key.index, &room);
        }
        self.go_on_after_write(key, again);
    }

    /// A socket's record is not its own any more: the client is elsewhere, or is told to come again.
    fn record_lost(&mut self, key: SocketKey) {
        let Some(socket) = self.socket(key) else {
            return;
        };
        let connection = socket.connection;
        match self.void(key.index) {
            true => self.close(connection, Reason::Unavailable),
            false => self.close(connection, Reason::Replaced),
        }
    }

    /// What follows in a room of a connection cannot be proved to be all. If a record was not kept,
    /// it may be lost with what was cut off, and it is not waited for what comes of that.
    pub(super) fn close_cut(&mut self, key: ConnectionKey) {
        let Some(connection) = self.connection(key) else {
            return;
        };
        for (_, index) in connection.sockets.clone() {
            self.void(index);
        }
        self.close(key, Reason::Unavailable);
    }

    /// Voids the offset of a socket whose record was last written where nothing is kept. False if
    /// it was kept, or there is none.
    fn void(&mut self, index: SocketIndex) -> bool {
        let Some(socket) = self.sockets.get(index as usize) else {
            return false;
        };
        let Some(voiding) = socket.record().and_then(HeldRecord::voiding) else {
            return false;
        };
        // Whose CONNECT is not answered would take no event, and asks anew with what it had before.
        if socket.held.is_none() {
            let void = EventTemplate::new(&socket.namespace_name, &voiding, &[], &[]);
            let connection = socket.connection;
            self.send(connection, &void.frames(None), Keep::Always);
        }
        true
    }

    /// What waited for a write goes out, or the next write begins.
    pub(super) fn go_on_after_write(&mut self, key: SocketKey, again: bool) {
        if again {
            self.keep_record(key);
        }
        // There may be nothing left to write.
        let Some(socket) = self.socket(key).filter(|socket| !socket.is_writing()) else {
            return;
        };
        let connection = socket.connection;
        if let Some(following) = &mut socket.following {
            // Whoever waits is told by the drop.
            following.watched.clear();
            let waiting = std::mem::take(&mut following.waiting);
            self.send(connection, &waiting, Keep::Always);
            self.begin_work(key);
        }
    }

    /// Recoverable rooms of a socket are fed from here on, if it is still in them.
    pub(super) fn start_rooms(&mut self, key: SocketKey, starts: Vec<(String, Start)>) {
        // Cut before the socket was known to be fed; later cuts are told.
        let is_cut = starts.iter().any(|(_, start)| start.listening.is_cut());
        let rooms = &self.rooms;
        let socket = &mut self.sockets[key.index as usize];
        let (connection, namespace, id) = (socket.connection, socket.namespace, socket.id.clone());
        let is_in = |room: &String| **room == *id || rooms.contains(namespace, room, key.index);
        if let Some(following) = &mut socket.following {
            following.start(starts.into_iter().filter(|(room, _)| is_in(room)));
        }
        if is_cut {
            self.close_cut(connection);
        }
    }

    /// A record that was taken over for nothing goes back to waiting.
    pub(super) fn let_go(&mut self, (admission, opened): (&Admission, &Opened)) {
        if let Opened::Returning(returning) = opened {
            let (pid, home) = (returning.pid.clone(), returning.record.home);
            let slot = record_slot(admission.user.as_deref(), &pid);
            self.leave_record((pid, (slot, home)), Reason::TransportClose);
        }
    }

    /// A socket with a record is gone: how long the record is kept depends on why.
    pub(super) fn leave_record(&mut self, (pid, home): RecordKey, reason: Reason) {
        if reason != Reason::Replaced {
            let keep = reason.is_recoverable();
            if !keep {
                self.plane.recovery.end(&pid);
            }
            self.leavers.push(Leaver { pid, home, keep });
            if !self.stepping {
                self.wake.notify_one();
            }
        }
    }

    /// Hands the records of those who left to the control plane; what it cannot take now follows
    /// with the next turn.
    pub(super) fn report_leavers(&mut self) {
        if self.leavers.is_empty() {
            return;
        }
        let Ok(permit) = self.plane.jobs.try_reserve() else {
            return;
        };
        let plane = self.plane.clone();
        let leavers = std::mem::take(&mut self.leavers);
        permit.send(Box::pin(async move {
            plane.recovery.all_left(leavers).await;
        }));
    }
}

impl Shared {
    /// Reads what a client has missed that comes back; an error says how it comes in as a new one, if nothing
    /// proves that.
    pub(super) async fn read_missed(
        &self,
        key: SocketKey,
        returning: Box<Returning>,
    ) -> Option<Result<Box<Back>, (Admission, Opened)>> {
        let plane = self.borrow().plane.clone();
        let (connection, record) = {
            let mut state = self.borrow_mut();
            let socket = state.socket(key)?;
            (socket.connection, socket.record()?.key())
        };
        let work = async move { plane.recovery.read(returning).await };
        let read = self.ask_control(connection, work).await?;
        let mut state = self.borrow_mut();
        let Some(socket) = state.socket(key) else {
            state.leave_record(record, Reason::TransportClose);
            return None;
        };
        match read {
            Read::Recovered(mut missed) => {
                socket.recovered = true;
                // An application may put it into rooms before it is in, and those are written.
                let (again, _) = socket.following.as_mut()?.end_write();
                state.start_rooms(key, std::mem::take(&mut missed.starts));
                state.go_on_after_write(key, again);
                Some(Ok(missed))
            }
            Read::Refused(anew) => {
                let namespace = socket.namespace_name.clone();
                state.end_socket(key.index, Reason::Replaced);
                state.connection(connection)?.joining.push(namespace);
                Some(Err(*anew))
            }
            Read::Failed(reason) => {
                state.close(connection, reason);
                None
            }
        }
    }
}
