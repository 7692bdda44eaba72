//! Builds the report of a due record, and enters its result in the ledger.

use std::{sync::Arc, time::Instant};

use serde_json::value::to_raw_value;
use tidings_config::{HookEvent, RoomReport};
use tidings_dataplane::room_index::{SocketEntry, SocketPhase};

use crate::hooks::{
    Hook, Hooks, QueuedEvent,
    hook::user_ordering_key,
    ledger::{Fact, Ledger, Question, UserStatus},
    wire::HookPayload,
};

impl Hooks {
    /// Queues the report of an unchanged record, unless it must wait.
    pub(super) fn send_report(&self, hook: &Arc<Hook>, ledger: &mut Ledger, question: &Question) {
        let now = Instant::now();
        match question {
            Question::Room { .. } if ledger.must_wait(question) => {}
            Question::Room {
                room,
                user,
                is_present,
            } => {
                let payload = self.build_room_report(hook, room, user.as_ref(), *is_present);
                // Cannot collide with a socket's or a user's key.
                let ordering_key = format!("\n{room}").into();
                self.enqueue_report(hook, ledger, question, (payload, ordering_key), |_| true);
            }
            Question::Socket(entry) => {
                let status = ledger.user_status(entry.user.as_deref(), now);
                let is_undecided = matches!(status, UserStatus::Admitting | UserStatus::Leaving);
                if is_undecided || hook.has_pending_events(&entry.id) {
                    return ledger.postpone(&question.fact(), now);
                }
                let has_others = status == UserStatus::Connected;
                let payload = build_disconnect(hook, entry, has_others);
                // Another node's report on the user may overtake this one, which must then repeat.
                let (user, is_standalone) = (entry.user.clone(), ledger.rows.is_standalone);
                let is_still_true = move |ledger: &Ledger| {
                    let status = ledger.user_status(user.as_deref(), Instant::now());
                    is_standalone || has_others == (status != UserStatus::Absent)
                };
                let report = (payload, user_ordering_key(entry));
                self.enqueue_report(hook, ledger, question, report, is_still_true);
            }
        }
    }

    fn enqueue_report(
        &self,
        hook: &Arc<Hook>,
        ledger: &mut Ledger,
        question: &Question,
        (payload, ordering_key): (HookPayload, Arc<str>),
        is_still_true: impl FnOnce(&Ledger) -> bool + Send + 'static,
    ) {
        ledger.begin(question, Instant::now());
        let (reports, own_hook, fact) = (self.reports.clone(), hook.clone(), question.fact());
        let mut event = QueuedEvent::for_lifecycle(
            payload,
            Box::new(move |result| {
                // A backend that refuses a report on a room has not stored it.
                let is_room = matches!(fact, Fact::Room(..));
                let is_taken = result.is_ok_and(|it| it.rejection.is_none() || !is_room);
                own_hook.update_ledger(|ledger| {
                    ledger.on_hook_result(!is_taken);
                    let has_succeeded = is_taken && is_still_true(ledger);
                    ledger.finish(&fact, has_succeeded, Instant::now());
                });
                reports.wake();
                Vec::new()
            }),
        );
        event.ordering_key = ordering_key;
        event.rows_written_rx = Some(hook.watch_row_writes());
        // A forced push fails only at shutdown, and then the next run reports it.
        let _ = hook.push_to_queue(event, true);
    }

    /// Each report has a new id, since a hook that skipped a repeat could be left with a wrong belief.
    fn build_room_report(
        &self,
        hook: &Hook,
        room: &Arc<str>,
        user: Option<&Arc<str>>,
        is_present: bool,
    ) -> HookPayload {
        let report = match (user, is_present) {
            (None, true) => RoomReport::Occupied,
            (None, false) => RoomReport::Empty,
            (Some(_), true) => RoomReport::Joined,
            (Some(_), false) => RoomReport::Left,
        };
        let (namespace, seq) = (&*hook.settings().namespace, hook.next_event_seq());
        let channel = self
            .reports
            .routes
            .find_room(namespace, room, user.is_some());
        let channel = channel.expect("the ledger has only the rooms that are routed to it");
        HookPayload {
            id: format!("{:x}:{seq}", self.reports.presence().boot_id),
            seq,
            event: HookEvent::Report(report, &channel.name).into(),
            user: user.cloned(),
            namespace: namespace.into(),
            room: Some(room.clone()),
            ..HookPayload::default()
        }
    }
}

/// The event's id is the same on every retry, and at every node.
fn build_disconnect(hook: &Hook, entry: &SocketEntry, has_others: bool) -> HookPayload {
    let reason = match &entry.phase {
        SocketPhase::Closed(reason) => to_raw_value(reason).ok(),
        _ => None,
    };
    HookPayload {
        id: format!("{}:{}:end", entry.id, entry.seq),
        seq: hook.next_event_seq(),
        event: HookEvent::Disconnect.into(),
        socket_id: entry.id.clone(),
        user: entry.user.clone(),
        namespace: entry.namespace.clone(),
        args: reason.into_iter().collect(),
        has_other_connections: Some(has_others),
        ..HookPayload::default()
    }
}
