//! Applies stored commands that reach this node late, to the memberships that existed at their time.

use std::collections::{HashMap, HashSet};

use super::ShardState;
use crate::{
    recovery::commands::{SocketChange, SocketCommand, Subject},
    shard::{
        keys::SocketKey,
        target::{ActionTime, SocketAction},
    },
};

/// For each room, the sockets that a missed command has removed or would add, and whether the last
/// command for each is a join.
type DueJoins<'a> = HashMap<&'a String, HashMap<SocketKey, bool>>;

impl ShardState {
    /// Returns the subjects of the commands that may have cancelled these missed joins.
    pub(crate) fn find_subjects_of_joiners(&self, joins: &[SocketCommand]) -> HashSet<Subject> {
        let mut subjects = HashSet::new();
        for join in joins {
            for key in self.queries().find_sockets_at_time_of(join) {
                let rooms = join.change.rooms();
                if rooms.iter().all(|room| self.member(key).is_in(room)) {
                    continue;
                }
                let socket = &self.sockets[key.index];
                let own = self.rooms.rooms_of_socket(key.index).chain([&socket.id]);
                let names = own.map(|it| it.to_string()).chain(rooms.iter().cloned());
                subjects.extend(names.map(Subject::Member));
                subjects.extend(socket.user.iter().map(|it| Subject::User(it.to_string())));
            }
        }
        subjects
    }

    /// Applies the commands for which `is_missed` is set. The others, which this node has applied,
    /// only undo earlier ones. All are sorted by time. Returns whether any socket has changed.
    pub(crate) fn apply_missed_commands(
        &mut self,
        commands: &[SocketCommand],
        is_missed: &[bool],
    ) -> bool {
        let (mut has_disconnected, mut due) = (false, DueJoins::new());
        // One removal can end the membership by which another selects its sockets.
        let selections = self.queries().select_sockets(commands);
        let uncertain = self.find_uncertain_joiners(commands, &selections);
        for ((command, selected), &is_missed) in commands.iter().zip(selections).zip(is_missed) {
            for key in self.refine_selection(command, selected, &due) {
                match &command.change {
                    SocketChange::Join(_) => self.note_late_join(key, command, is_missed, &mut due),
                    SocketChange::Leave(_) => {
                        self.apply_late_leave(key, command, is_missed, &mut due)
                    }
                    SocketChange::Disconnect if is_missed => {
                        self.disconnect_socket(key, false);
                        has_disconnected = true;
                    }
                    SocketChange::Disconnect => {}
                }
            }
        }
        for (room, sockets) in &due {
            for (key, _) in sockets.iter().filter(|(_, is_due)| **is_due) {
                let action = match uncertain.contains(&(*key, *room)) {
                    true => SocketAction::CloseTransport,
                    false => SocketAction::Join(vec![(*room).clone()]),
                };
                self.apply_action_to_sockets(&[*key], &action);
            }
        }
        has_disconnected || !due.is_empty()
    }

    /// Returns the sockets and rooms of the joins that a forgotten leave may have followed. Such a
    /// client must start over, since it may have been removed.
    fn find_uncertain_joiners<'a>(
        &self,
        commands: &'a [SocketCommand],
        selections: &[Vec<SocketKey>],
    ) -> HashSet<(SocketKey, &'a String)> {
        let mut uncertain = HashSet::new();
        for (command, selected) in commands.iter().zip(selections) {
            let SocketChange::Join(rooms) = &command.change else {
                continue;
            };
            for (key, room) in selected
                .iter()
                .flat_map(|key| rooms.iter().map(move |room| (*key, room)))
            {
                let log = &self.sockets[key.index].join_log;
                // The last join decides.
                match log.has_forgotten(command.period.issued_ms) && !self.member(key).is_in(room) {
                    true => uncertain.insert((key, room)),
                    false => uncertain.remove(&(key, room)),
                };
            }
        }
        uncertain
    }

    /// Returns a command's sockets, given those that it would select without the earlier commands.
    fn refine_selection(
        &self,
        command: &SocketCommand,
        mut selected: Vec<SocketKey>,
        due: &DueJoins<'_>,
    ) -> Vec<SocketKey> {
        if matches!(command.change, SocketChange::Join(_)) {
            selected = self.queries().find_sockets_at_time_of(command);
        }
        for subject in &command.subjects {
            if let Subject::Member(room) = subject {
                let joiners = due.get(room).into_iter().flatten();
                selected.extend(joiners.filter(|(_, is_due)| **is_due).map(|(key, _)| *key));
            }
        }
        selected.retain(|key| {
            let is_exempt = |room: &String| {
                self.member(*key).had_joined(room, command.period.issued_ms)
                    || due.get(room).and_then(|it| it.get(key)) == Some(&true)
            };
            let namespace = self.sockets.get(*key).map(|it| &*it.namespace_name);
            namespace.is_some_and(|name| command.namespace.iter().all(|it| it == name))
                && !command.except.iter().any(is_exempt)
        });
        selected
    }

    fn note_late_join<'a>(
        &mut self,
        key: SocketKey,
        command: &'a SocketCommand,
        is_missed: bool,
        due: &mut DueJoins<'a>,
    ) {
        let at_ms = command.period.issued_ms;
        for room in command.change.rooms() {
            self.overtaking_commands.record(key, room, true, at_ms);
            let is_absent = !self.member(key).is_in(room)
                && self
                    .sockets
                    .get(key)
                    .is_some_and(|it| !it.join_log.has_left_since(room, at_ms));
            if is_missed && is_absent || due.get(room).is_some_and(|it| it.contains_key(&key)) {
                due.entry(room).or_default().insert(key, true);
            }
        }
    }

    fn apply_late_leave<'a>(
        &mut self,
        key: SocketKey,
        command: &'a SocketCommand,
        is_missed: bool,
        due: &mut DueJoins<'a>,
    ) {
        let (at_ms, mut lost) = (command.period.issued_ms, Vec::new());
        for room in command.change.rooms() {
            self.overtaking_commands.record(key, room, false, at_ms);
            if let Some(is_due) = due.get_mut(room).and_then(|it| it.get_mut(&key)) {
                *is_due = false;
            } else if is_missed && self.member(key).had_joined(room, at_ms) {
                if self.sockets[key.index]
                    .join_log
                    .rejoin_after_removal(room, at_ms)
                {
                    self.write_recovery_record(key);
                } else {
                    due.entry(room).or_default().insert(key, false);
                    lost.push(room.clone());
                }
            }
        }
        if is_missed {
            self.apply_action_to_sockets(&[key], &SocketAction::Leave(lost));
        }
    }

    /// Applies a peer's action. If it has waited out the outage, it spares what has happened since.
    pub(super) fn apply_action_after_outage(
        &mut self,
        keys: &[SocketKey],
        action: &SocketAction,
        ActionTime {
            issued_ms,
            is_unconfirmed,
        }: ActionTime,
    ) {
        let (is_late, is_join) = (
            self.overtaking_commands.has_overtaken(issued_ms),
            action.is_join(),
        );
        for key in keys {
            let Some(log) = self.sockets.get(*key).map(|it| &it.join_log) else {
                continue;
            };
            let mut action = action.clone();
            match &mut action {
                SocketAction::Join(rooms) | SocketAction::Leave(rooms) => rooms.retain(|room| {
                    let has_rejoined =
                        is_late && !is_join && log.has_subscribed_after(room, issued_ms)
                            || is_unconfirmed && log.joined_ms(room) > issued_ms;
                    self.overtaking_commands
                        .admit(*key, room, is_join, issued_ms)
                        && !has_rejoined
                }),
                _ if (is_late || is_unconfirmed) && log.connected_ms() > issued_ms => continue,
                _ => {}
            }
            self.apply_action_to_sockets(&[*key], &action);
        }
    }
}
