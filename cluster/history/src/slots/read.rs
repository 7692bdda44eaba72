//! Reading an owned slot, piece by piece.

use std::sync::Arc;

use super::chunk::Piece;
use super::context::Context;
use super::log::Invalid;
use super::replica::{Machine, Role};
use super::rules::Rule;
use super::{Entry, Position, Room, SlotAnswer};

impl Machine {
    /// Committed entries of rooms, each after its position and all up to another. Of emits to many
    /// rooms also the copies before, without their payloads: see `log/copies.rs`.
    pub(super) fn read(
        &self,
        rooms: &[(Room, Position)],
        known: &[Position],
        upto: Option<Position>,
        context: &Context,
    ) -> SlotAnswer {
        let Role::Open(owned) = &self.role else {
            return SlotAnswer::NotOwner;
        };
        let eid = owned.eid;
        let commit = Position {
            eid,
            seq: owned.commit,
        };
        let upto = upto
            .filter(|_| context.rules.keep(Rule::ReadUptoFeed))
            .unwrap_or(commit);
        if upto.eid > eid {
            // Fed by a later owner.
            return SlotAnswer::NotOwner;
        }
        let mut all = rooms.iter().map(|(_, after)| after).chain(known);
        if all.any(|position| self.is_early(*position)) || self.is_early(upto) {
            return SlotAnswer::NotOwner;
        }
        let holds = |position: &Position| self.log.chain.holds(*position, owned.commit);
        if !(holds(&upto) && known.iter().all(holds)) && context.rules.keep(Rule::PositionOnBranch)
        {
            return SlotAnswer::Invalid;
        }
        for (room, after) in rooms {
            match self.check(room, *after, owned.commit, context) {
                Ok(()) => {}
                Err(Invalid::NotYet) if self.fill.is_some() => return SlotAnswer::NotOwner,
                Err(_) => return SlotAnswer::Invalid,
            }
        }
        let has_gap = |(room, after): &(Room, Position)| {
            let mut missed = self.log.read(room, after.seq, upto.seq);
            missed.any(|entry| entry.is_gap())
        };
        if rooms.iter().any(has_gap) && context.rules.keep(Rule::GapFailsRecovery) {
            return SlotAnswer::Invalid;
        }
        let piece = Piece::new(&context.settings);
        let mut entries = self.log.copies(rooms, piece);
        let rooms = rooms.iter().map(|(room, after)| (room, after.seq));
        let (missed, upto) = self.read_piece(rooms, upto, piece);
        entries.extend(missed);
        entries.sort_by_key(|entry| entry.position.seq);
        SlotAnswer::Entries { entries, upto }
    }

    /// Committed entries of one room.
    pub(super) fn history(
        &self,
        room: &Room,
        after: Option<Position>,
        limit: u32,
        context: &Context,
    ) -> SlotAnswer {
        let Role::Open(owned) = &self.role else {
            return SlotAnswer::NotOwner;
        };
        let commit = Position {
            eid: owned.eid,
            seq: owned.commit,
        };
        if after.is_some_and(|after| self.is_early(after)) {
            return SlotAnswer::NotOwner;
        }
        let after = match after.map(|after| (after, self.log.check(room, after, commit.seq))) {
            None => self.log.oldest(room),
            Some((after, Ok(()))) => after.seq,
            Some((_, Err(Invalid::NotYet))) if self.fill.is_some() => return SlotAnswer::NotOwner,
            Some(_) => return SlotAnswer::Invalid,
        };
        let piece = Piece::at_most(&context.settings, limit as usize);
        let (entries, upto) = self.read_piece([(room, after)].into_iter(), commit, piece);
        SlotAnswer::Entries { entries, upto }
    }

    /// Whether a position is known to the follower alone: it says so in a moment.
    fn is_early(&self, position: Position) -> bool {
        let Role::Open(owned) = &self.role else {
            return false;
        };
        position.eid == owned.eid && position.seq > owned.commit && position.seq <= self.log.end
    }

    /// The first entries of rooms, each after its number and all up to a position; and up to where
    /// these are all.
    pub(super) fn read_piece<'a>(
        &self,
        rooms: impl Iterator<Item = (&'a Room, u64)>,
        upto: Position,
        mut piece: Piece,
    ) -> (Vec<Arc<Entry>>, Position) {
        let mut found = Vec::new();
        for (room, after) in rooms {
            // As much of each as would fit alone, and one more that says that there is more.
            let mut of_room = piece;
            let entries = self.log.read(room, after, upto.seq);
            for entry in entries.filter(|entry| !entry.is_gap()) {
                found.push(Arc::clone(entry));
                if !of_room.fits(entry.size()) {
                    break;
                }
            }
        }
        found.sort_by_key(|entry| entry.position.seq);
        let fit = found.iter().take_while(|entry| piece.fits(entry.size()));
        let fit = fit.count();
        let is_cut = fit < found.len();
        found.truncate(fit);
        let last = found.last().filter(|_| is_cut);
        let upto = last.map_or(upto, |entry| entry.position);
        (found, upto)
    }

    pub(super) fn check(
        &self,
        room: &Room,
        position: Position,
        commit: u64,
        context: &Context,
    ) -> Result<(), Invalid> {
        let rule = match self.log.check(room, position, commit) {
            Ok(()) => return Ok(()),
            Err(Invalid::OtherBranch) => Rule::PositionOnBranch,
            Err(Invalid::Trimmed) => Rule::PositionNotTrimmed,
            Err(Invalid::NotYet) => Rule::PositionComplete,
        };
        if context.rules.keep(rule) {
            self.log.check(room, position, commit)
        } else {
            Ok(())
        }
    }
}
