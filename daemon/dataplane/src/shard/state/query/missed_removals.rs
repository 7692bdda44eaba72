//! Applies stored removals that reach this node late, to the memberships that existed at their time.

use std::collections::HashMap;

use super::ShardState;
use crate::{
    event::BROADCAST_ROOM,
    recovery::commands::{SocketChange, SocketCommand, Subject},
    shard::{
        keys::SocketKey,
        target::{SocketAction, SocketSelector},
    },
};

impl ShardState {
    /// Makes the actions up to `issued_ms` count as late, until `expires_ms`.
    pub(crate) fn expect_late_actions(&mut self, issued_ms: u64, expires_ms: u64) {
        self.overtaking_commands
            .record_period(issued_ms, expires_ms);
    }

    /// Applies the removals among `commands`, which are sorted by time. A join only undoes one of
    /// them. Returns whether any socket has changed.
    pub(crate) fn apply_missed_removals(&mut self, commands: &[SocketCommand]) -> bool {
        let mut has_disconnected = false;
        // For each ended membership, whether the last command for it is a join.
        let mut rejoins = HashMap::<(SocketKey, &String), bool>::new();
        // One removal can end the membership by which another selects its sockets.
        let selections = self.select_sockets(commands);
        for (command, selected) in commands.iter().zip(selections) {
            let at_ms = command.period.issued_ms;
            let is_join = matches!(command.change, SocketChange::Join(_));
            let mut selected = if is_join {
                self.find_sockets_at_time_of(command)
            } else {
                selected
            };
            selected.retain(|key| {
                !command
                    .except
                    .iter()
                    .any(|room| self.had_joined(*key, room, at_ms))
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
                    } else if !is_join && self.had_joined(key, room, at_ms) {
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
        issued_ms: u64,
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
                        is_late && !is_join && log.has_subscribed_after(room, issued_ms);
                    self.overtaking_commands
                        .admit(*key, room, is_join, issued_ms)
                        && !has_rejoined
                }),
                _ if is_late && log.connected_ms() > issued_ms => continue,
                _ => {}
            }
            self.apply_action_to_sockets(&[*key], &action);
        }
    }

    /// Returns the sockets of each command, including those that have since left the selecting room.
    fn select_sockets(&self, commands: &[SocketCommand]) -> Vec<Vec<SocketKey>> {
        let mut former_members = HashMap::<&str, Vec<_>>::new();
        let since_ms = commands.first().map_or(0, |it| it.period.issued_ms);
        for key in self.find_sockets(&SocketSelector::all(), |_, _| true) {
            for (room, period) in self.sockets[key.index].join_log.rooms_left_since(since_ms) {
                former_members.entry(room).or_default().push((key, period));
            }
        }
        let select = |command: &SocketCommand| {
            let former = command.subjects.iter().filter_map(|subject| match subject {
                Subject::Member(room) => former_members.get(room.as_str()),
                Subject::User(_) | Subject::Login(_) => None,
            });
            let former = former.flatten().filter(|(key, period)| {
                let namespace = &*self.sockets[key.index].namespace_name;
                period.contains(&command.period.issued_ms)
                    && command.namespace.iter().all(|it| it == namespace)
            });
            let mut found = self.find_sockets_at_time_of(command);
            found.extend(former.map(|(key, _)| *key));
            found
        };
        commands.iter().map(select).collect()
    }

    fn find_sockets_at_time_of(&self, command: &SocketCommand) -> Vec<SocketKey> {
        let at_ms = command.period.issued_ms;
        let mut target = SocketSelector {
            namespace: command.namespace.clone(),
            ..SocketSelector::default()
        };
        for subject in &command.subjects {
            match subject {
                Subject::User(user) => target.users.push(user.clone()),
                Subject::Member(room) if room == BROADCAST_ROOM => target.everybody = true,
                Subject::Member(room) => target.rooms.push(room.clone()),
                // Its revocation closes the connected sockets.
                Subject::Login(_) => {}
            }
        }
        let mut found = self.find_sockets(&target, |socket, room| {
            socket.join_log.joined_ms(room) <= at_ms
        });
        found.retain(|key| self.sockets[key.index].join_log.connected_ms() <= at_ms);
        found
    }

    fn had_joined(&self, key: SocketKey, room: &str, at_ms: u64) -> bool {
        self.sockets.get(key).is_some_and(|socket| {
            let is_member =
                *socket.id == *room || self.rooms.has_member(socket.namespace, room, key.index);
            is_member && socket.join_log.joined_ms(room) <= at_ms
        })
    }
}
