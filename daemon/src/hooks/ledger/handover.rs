//! PURE: what a node that stops passes to the next reporter.

use std::time::Instant;

use super::{Holder, Ledger, Question, Record, Role};

impl Ledger {
    /// Returns what the hook is known to believe of rooms, for the next reporter.
    pub(in crate::hooks) fn list_beliefs(&self) -> Vec<Question> {
        let records = self.records.iter();
        let known = records.filter(|(_, it)| it.is_certain && !it.is_busy);
        let beliefs = known.map_while(|(fact, record)| fact.room_question(record.is_told_present));
        beliefs.collect()
    }

    /// Takes the reporter's word for what the hook believes. Returns `false` while a question about
    /// that is in flight, whose answer could be outdated.
    pub(in crate::hooks) fn accept_belief(&mut self, belief: &Question, now: Instant) -> bool {
        let fact = belief.fact();
        let is_busy = self.records.get(&fact).is_some_and(|it| it.is_busy);
        if !is_busy && self.role != Role::Reporter {
            self.upsert(&fact, now, |it| it.assume_told(belief.is_present()));
        }
        !is_busy
    }

    /// Returns what a peer must know before this node stops. The rest it has seen for itself.
    pub(in crate::hooks) fn list_for_handover(&self) -> Vec<Question> {
        let is_owed = |record: &Record| match &record.socket {
            Some(socket) => record.is_leaving() && !matches!(socket.holder, Holder::Peer(_)),
            None => !record.is_certain || record.is_arriving(),
        };
        let owed = self.records.iter().filter(|(_, record)| is_owed(record));
        owed.filter_map(|(fact, it)| it.question(fact)).collect()
    }

    /// Returns the ends that the hook has yet to be told, which a peer that has just started has not seen.
    pub(in crate::hooks) fn list_unreported_ends(&self) -> Vec<Question> {
        let rooms = self.records.iter().filter(|(_, it)| it.socket.is_none());
        let ends = rooms.filter(|(_, it)| it.is_certain && it.is_leaving());
        ends.filter_map(|(fact, it)| it.question(fact)).collect()
    }
}
