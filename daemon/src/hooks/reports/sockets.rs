//! Publishes this node's sockets to the hooks that await their disconnects.

use std::{sync::Arc, time::Instant};

use tidings_config::HookEvent;
use tidings_dataplane::{
    handler::{Effect, SocketContext, SocketView},
    hub::LocalNode,
    room_index::{PresenceEntry, SocketEntry, SocketPhase},
};
use tidings_protocol::reason::Reason;

use crate::hooks::{
    Hook, HookResult, Hooks, QueuedEvent,
    hook::user_ordering_key,
    ledger::{Holder, Ledger, Question},
};

impl Hooks {
    /// Called when a client has connected.
    pub(crate) fn on_connect(&self, socket: &SocketView<'_>) {
        for (position, hook) in self.disconnect_hooks(socket.namespace) {
            // A hook that handles `connect` has tracked the client since its admission.
            if !hook.handles_event(socket.namespace, HookEvent::Connect) {
                let entry = socket_entry(
                    socket,
                    position,
                    hook.next_event_seq(),
                    SocketPhase::Connected,
                );
                let holder = Holder::Local(socket.connection_id.clone());
                hook.update_ledger(|ledger| self.set_socket(ledger, entry, holder));
            }
        }
    }

    /// Called when a client has disconnected. It may still recover before this is reported.
    pub(crate) fn on_disconnect(&self, socket: &SocketView<'_>, reason: Reason) {
        for (_, hook) in self.disconnect_hooks(socket.namespace) {
            // The socket may already be back on another connection.
            let is_current = |entry: &SocketEntry, connection: &str| {
                entry.phase.is_open() && connection == &**socket.connection_id
            };
            let phase = SocketPhase::Closed(reason.name().into());
            self.advance_socket(hook, socket.id, phase, is_current);
        }
    }

    /// Queues a `connect` event. If the hook awaits the disconnect, the socket is stored first.
    pub(in crate::hooks) fn enqueue_connect(
        &self,
        hook: &Arc<Hook>,
        context: &mut SocketContext<'_>,
        mut event: QueuedEvent,
    ) {
        let socket = context.socket;
        let mut hooks = self.disconnect_hooks(socket.namespace);
        let Some((position, _)) = hooks.find(|(_, it)| Arc::ptr_eq(it, hook)) else {
            return hook.enqueue_connect(context, event);
        };
        let entry = socket_entry(&socket, position, event.payload.seq, SocketPhase::Admitting);
        let (this, own_hook, admitting) = (self.clone(), hook.clone(), entry.clone());
        let (on_response, was_recovered) = (event.on_response, socket.was_recovered);
        event.on_response = Box::new(move |result| {
            this.on_connect_result(&own_hook, &admitting, was_recovered, &result);
            on_response(result)
        });
        // The lock keeps this event behind a disconnect that takes the user for absent.
        hook.update_ledger(|ledger| {
            let user_key = user_ordering_key(&entry);
            if hook.has_pending_events(&user_key) {
                event.ordering_key = user_key;
            }
            self.set_socket(ledger, entry, Holder::Local(socket.connection_id.clone()));
            event.rows_written_rx = Some(hook.watch_row_writes());
            hook.enqueue_connect(context, event);
        });
    }

    /// Sends `connect` again for this node's sockets, as if they had recovered.
    pub(super) async fn announce_sockets(&self, local: &LocalNode) {
        let listing = self.iter().map(|it| it.settings());
        let listing = listing.filter(|it| it.matches_event(HookEvent::Disconnect));
        let namespaces = std::collections::BTreeSet::from_iter(listing.map(|it| &*it.namespace));
        for namespace in namespaces {
            let this = self.clone();
            let announce = move |context: &mut SocketContext<'_>| {
                context.socket.was_recovered = true;
                this.on_connect(&context.socket);
                this.request_connect_approval(context, |_| Effect::Disconnect {
                    close_connection: false,
                });
            };
            local
                .hub
                .call_for_each_socket(namespace.into(), announce)
                .await;
        }
    }

    /// Tells the peers again of the ends that this node has yet to report. A peer that was away, or
    /// took this node for dead, has missed them: the presence log keeps withdrawals only for live peers.
    pub(super) fn republish_ended_sockets(&self) {
        let presence = self.reports.presence();
        for hook in self.iter() {
            // The lock keeps a socket from recovering between the two changes.
            let ledger = hook.ledger.lock();
            for question in ledger.list_for_handover() {
                if let Question::Socket(entry) = question
                    && let Some((_, Holder::Local(_))) = ledger.socket(&entry.id)
                {
                    presence.publish(PresenceEntry::Socket(entry.clone()));
                    presence.withdraw(PresenceEntry::Socket(entry));
                }
            }
        }
    }

    /// Returns the hooks that list a namespace's disconnects, with their positions.
    pub(super) fn disconnect_hooks(
        &self,
        namespace: &str,
    ) -> impl Iterator<Item = (usize, &Arc<Hook>)> {
        let indexes = self.reports.routes.disconnect_hooks(namespace);
        indexes.map(|index| &self.hooks[index]).enumerate()
    }

    fn on_connect_result(
        &self,
        hook: &Hook,
        admitting: &SocketEntry,
        was_recovered: bool,
        result: &HookResult,
    ) {
        let phase = match result {
            Ok(response) if response.rejection.is_none() => SocketPhase::Connected,
            // The application may take the client for connected, and gets its disconnect.
            _ if was_recovered => return,
            Err(error) if !error.is_undelivered() => return,
            _ => SocketPhase::Refused,
        };
        let is_refused = phase == SocketPhase::Refused;
        self.advance_socket(hook, &admitting.id, phase, |entry, _| {
            entry.seq == admitting.seq && (entry.phase.is_open() || is_refused)
        });
    }

    /// Changes the phase of a socket of this node, if `is_current` accepts its entry and connection.
    fn advance_socket(
        &self,
        hook: &Hook,
        id: &Arc<str>,
        phase: SocketPhase,
        is_current: impl FnOnce(&SocketEntry, &str) -> bool,
    ) {
        hook.update_ledger(|ledger| {
            if let Some((entry, holder @ Holder::Local(connection))) = ledger.socket(id)
                && is_current(entry, connection)
            {
                let (entry, holder) = (SocketEntry::clone(entry), holder.clone());
                self.set_socket(ledger, Arc::new(SocketEntry { phase, ..entry }), holder);
            }
        });
    }

    fn set_socket(&self, ledger: &mut Ledger, entry: Arc<SocketEntry>, holder: Holder) {
        ledger.set_socket(entry.clone(), holder, Instant::now());
        let presence = self.reports.presence();
        match entry.phase.is_open() {
            true => presence.publish(PresenceEntry::Socket(entry)),
            false => presence.withdraw(PresenceEntry::Socket(entry)),
        }
    }
}

fn socket_entry(
    socket: &SocketView<'_>,
    hook: usize,
    seq: u64,
    phase: SocketPhase,
) -> Arc<SocketEntry> {
    Arc::new(SocketEntry {
        namespace: socket.namespace.clone(),
        hook,
        id: socket.id.clone(),
        user: socket.user.cloned(),
        seq,
        phase,
    })
}
