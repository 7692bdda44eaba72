//! Applies stored removals that reach this node late, to the memberships that existed at their time.

use std::collections::HashMap;

use super::ShardState;
use crate::{
    recovery::commands::{SocketChange, SocketCommand, Subject},
    shard::{
        keys::SocketKey,
        target::{ActionTime, SocketAction},
    },
};

impl ShardState {
    /// Applies the removals among `commands`, which are sorted by time. A join only undoes one of
    /// them. Returns whether any socket has changed.
    pub(crate) fn apply_missed_removals(&mut self, commands: &[SocketCommand]) -> bool {
        let mut has_disconnected = false;
        // For each ended membership, whether the last command for it is a join.
        let mut rejoins = HashMap::<(SocketKey, &String), bool>::new();
        // One removal can end the membership by which another selects its sockets.
        let selections = self.queries().select_sockets(commands);
        for (command, selected) in commands.iter().zip(selections) {
            let at_ms = command.period.issued_ms;
            let is_join = matches!(command.change, SocketChange::Join(_));
            let mut selected = if is_join {
                self.queries().find_sockets_at_time_of(command)
            } else {
                selected
            };
            selected.retain(|key| {
                !command
                    .except
                    .iter()
                    .any(|room| self.member(*key).had_joined(room, at_ms))
            });
            for key in selected {
                let (SocketChange::Join(rooms) | SocketChange::Leave(rooms)) = &command.change
                else {
                    self.apply_action_to_sockets(
                        &[key],
                        &SocketAction::Disconnect { close: false },
                    );
                    has_disconnected = true;
                    continue;
                };
                let mut lost = Vec::new();
                for room in rooms {
                    self.overtaking_commands.record(key, room, is_join, at_ms);
                    if let Some(is_rejoined) = rejoins.get_mut(&(key, room)) {
                        *is_rejoined = is_join;
                    } else if !is_join && self.member(key).had_joined(room, at_ms) {
                        if self.sockets[key.index]
                            .join_log
                            .rejoin_after_removal(room, at_ms)
                        {
                            self.write_recovery_record(key);
                        } else {
                            rejoins.insert((key, room), false);
                            lost.push(room.clone());
                        }
                    }
                }
                self.apply_action_to_sockets(&[key], &SocketAction::Leave(lost));
            }
            // Emptying a room also ends the memberships that a join would restore.
            if let SocketChange::Leave(rooms) = &command.change {
                for room in rooms
                    .iter()
                    .filter(|it| command.subjects.contains(&Subject::Member((*it).clone())))
                {
                    rejoins
                        .iter_mut()
                        .for_each(|((_, it), is_rejoined)| *is_rejoined &= *it != room);
                }
            }
        }
        for ((key, room), _) in rejoins.iter().filter(|(_, is_rejoined)| **is_rejoined) {
            self.apply_action_to_sockets(&[*key], &SocketAction::Join(vec![(*room).clone()]));
        }
        has_disconnected || !rejoins.is_empty()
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
