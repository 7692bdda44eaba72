//! What becomes of clients whose backend is gone: another gets them, or they are closed and come again.
//!
//! Both take place in portions, so that neither this node nor the next backend is overrun.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
    time::{Duration, Instant},
};

use super::{
    command::ConnectionKey,
    state::{State, connection_of},
};
use crate::{
    linked_servers::{
        Backend, Backends,
        message::{ClientNumber, ToBackend, shard_of},
        replay::replay,
        selector::Wanted,
    },
    protocol::reason::Reason,
};

/// Clients of one shard that are dealt with at once.
const PORTION: usize = 200;

impl State {
    /// Deals with some of this shard's clients of a backend that is gone. Returns how many.
    pub(crate) fn succeed(&mut self, from: &Arc<Backend>) -> usize {
        let is_of = |state: &Self, key: ConnectionKey| {
            let connection = state.connections.get(key as u32 as usize);
            let line = connection.and_then(|it| it.line.as_ref());
            line.is_some_and(|line| Arc::ptr_eq(&line.backend, from))
        };
        let left = self.clients.iter().filter(|(_, key)| is_of(self, **key));
        let left: Vec<_> = left.map(|(client, key)| (*client, *key)).collect();
        let (closed, handed): (Vec<_>, Vec<_>) = left
            .into_iter()
            .partition(|(_, key)| !from.is_outlived() && self.is_in(*key));
        let closed = closed.into_iter().take(PORTION);
        let closed = closed.map(|(_, key)| self.close(key, Reason::Unavailable));
        closed.count() + self.hand_over(from, &handed)
    }

    /// Whether a client is in a namespace by the word of a backend.
    fn is_in(&self, key: ConnectionKey) -> bool {
        let mut sockets = self.sockets_of(key);
        sockets.any(|it| it.linked.is_some() && it.standing.is_in())
    }

    /// Gives some of these clients to others, with all that their backend had not dealt with.
    fn hand_over(
        &mut self,
        from: &Arc<Backend>,
        clients: &[(ClientNumber, ConnectionKey)],
    ) -> usize {
        let plane = self.plane.clone();
        let any = Wanted::default().after(from);
        if plane.backends.find(any).is_none() {
            return 0;
        }
        let mut heirs = HashMap::new();
        for (client, key) in clients {
            let connection = self.connections.get(*key as u32 as usize);
            let heir = connection.and_then(|connection| {
                let wanted = Wanted::by(&connection.handshake).after(from);
                plane.backends.find(wanted)
            });
            heirs.extend(heir.map(|heir| (*client, (*key, heir))));
            if heirs.len() == PORTION {
                break;
            }
        }
        let here: HashSet<ClientNumber> = self.clients.keys().copied().collect();
        let index = self.index;
        let is_due = |client| {
            let has_left = shard_of(client) == index && !here.contains(&client);
            has_left || heirs.contains_key(&client)
        };
        let mut left: HashMap<ClientNumber, Vec<Arc<ToBackend>>> = HashMap::new();
        for word in from.leave_behind(is_due) {
            if let Some(client) = word.client() {
                left.entry(client).or_default().push(word);
            }
        }
        let count = heirs.len();
        for (client, (key, heir)) in heirs {
            let words = left.remove(&client).unwrap_or_default();
            self.give(key, client, from, heir, words);
        }
        for (client, words) in left {
            leave(from, &plane.backends, client, words);
        }
        count
    }

    /// Gives a client to the next backend.
    fn give(
        &mut self,
        key: ConnectionKey,
        client: ClientNumber,
        from: &Backend,
        heir: Arc<Backend>,
        words: Vec<Arc<ToBackend>>,
    ) {
        let Some(connection) = connection_of(&mut self.connections, key) else {
            return;
        };
        let shown = connection.shown();
        let Some(line) = connection.line.as_mut() else {
            return;
        };
        from.gave_up();
        heir.took_over();
        line.backend = heir.clone();
        heir.say(ToBackend::Open(client, shown));
        let sockets = connection.sockets.clone();
        let sockets = sockets.iter().filter_map(|(_, index)| self.entrant(*index));
        for word in replay(sockets.collect(), words) {
            heir.repeat(word);
        }
        self.has_room(key);
    }

    /// Closes connections whose clients are in a namespace that belongs to backends from now on.
    pub(crate) fn make_way(&mut self) {
        let handler = self.plane.handler.clone();
        let sockets = self.sockets.iter().map(|(_, socket)| socket);
        let strangers =
            sockets.filter(|it| it.linked.is_none() && handler.is_linked(&it.namespace_name));
        let connections: Vec<_> = strangers.map(|socket| socket.connection).collect();
        for key in connections {
            self.close(key, Reason::Unavailable);
        }
    }

    /// Closes connections whose clients have waited for a backend for too long.
    pub(super) fn give_up_waiting(&mut self, now: Instant) {
        if self.clients.is_empty() || self.plane.backends.waiting() == 0 {
            return;
        }
        let patience = self.plane.backends.rules.patience;
        let late = self.clients.values().copied();
        let late: Vec<_> = late
            .filter(|key| self.has_waited(*key, now, patience))
            .collect();
        for key in late {
            self.close(key, Reason::Unavailable);
        }
    }

    fn has_waited(&self, key: ConnectionKey, now: Instant, patience: Duration) -> bool {
        let connection = self.connections.get(key as u32 as usize);
        let Some(line) = connection.and_then(|it| it.line.as_ref()) else {
            return false;
        };
        let since = line.backend.lost_since().map(|lost| lost.max(line.since));
        if since.is_none_or(|since| now.saturating_duration_since(since) < patience) {
            return false;
        }
        // Who merely asks for one namespace while others need no backend goes on in those.
        let mut sockets = self.sockets_of(key);
        let needs_none = sockets.any(|it| it.linked.is_none() && it.held.is_none());
        self.is_in(key) || !needs_none
    }
}

/// A client went before another backend could take it over: that is told that there was one.
fn leave(from: &Backend, backends: &Backends, client: ClientNumber, words: Vec<Arc<ToBackend>>) {
    let opened = words.iter().find_map(|word| match &**word {
        ToBackend::Closed { was, .. } => was.clone(),
        _ => None,
    });
    let Some(opened) = opened else {
        return;
    };
    let wanted = Wanted::by(&opened.handshake).after(from);
    let Some(heir) = backends.find(wanted) else {
        return;
    };
    heir.say(ToBackend::Open(client, opened.clone()));
    for word in replay(Vec::new(), words) {
        heir.repeat(word);
    }
}
