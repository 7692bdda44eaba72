//! PURE: the form of commands in the store and between nodes.
//!
//! Each row is the revocation of a session id that no session can have, so every release stores,
//! replicates and sweeps it. Rows with one id merge to the maximum of each field.
//!
//! | id | row |
//! |---|---|
//! | `\1 subject [namespace, room, except]` | a leave, or a disconnect if `room` is null |
//! | `\1 subject [namespace, room, except, time]` | a join, which earlier releases skip |
//! | `\2 epoch is_whole namespace \0 room` | a history deletion |
//! | `\3 hash number` | a part of a *body*: the change and the `except` of a large command |
//!
//! A large command has one row per subject, with no room and with its body's hash as `except`. A node
//! that cannot read the body takes that for a disconnect, so no client recovers what it has lost.

use std::collections::{BTreeMap, HashSet};

use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use tidings_common::utf8::truncate_utf8;
use tidings_history::slots::{Deletion, EpochId, Position};
use tidings_storage::{ReplicatedRecord, Revocation};

use super::{
    CommandPeriod, FROM_SERVER_MARKER, HistoryDeletion, SocketChange, SocketCommand, StoredCommand,
    Subject,
};

use crate::ids::is_socket_id;

pub(in crate::recovery) const SUBJECT_PREFIX: &str = "\u{1}";
pub(in crate::recovery) const DELETION_PREFIX: &str = "\u{2}";
const BODY_PREFIX: &str = "\u{3}";
const BODY_REFERENCE_PREFIX: &str = "\u{1}\u{1}body:";

/// Limit on an `except` that is part of an id, as JSON.
const MAX_INLINE_EXCEPT_BYTES: usize = 1024;
/// Number of rows for each of a command's subjects and rooms, above which it gets a body.
const MAX_ROWS_PER_NAME: usize = 2;
/// The store's limit for the field that holds a part.
const MAX_PART_BYTES: usize = 4096;

/// The end of the id of a subject's row: namespace, room, `except`, and the time of a join.
#[derive(Serialize, Deserialize)]
struct Scope(
    Option<String>,
    Option<String>,
    Vec<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")] Option<u64>,
);

impl StoredCommand {
    pub(crate) fn to_rows(&self) -> Vec<Revocation> {
        match self {
            Self::Sockets(command) => encode_socket_command(command),
            Self::DeleteHistory(deletion) => vec![encode_deletion(deletion)],
        }
    }

    pub(crate) fn to_records(&self) -> impl Iterator<Item = ReplicatedRecord> + use<> {
        self.to_rows().into_iter().map(ReplicatedRecord::Revocation)
    }
}

/// Returns whether a row belongs to a stored command, rather than being a logout.
pub(crate) fn is_command_row(row: &Revocation) -> bool {
    let id = row.session_id.as_deref().unwrap_or_default();
    [SUBJECT_PREFIX, DELETION_PREFIX, BODY_PREFIX]
        .into_iter()
        .any(|prefix| id.starts_with(prefix))
}

/// Returns the start of the ids of a subject's rows. JSON ends unambiguously, so no other subject's
/// ids start with it.
pub(in crate::recovery) fn subject_prefix(subject: &Subject) -> String {
    format!("{SUBJECT_PREFIX}{}", to_json(subject))
}

fn encode_socket_command(command: &SocketCommand) -> Vec<Revocation> {
    let SocketCommand {
        subjects,
        namespace,
        except,
        change,
        period,
    } = command;
    let row = |id, user| Revocation {
        session_id: Some(id),
        user,
        revoked_ms: period.issued_ms,
        expires_ms: period.expires_ms,
    };
    let has_permanent_except = except.iter().all(|it| is_permanent(it));
    let subject_row = |subject: &Subject, room: Option<&String>, listed: &[String]| {
        // Repeated joins may share a row only if they select the same sockets.
        let is_repeatable = has_permanent_except
            && match subject {
                Subject::User(_) | Subject::Login(_) => true,
                Subject::Member(room) => is_permanent(room),
            };
        let join_ms = matches!(change, SocketChange::Join(_)).then_some(if is_repeatable {
            0
        } else {
            period.issued_ms
        });
        let scope = Scope(namespace.clone(), room.cloned(), listed.to_vec(), join_ms);
        row(subject_prefix(subject) + &to_json(&scope), String::new())
    };
    if to_json(except).len() <= MAX_INLINE_EXCEPT_BYTES
        && let Some(pairs) = pair_subjects_with_rooms(command)
    {
        return pairs
            .into_iter()
            .map(|(subject, room)| subject_row(subject, room, except))
            .collect();
    }

    let body = to_json(&(change, except));
    let hash = hash_of(&body);
    let (mut rows, mut rest) = (Vec::new(), &*body);
    while !rest.is_empty() {
        let part = truncate_utf8(rest, MAX_PART_BYTES);
        rows.push(row(
            format!("{BODY_PREFIX}{hash}{:08}", rows.len()),
            part.to_owned(),
        ));
        rest = &rest[part.len()..];
    }
    let reference = [format!("{BODY_REFERENCE_PREFIX}{hash}")];
    rows.extend(subjects.iter().map(|it| subject_row(it, None, &reference)));
    rows
}

/// Returns whether a socket has a room for its whole life: that of its id or user, of everybody, or of all
/// named applications.
fn is_permanent(room: &str) -> bool {
    matches!(room, "" | "\u{1}" | FROM_SERVER_MARKER)
        || room.starts_with("user:")
        || is_socket_id(room)
}

/// Returns `None` if there would be too many pairs.
fn pair_subjects_with_rooms(
    SocketCommand {
        subjects, change, ..
    }: &SocketCommand,
) -> Option<Vec<(&Subject, Option<&String>)>> {
    let (SocketChange::Join(rooms) | SocketChange::Leave(rooms)) = change else {
        return Some(subjects.iter().map(|it| (it, None)).collect());
    };
    let (mut pairs, selected) = (Vec::new(), HashSet::<&Subject>::from_iter(subjects));
    for room in rooms {
        match (change, selected.get(&Subject::Member(room.clone()))) {
            // The room's own members include all others that could leave it.
            (SocketChange::Leave(_), Some(members)) => pairs.push((*members, Some(room))),
            _ => pairs.extend(subjects.iter().map(|it| (it, Some(room)))),
        }
        if pairs.len() > MAX_ROWS_PER_NAME * (subjects.len() + rooms.len()) {
            return None;
        }
    }
    Some(pairs)
}

/// The commands in some subjects' rows.
#[derive(Default)]
pub(in crate::recovery) struct CommandDecoder {
    complete: Vec<SocketCommand>,
    /// By the start of their parts' ids, their time and their namespace.
    awaiting_body: BTreeMap<(String, u64, Option<String>), SocketCommand>,
}

impl CommandDecoder {
    pub(in crate::recovery) fn new(subject_rows: &[Revocation]) -> Self {
        let mut decoder = Self::default();
        for mut command in subject_rows.iter().filter_map(decode_subject_row) {
            let Some(hash) = command
                .except
                .first()
                .and_then(|it| it.strip_prefix(BODY_REFERENCE_PREFIX))
            else {
                decoder.complete.push(command);
                continue;
            };
            let key = (
                format!("{BODY_PREFIX}{hash}"),
                command.period.issued_ms,
                command.namespace.clone(),
            );
            let subjects = std::mem::take(&mut command.subjects);
            decoder
                .awaiting_body
                .entry(key)
                .or_insert(command)
                .subjects
                .extend(subjects);
        }
        decoder
    }

    /// Returns the starts of the ids of the rows that `finish` needs, sorted.
    pub(in crate::recovery) fn body_prefixes(&self) -> Vec<String> {
        let mut prefixes: Vec<_> = self.awaiting_body.keys().map(|it| it.0.clone()).collect();
        prefixes.dedup();
        prefixes
    }

    /// Returns the commands. `parts` must be sorted by id.
    pub(in crate::recovery) fn finish(mut self, parts: &[Revocation]) -> Vec<SocketCommand> {
        for ((prefix, ..), mut command) in self.awaiting_body {
            let parts = parts[parts.partition_point(|it| id_of(it) < &*prefix)..].iter();
            let body: String = parts
                .take_while(|it| id_of(it).starts_with(&prefix))
                .map(|it| &*it.user)
                .collect();
            if prefix.ends_with(&hash_of(&body))
                && let Ok(decoded) = serde_json::from_str(&body)
            {
                (command.change, command.except) = decoded;
            }
            self.complete.push(command);
        }
        self.complete
    }
}

/// Returns `None` for any other row. The change of a large command is only a placeholder.
pub(crate) fn decode_subject_row(row: &Revocation) -> Option<SocketCommand> {
    let mut json = serde_json::Deserializer::from_str(id_of(row).strip_prefix(SUBJECT_PREFIX)?);
    let subject = Subject::deserialize(&mut json).ok()?;
    let Scope(namespace, room, except, join_ms) = Scope::deserialize(&mut json).ok()?;
    let change = match (room, join_ms) {
        (Some(room), Some(_)) => SocketChange::Join(vec![room]),
        (Some(room), None) => SocketChange::Leave(vec![room]),
        (None, _) => SocketChange::Disconnect,
    };
    let period = CommandPeriod {
        issued_ms: row.revoked_ms,
        expires_ms: row.expires_ms,
    };
    Some(SocketCommand {
        subjects: vec![subject],
        namespace,
        except,
        change,
        period,
    })
}

/// A room's repeated deletions in one epoch merge into one row.
fn encode_deletion(
    HistoryDeletion {
        namespace,
        room,
        events,
        value_version,
    }: &HistoryDeletion,
) -> Revocation {
    let (Position { epoch, seq }, is_whole) = (events.up_to, events.is_whole_room);
    let (counter, tiebreaker) = (epoch.counter, epoch.random_tiebreaker);
    Revocation {
        session_id: Some(format!(
            "{DELETION_PREFIX}{counter} {tiebreaker} {is_whole} {namespace}\0{room}"
        )),
        // Padded, so that the text sorts as the numbers do.
        user: format!("{seq:020} {value_version:020}"),
        revoked_ms: events.cutoff_ms,
        expires_ms: events.expires_ms,
    }
}

/// Returns `None` for any other row.
pub(crate) fn decode_deletion(row: &Revocation) -> Option<HistoryDeletion> {
    let mut fields = id_of(row).strip_prefix(DELETION_PREFIX)?.splitn(4, ' ');
    let epoch = EpochId {
        counter: fields.next()?.parse().ok()?,
        random_tiebreaker: fields.next()?.parse().ok()?,
    };
    let is_whole_room = fields.next()?.parse().ok()?;
    let (namespace, room) = fields.next()?.split_once('\0')?;
    let (seq, value_version) = row.user.split_once(' ')?;
    Some(HistoryDeletion {
        namespace: namespace.to_owned(),
        room: room.into(),
        events: Deletion {
            up_to: Position {
                epoch,
                seq: seq.parse().ok()?,
            },
            cutoff_ms: row.revoked_ms,
            is_whole_room,
            expires_ms: row.expires_ms,
        },
        value_version: value_version.parse().ok()?,
    })
}

fn id_of(row: &Revocation) -> &str {
    row.session_id.as_deref().unwrap_or_default()
}

fn hash_of(body: &str) -> String {
    BASE64_URL_SAFE_NO_PAD.encode(&Sha256::digest(body)[..18])
}

fn to_json(value: &impl Serialize) -> String {
    serde_json::to_string(value).expect("strings and numbers serialize")
}

#[cfg(test)]
mod tests;
