//! A client's way in, from its CONNECT to the answer. [`come_in`] reads from top to bottom.
//!
//! Rooms are joined before the record is written or the history read; what arrives meanwhile is held back.

use std::{
    collections::HashMap,
    future::poll_fn,
    panic::{AssertUnwindSafe, catch_unwind},
    pin::pin,
    sync::{Arc, atomic::Ordering::Relaxed},
    task::Poll,
};

use serde_json::value::RawValue;
use tokio::sync::oneshot;

use super::{
    admit,
    app_admission::Standing,
    command::{Connected, ConnectionKey, SocketKey},
    connection::Terms,
    interest_barrier::Then,
    linked_clients::Linked,
    rooms::SocketIndex,
    state::{HeldBack, Socket, State},
    state_cell::Shared,
};
use crate::{
    event::EVERYBODY,
    handler::{Admission, ConnectRequest, Refusal},
    protocol::{reason::Reason, socket},
    recovery::socket_state::{Following, HeldRecord, Opened, Returning},
    rejection_log::{self, Cause},
    transport::outbox::Keep,
};

/// Namespaces that one connection may join.
const MAX_NAMESPACES: usize = 64;

/// What is decided over a client that asks for a namespace, and how its socket starts.
type Outcome = Result<(Admission, Opened), Refusal>;

/// Lets a client in. `None` if it had another answer, or is gone.
async fn come_in(state: Shared, connection: ConnectionKey, request: ConnectRequest) -> Option<()> {
    let namespace = request.namespace.clone();
    let keeps_auth = state.borrow().plane.handler.keeps_auth();
    let auth = request.auth.clone().filter(|_| keeps_auth);
    let mut outcome = admitted(&state, connection, request).await?;
    loop {
        let (admission, opened) = state
            .borrow_mut()
            .decided(connection, &namespace, outcome)?;
        let entered = (namespace.clone(), auth.clone());
        let (socket, returning) = state
            .borrow_mut()
            .enter(connection, entered, admission, opened)?;
        let missed = match returning {
            None => {
                state.borrow_mut().keep_record(socket);
                kept(&state, socket).await?;
                None
            }
            Some(returning) => {
                known(&state, socket).await?;
                match state.read_missed(socket, returning).await? {
                    Ok(missed) => Some(missed),
                    // Nothing proves what it has missed: it comes in as a new one.
                    Err(anew) => {
                        outcome = Ok(anew);
                        continue;
                    }
                }
            }
        };
        let decision = state.borrow_mut().ask_application(socket);
        if let Some(decision) = decision {
            decision.await.ok()?;
            // It may have been put into rooms meanwhile.
            kept(&state, socket).await?;
        }
        state
            .borrow_mut()
            .step(|state| state.welcome(socket, missed));
        return Some(());
    }
}

/// Whether and as whom a client may come in: what the shard can say at once, or else the control plane.
async fn admitted(
    state: &Shared,
    connection: ConnectionKey,
    request: ConnectRequest,
) -> Option<Outcome> {
    let plane = state.borrow().plane.clone();
    match catch_unwind(AssertUnwindSafe(|| admit::admit_now(&plane, &request))) {
        Ok(Some(outcome)) => return Some(outcome),
        Ok(None) => state
            .borrow_mut()
            .connection(connection)?
            .machine
            .deciding(),
        Err(_) => {
            state.borrow_mut().tally.panics += 1;
            state.borrow_mut().close(connection, Reason::Unavailable);
            return None;
        }
    }
    let work = async move { admit::admit(&plane, request).await };
    state.ask_control(connection, work).await
}

/// Waits until the rooms of a socket are fed and its record is kept, as far as it has such, and until the peers
/// know of its rooms.
async fn kept(state: &Shared, socket: SocketKey) -> Option<()> {
    loop {
        let written = state.borrow_mut().written(socket)?;
        match written {
            // Told by the drop.
            Some(written) => drop(written.await),
            None => return known(state, socket).await,
        }
    }
}

/// Waits until the peers know of a socket's rooms: an emit may be accepted anywhere.
async fn known(state: &Shared, socket: SocketKey) -> Option<()> {
    let (waiting, told) = oneshot::channel();
    state
        .borrow_mut()
        .when_registered(socket, Then::Tell(waiting));
    told.await.ok()
}

impl Shared {
    /// Has the control plane do something for a client that waits. It is to try again if that cannot be done.
    pub(super) fn ask_control<T: Send + 'static>(
        &self,
        connection: ConnectionKey,
        work: impl Future<Output = T> + Send + 'static,
    ) -> impl Future<Output = Option<T>> {
        let (answer, answered) = oneshot::channel();
        // Not a part of what waits: that is to be small, as thousands may come at once.
        let work = Box::pin(async move { drop(answer.send(work.await)) });
        let is_taken = self.borrow_mut().job(work, Some(connection));
        let state = self.clone();
        async move {
            let answer = match is_taken {
                true => answered.await.ok(),
                false => None,
            };
            if answer.is_none() {
                state.borrow_mut().close(connection, Reason::Unavailable);
            }
            answer
        }
    }
}

impl State {
    /// The client asks for a namespace.
    pub(super) fn handle_connect(
        &mut self,
        key: ConnectionKey,
        namespace: String,
        auth: Option<String>,
    ) {
        let plane = self.plane.clone();
        if plane.is_draining() {
            return self.close(key, Reason::ShuttingDown);
        }
        if plane.handler.namespace(&namespace).is_none() {
            self.load.asked(Connected::Refused);
            if let Some(connection) = self.connection(key) {
                let (name, ip) = (rejection_log::shown(&namespace), connection.handshake.ip);
                rejection_log::refused(Cause::Namespace, || format!("{name} from {ip}"));
            }
            let refusal = socket::connect_error(&namespace, "Invalid namespace", None);
            return self.send(key, &[refusal], Keep::Always);
        }
        let joined = self.socket_in(key, &namespace).is_some();
        let Some(connection) = self.connection(key) else {
            return;
        };
        if plane.handler.is_linked(&namespace) && connection.handshake.headers.is_none() {
            // It was opened before there was any backend, which is to see what it showed.
            return self.close(key, Reason::Unavailable);
        }
        let joining = connection.joining.iter().any(|other| **other == *namespace);
        let known = connection.sockets.len() + connection.joining.len();
        if joined || joining || known >= MAX_NAMESPACES {
            return self.close(key, Reason::ParseError);
        }
        let namespace: Arc<str> = namespace.into();
        connection.joining.push(namespace.clone());
        let handshake = connection.handshake.clone();
        // The packet's decoder has checked the syntax.
        let auth = auth.and_then(|auth| RawValue::from_string(auth).ok());
        let request = ConnectRequest {
            namespace,
            auth,
            handshake,
        };
        if let Some(state) = self.shared() {
            tokio::task::spawn_local(async move {
                let mut coming = pin!(come_in(state.clone(), key, request));
                let looked = poll_fn(|cx| Poll::Ready(coming.as_mut().poll(cx))).await;
                state.borrow_mut().step(|state| state.has_looked(key));
                if looked.is_pending() {
                    coming.await;
                }
            });
        }
    }

    /// Hears what was decided over a client that asks for a namespace. `None` if it had its answer with that.
    fn decided(
        &mut self,
        key: ConnectionKey,
        namespace: &Arc<str>,
        outcome: Outcome,
    ) -> Option<(Admission, Opened)> {
        let connection = self.connection(key);
        let asking = connection.and_then(|connection| {
            let at = connection.joining.iter().position(|it| it == namespace)?;
            connection.joining.swap_remove(at);
            Some(connection)
        });
        let Some(connection) = asking else {
            // It has gone, or does not want to come in any more.
            if let Ok((admission, opened)) = &outcome {
                self.let_go((admission, opened));
            }
            return None;
        };
        let terms = connection.terms;
        let (admission, opened) = match outcome {
            Ok(admitted) => admitted,
            Err(Refusal::Final { message, data }) => {
                self.load.asked(Connected::Refused);
                let data = data.as_deref().map(RawValue::get);
                let refusal = socket::connect_error(namespace, &message, data);
                self.send(key, &[refusal], Keep::Always);
                self.stays_out(key);
                return None;
            }
            Err(Refusal::Passing(reason)) => {
                self.load.asked(Connected::PutOff);
                self.close(key, reason);
                return None;
            }
        };
        let put_off = if self.has_ended(&admission) {
            // Its session ended while it was being let in; the next try says so.
            Some(Reason::Unavailable)
        } else {
            let is_returning = matches!(opened, Opened::Returning(_));
            (terms == Terms::RecoveryOnly && !is_returning).then_some(Reason::RateLimited)
        };
        if let Some(reason) = put_off {
            self.load.asked(Connected::PutOff);
            self.let_go((&admission, &opened));
            self.close(key, reason);
            return None;
        }
        self.connection(key)?.machine.joined();
        self.rearm(key);
        Some((admission, opened))
    }

    fn has_ended(&self, admission: &Admission) -> bool {
        let session = admission.session.as_deref();
        let ended = session.and_then(|session| self.ended.get(session));
        ended
            .is_some_and(|(_, user)| user.is_none() || user.as_deref() != admission.user.as_deref())
    }

    /// Makes a client's socket, in its rooms; also returns what it comes back with, if it does.
    fn enter(
        &mut self,
        connection: ConnectionKey,
        (name, auth): (Arc<str>, Option<Box<RawValue>>),
        admission: Admission,
        opened: Opened,
    ) -> Option<(SocketKey, Option<Box<Returning>>)> {
        let namespaces = &self.plane.board.namespaces;
        let rules = self.plane.handler.namespace(&name);
        let namespace = match rules.is_some_and(|rules| rules.lasts) {
            true => namespaces.intern(&name),
            false => namespaces.enter(&name),
        };
        let Some(namespace) = namespace else {
            self.load.asked(Connected::PutOff);
            self.let_go((&admission, &opened));
            self.close(connection, Reason::Unavailable);
            return None;
        };
        let user = admission.user.as_deref();
        let (id, held, rooms) = match &opened {
            Opened::Plain => (self.plane.ids.socket(), None, admission.rooms),
            Opened::Fresh { pid, home, stale } => {
                let held = HeldRecord::fresh(pid.clone(), *home, user, stale.clone());
                (self.plane.ids.socket(), Some(held), admission.rooms)
            }
            Opened::Returning(returning) => {
                let held = HeldRecord::taken(returning, user);
                let rooms = returning.rooms.iter();
                let rooms = rooms.map(|room| Arc::from(room.as_str())).collect();
                (Arc::from(returning.sid.as_str()), Some(held), rooms)
            }
        };
        let linked = self.plane.handler.is_linked(&name);
        let linked = linked.then(|| {
            let backends = &self.plane.backends;
            let events = backends.rules.events;
            Box::new(match &opened {
                Opened::Returning(_) => Linked::back(events, backends, &id),
                _ => Linked::new(events),
            })
        });
        let generation = self.next_generation();
        let home = held.as_ref().map(|held| held.home.connection);
        let index = self.sockets.insert(Socket {
            generation,
            id: id.clone(),
            namespace,
            namespace_name: name,
            connection,
            user: admission.user,
            session: admission.session,
            expires_ms: admission.expires_ms,
            recovered: false,
            following: held.map(|held| Box::new(Following::of(held))),
            announced: 0,
            held: Some(HeldBack::default()),
            settling: None,
            acks: HashMap::new(),
            auth,
            standing: Standing::Unasked,
            linked,
        }) as SocketIndex;
        self.load.sockets.fetch_add(1, Relaxed);
        self.by_id.insert(id, index);
        if let Some(home) = home {
            self.by_home.insert(home, index);
        }
        self.connection(connection)?
            .sockets
            .push((namespace, index));
        self.join(index, &Arc::from(EVERYBODY));
        for room in &rooms {
            self.join(index, room);
        }
        self.follow_own(index);
        let key = self.socket_key(index);
        let Opened::Returning(returning) = opened else {
            return Some((key, None));
        };
        // From here on: a record that was written before what was missed is read would let the rooms begin
        // anew.
        self.following(key)?.begin_reading();
        Some((key, Some(returning)))
    }
}
