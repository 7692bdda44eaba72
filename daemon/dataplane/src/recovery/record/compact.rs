//! PURE: the compact form of a saved socket.
//!
//! A record already lists its recoverable rooms with their positions, so this form refers to them
//! by their index in that list.

use std::{borrow::Cow, mem::take, sync::Arc};

use serde::{Deserialize, Serialize};

use super::SavedSocket;
use crate::{
    cursor::{chain::CursorChain, range::HistoryRange},
    login::JoinRow,
    recovery::{
        catch_up::{CatchUp, CatchUpLog},
        skips::SavedCursor,
    },
};

/// A saved socket whose lists of rooms and cursors have been taken out and shortened.
#[derive(Serialize, Deserialize)]
pub(super) struct CompactSocket<'a> {
    rest: SavedSocket<'a>,
    rooms: Vec<RoomRef>,
    joins: Vec<JoinRow<RoomRef>>,
    /// The last number, and the entries.
    catch_ups: Option<(u64, Vec<CatchUpRow>)>,
    cursors: CursorChain,
}

/// The fields of a [`CatchUp`].
type CatchUpRow = (u64, RoomRef, HistoryRange, bool);

#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum RoomRef {
    Index(usize),
    Name(Arc<str>),
}

impl<'a> CompactSocket<'a> {
    /// Shortens a socket, given the rooms that its record lists, in ascending order.
    pub(super) fn new(mut socket: SavedSocket<'a>, listed: &[&str]) -> Self {
        let to_ref = |room: &str| match listed.binary_search(&room) {
            Ok(index) => RoomRef::Index(index),
            Err(_) => RoomRef::Name(room.into()),
        };
        let to_row = |it: &CatchUp| {
            (
                it.number,
                to_ref(&it.room),
                it.range.clone(),
                it.is_incomplete,
            )
        };
        let (join_log, joins) = socket.join_log.split_joins(to_ref);
        socket.join_log = Cow::Owned(join_log);
        Self {
            rooms: socket.rooms.drain(..).map(|it| to_ref(&it)).collect(),
            joins,
            catch_ups: socket
                .catch_ups
                .take()
                .map(|log| (log.last_number, log.entries.iter().map(to_row).collect())),
            cursors: take(&mut socket.cursor).into_chain(),
            rest: socket,
        }
    }

    /// Reverses `new`. Returns `None` if the parts do not fit together.
    pub(super) fn expand(self, listed: &[Arc<str>]) -> Option<SavedSocket<'a>> {
        let to_name = |room| match room {
            RoomRef::Index(index) => listed.get(index).cloned(),
            RoomRef::Name(name) => Some(name),
        };
        let mut socket = self.rest;
        for room in self.rooms {
            socket.rooms.push(String::from(&*to_name(room)?).into());
        }
        socket
            .join_log
            .to_mut()
            .restore_joins(self.joins, to_name)?;
        if let Some((last_number, rows)) = self.catch_ups {
            let entries = rows
                .into_iter()
                .map(|(number, room, range, is_incomplete)| {
                    Some(CatchUp {
                        number,
                        room: to_name(room)?,
                        range,
                        is_incomplete,
                    })
                });
            socket.catch_ups = Some(Cow::Owned(CatchUpLog {
                last_number,
                entries: entries.collect::<Option<_>>()?,
            }));
        }
        socket.cursor = SavedCursor::from_chain(&self.cursors)?;
        Some(socket)
    }
}
