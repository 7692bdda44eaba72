//! PURE: the records that a stopping node passes to the next reporter.

use std::time::Instant;

use tidings_dataplane::room_index::LEAVE_GRACE_PERIOD;

use super::{Fact, Holder, Ledger, Question, Record, Role};

impl Ledger {
    /// Returns the sockets whose ends have been reported. A reporter also returns what the hook is
    /// known to believe of rooms.
    pub(in crate::hooks) fn list_beliefs(&self, is_reporter: bool) -> Vec<Question> {
        let belief = |(fact, record): (&Fact, &Record)| match fact {
            Fact::Room(..)
                if is_reporter && record.has_report && record.is_certain && !record.is_busy =>
            {
                fact.room_question(record.is_told_present)
            }
            Fact::Socket(_) if record.is_settled() && !record.is_present() => record.question(fact),
            _ => None,
        };
        self.records.iter().filter_map(belief).collect()
    }

    /// Takes a peer's word for what the hook believes. Returns `false` while a report or a question
    /// about that is in flight, whose result would replace it.
    pub(in crate::hooks) fn accept_belief(&mut self, belief: &Question, now: Instant) -> bool {
        let fact = belief.fact();
        if self.records.get(&fact).is_some_and(|it| it.is_busy) {
            return false;
        }
        let is_applicable = match belief {
            Question::Room { .. } => self.role != Role::Reporter,
            Question::Socket(entry) => {
                self.adopt_socket(entry.clone(), LEAVE_GRACE_PERIOD, now);
                let known = self.socket(&entry.id);
                known.is_some_and(|(it, _)| it.seq == entry.seq && !it.phase.is_open())
            }
        };
        if is_applicable {
            self.upsert(&fact, now, |it| it.assume_told(belief.is_present()));
        }
        true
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
