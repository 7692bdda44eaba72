//! PURE: decides which stored commands a returning client has missed.

use std::collections::{BTreeMap, HashSet};

use super::{SocketChange, SocketCommand, Subject};
use crate::{login::JoinLog, recovery::metrics::AttemptResult};

/// The rooms that a client was removed from while offline, each with the time of its first known removal.
pub(in crate::recovery) type MissedRemovals = BTreeMap<String, u64>;

/// A client as its record describes it.
pub(in crate::recovery) struct OfflineClient<'a> {
    pub(in crate::recovery) namespace: &'a str,
    pub(in crate::recovery) user: Option<&'a str>,
    /// The session or device with which it was last connected.
    pub(in crate::recovery) login: Option<&'a str>,
    /// Includes the socket's id and the broadcast room.
    pub(in crate::recovery) rooms: HashSet<&'a str>,
    pub(in crate::recovery) join_log: &'a JoinLog,
}

impl OfflineClient<'_> {
    /// Returns the subjects under which the client's commands are stored.
    pub(in crate::recovery) fn subjects(&self) -> impl Iterator<Item = Subject> {
        let rooms = self
            .rooms
            .iter()
            .map(|it| Subject::Member((*it).to_owned()));
        rooms
            .chain(self.user.map(|it| Subject::User(it.to_owned())))
            .chain(self.login.map(|it| Subject::Login(it.to_owned())))
    }

    /// Returns the removals that the client has missed, or the reason why it cannot recover.
    pub(in crate::recovery) fn assess(
        &self,
        mut commands: Vec<SocketCommand>,
    ) -> Result<MissedRemovals, AttemptResult> {
        commands.retain(|it| {
            it.namespace.iter().all(|name| name == self.namespace)
                && self.join_log.connected_ms() <= it.period.issued_ms
        });
        commands.sort_by_key(SocketCommand::order_key);
        let (mut removed, mut exemptions) = (MissedRemovals::new(), Vec::new());
        for command in &commands {
            let at_ms = command.period.issued_ms;
            // A socket that has left a room later was connected, or has recovered since.
            let was_in = |room: &str| {
                self.rooms.contains(room) && !removed.contains_key(room)
                    || self.join_log.has_left_since(room, at_ms)
            };
            let outcome = match &command.change {
                SocketChange::Join(rooms)
                    if self.is_selected(command, |room| !removed.contains_key(room))
                        && !self.join_log.has_forgotten(at_ms)
                        && rooms.iter().any(|room| !was_in(room)) =>
                {
                    Err(AttemptResult::MissedJoin)
                }
                SocketChange::Join(_) => continue,
                // An earlier repetition of the removal may have found the socket in a room that it has lost.
                _ if !self.is_selected(command, |_| true) => continue,
                SocketChange::Disconnect => Err(AttemptResult::Removed),
                SocketChange::Leave(rooms) => Ok(rooms
                    .iter()
                    .filter(|room| self.had_joined(room, at_ms))
                    .collect::<Vec<_>>()),
            };
            if !command.except.iter().any(|room| was_in(room)) {
                for room in outcome? {
                    removed.entry(room.clone()).or_insert(at_ms);
                }
            } else if !outcome.is_ok_and(|rooms| rooms.is_empty()) {
                exemptions.push(&command.except);
            }
        }
        // For the same reason, the room that exempts the socket may have been lost before the command.
        match exemptions
            .into_iter()
            .flatten()
            .any(|room| removed.contains_key(room))
        {
            true => Err(AttemptResult::UncertainRooms),
            false => Ok(removed),
        }
    }

    fn is_selected(&self, command: &SocketCommand, is_kept: impl Fn(&str) -> bool) -> bool {
        command.subjects.iter().any(|subject| match subject {
            Subject::User(user) => self.user == Some(user),
            Subject::Login(login) => self.login == Some(login),
            Subject::Member(room) => {
                self.had_joined(room, command.period.issued_ms) && is_kept(room)
            }
        })
    }

    fn had_joined(&self, room: &str, at_ms: u64) -> bool {
        self.rooms.contains(room) && self.join_log.joined_ms(room) <= at_ms
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::login::Grantor;
    use crate::recovery::commands::CommandPeriod;

    /// Assesses commands of the form `TIME SUBJECT CHANGE ROOM EXCEPT…` for ann, who connected at 10,
    /// joined `a` at 20 and `b` at 30, and was in `old` from 20 to 40.
    fn assess(lines: &[&str]) -> String {
        let mut join_log = JoinLog::new(10);
        for (room, at_ms) in [("a", 20), ("old", 20), ("b", 30)] {
            join_log.record_join(&room.into(), at_ms, &Grantor::Backend, false);
        }
        join_log.record_leave("old", 40, None);
        let client = OfflineClient {
            namespace: "/",
            user: Some("ann"),
            login: None,
            rooms: HashSet::from(["a", "b", "id"]),
            join_log: &join_log,
        };
        let commands = lines.iter().map(|line| {
            let words: Vec<String> = line.split(' ').map(Into::into).collect();
            let subject = if words[1] == "ann" {
                Subject::User
            } else {
                Subject::Member
            };
            SocketCommand {
                subjects: vec![subject(words[1].clone())],
                namespace: None,
                except: words[4..].to_vec(),
                change: match &*words[2] {
                    "join" => SocketChange::Join(words[3..4].to_vec()),
                    "leave" => SocketChange::Leave(words[3..4].to_vec()),
                    _ => SocketChange::Disconnect,
                },
                period: CommandPeriod {
                    issued_ms: words[0].parse().unwrap(),
                    expires_ms: 0,
                },
            }
        });
        match client.assess(commands.collect()) {
            Ok(removed) => Vec::from_iter(removed.into_keys()).join(" "),
            Err(reason) => format!("{reason:?}"),
        }
    }

    #[test]
    fn command_affects_only_what_preceded_it() {
        for (earliest_ms, command, expected) in [
            (10, "ann disconnect -", "Removed"),
            (20, "ann leave a", "a"),
            (20, "id leave a", "a"),
            (30, "b leave a", "a"),
            (41, "ann leave a old", "a"),
            (10, "ann join new", "MissedJoin"),
            (30, "b join new", "MissedJoin"),
            (41, "ann join old", "MissedJoin"),
        ] {
            assert_eq!(
                assess(&[&format!("{earliest_ms} {command}")]),
                expected,
                "{command}"
            );
            assert_eq!(
                assess(&[&format!("{} {command}", earliest_ms - 1)]),
                "",
                "{command}"
            );
        }
    }

    #[test]
    fn commands_apply_in_the_order_of_their_times() {
        for (commands, expected) in [
            (["50 ann join a", "50 ann join b"], ""),
            (["50 other join new", "50 ann join new b"], ""),
            (["50 a leave a", "50 a join new"], "MissedJoin"),
            (["50 a leave a", "51 a join new"], "a"),
            (["50 ann leave a", "51 ann join a"], "MissedJoin"),
            (["50 ann join a", "51 ann leave a"], "a"),
            (["50 ann leave b", "51 ann leave a b"], "a b"),
            (["50 ann leave a b", "51 ann leave b"], "UncertainRooms"),
        ] {
            assert_eq!(assess(&commands), expected, "{commands:?}");
        }
    }
}
