//! PURE: one sender's unfinished commands, and when the parked ones start.

mod early;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use tokio::time::Instant;

use super::footprint::{Clients, Footprint, Kind};
use crate::{
    hub::{
        audience::Audience,
        order::{ORDER_TIMEOUT, OrderTimeout},
    },
    shard::target::Recipient,
};

/// Number of recipients at which a lookup takes no further commands, to keep its response small.
const MAX_LOOKUP_RECIPIENTS: usize = 1024;

/// Time that a command gets even during a failure, because its own slot may be well.
const MIN_TIMEOUT: Duration = Duration::from_millis(10);

/// Increases in the order of submission.
pub(super) type CommandId = u64;

pub(super) struct Schedule<C> {
    /// The commands that are parked or in flight.
    entries: BTreeMap<CommandId, Entry>,
    parked: BTreeMap<CommandId, Parked<C>>,
    joins: BTreeSet<CommandId>,
    last_id: CommandId,
    last_timeout_at: Option<Instant>,
}

struct Entry {
    footprint: Footprint,
    submitted_at: Instant,
    /// When later commands stop waiting for it. `None` until it has started.
    deadline: Option<Instant>,
}

struct Parked<C> {
    command: C,
    /// The oldest command that may still delay this one. A reason to wait never comes back.
    blocker: CommandId,
    has_timed_out: bool,
    /// Whether the command's appends have started ahead of its turn.
    is_appended: bool,
}

/// A command that may start.
pub(super) struct Ready<C> {
    pub(super) id: CommandId,
    pub(super) command: C,
    /// Present if it has stopped waiting for an earlier command.
    pub(super) timeout: Option<OrderTimeout>,
}

/// The state of one pass over the parked commands, and what may unblock those that stay.
#[derive(Default)]
pub(super) struct Pass {
    next_id: CommandId,
    /// Whether an append waits for an action that is overdue.
    is_stalled: bool,
    pub(super) deadline: Option<Instant>,
    pub(super) needs_lookup: bool,
}

/// A request for the clients of some commands.
pub(super) struct Lookup {
    ids: Vec<CommandId>,
    /// Sorted.
    pub(super) recipients: Arc<[Recipient]>,
}

impl<C> Schedule<C> {
    pub(super) fn new() -> Self {
        Self {
            entries: BTreeMap::new(),
            parked: BTreeMap::new(),
            joins: BTreeSet::new(),
            last_id: 0,
            last_timeout_at: None,
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Returns when the oldest parked command was submitted.
    pub(super) fn parked_since(&self) -> Option<Instant> {
        Some(self.entries[self.parked.keys().next()?].submitted_at)
    }

    pub(super) fn parked_commands(&mut self) -> impl Iterator<Item = &mut C> {
        self.parked.values_mut().map(|it| &mut it.command)
    }

    /// Adds a command that has not started.
    pub(super) fn park(&mut self, mut footprint: Footprint, command: C, now: Instant) {
        for id in &self.joins {
            footprint.include_joiners_of(&self.entries[id].footprint);
        }
        let id = self.insert(footprint, now);
        self.parked.insert(
            id,
            Parked {
                command,
                blocker: 0,
                has_timed_out: false,
                is_appended: false,
            },
        );
    }

    /// Adds a command, which the caller then reports to `on_started`.
    pub(super) fn insert(&mut self, footprint: Footprint, now: Instant) -> CommandId {
        self.last_id += 1;
        self.joins
            .extend((footprint.kind == Kind::Join).then_some(self.last_id));
        self.entries.insert(
            self.last_id,
            Entry {
                footprint,
                submitted_at: now,
                deadline: None,
            },
        );
        self.last_id
    }

    /// Takes the next command that may start. Report it to `on_started` or `on_finished`.
    pub(super) fn take_ready(&mut self, pass: &mut Pass, now: Instant) -> Option<Ready<C>> {
        let mut candidates = self.parked.range_mut(pass.next_id..);
        let id = candidates
            .find_map(|(id, it)| (!it.is_blocked(*id, &self.entries, pass, now)).then_some(*id))?;
        pass.next_id = id;
        let Parked {
            command,
            has_timed_out,
            ..
        } = self.parked.remove(&id)?;
        let timeout = has_timed_out.then(|| {
            self.last_timeout_at = Some(now);
            match self.entries[&id].footprint.kind.is_action() {
                true => OrderTimeout::Action,
                false => OrderTimeout::Emit,
            }
        });
        Some(Ready {
            id,
            command,
            timeout,
        })
    }

    pub(super) fn on_started(&mut self, id: CommandId, now: Instant) {
        // During a failure the time parked counts too, so that the timeouts do not add up.
        let is_failing = self
            .last_timeout_at
            .is_some_and(|at| now < at + ORDER_TIMEOUT);
        if let Some(entry) = self.entries.get_mut(&id) {
            let since = if is_failing { entry.submitted_at } else { now };
            entry.deadline = Some((since + ORDER_TIMEOUT).max(now + MIN_TIMEOUT));
        }
    }

    pub(super) fn on_finished(&mut self, id: CommandId) {
        self.entries.remove(&id);
        self.joins.remove(&id);
    }

    /// Starts to look up the clients of the commands for which that has not been done.
    pub(super) fn start_lookup(&mut self) -> Lookup {
        let (mut ids, mut recipients) = (Vec::new(), BTreeSet::new());
        for (id, Entry { footprint, .. }) in &mut self.entries {
            if footprint.clients == Clients::NotLookedUp && recipients.len() < MAX_LOOKUP_RECIPIENTS
            {
                footprint.clients = Clients::Unknown;
                recipients.extend(footprint.recipients.iter().flatten().cloned());
                ids.push(*id);
            }
        }
        Lookup {
            ids,
            recipients: recipients.into_iter().collect(),
        }
    }

    /// Takes the audience of each of a lookup's recipients.
    pub(super) fn on_looked_up(&mut self, lookup: &Lookup, audiences: &[Audience]) {
        let audience_of = |it: &Recipient| {
            let index = lookup.recipients.binary_search(it).ok();
            index.and_then(|at| audiences.get(at)).unwrap_or(&None)
        };
        for id in &lookup.ids {
            if let Some(entry) = self.entries.get_mut(id) {
                entry.footprint.resolve(audience_of);
            }
        }
    }
}

impl<C> Parked<C> {
    fn is_blocked(
        &mut self,
        id: CommandId,
        entries: &BTreeMap<CommandId, Entry>,
        pass: &mut Pass,
        now: Instant,
    ) -> bool {
        let own = &entries[&id].footprint;
        for (
            earlier_id,
            Entry {
                footprint: earlier,
                deadline,
                ..
            },
        ) in entries.range(self.blocker..id)
        {
            let awaits = |shares_clients| match deadline {
                Some(_) => own.awaits_end_of(earlier, shares_clients),
                None => own.awaits_start_of(earlier, shares_clients),
            };
            if !awaits(own.may_share_clients(earlier)) {
                continue;
            }
            // When a node is slow to confirm, access ends first: appends keep waiting for the action,
            // which has a timeout of its own, and later removals pass them.
            let deadline = match *deadline {
                Some(at) if at <= now && earlier.kind.is_action() && own.kind.is_append() => {
                    pass.is_stalled = true;
                    None
                }
                None if pass.is_stalled && own.kind.is_removal() && !earlier.kind.is_action() => {
                    Some(entries[&id].submitted_at + ORDER_TIMEOUT)
                }
                deadline => deadline,
            };
            if deadline.is_some_and(|it| it <= now) {
                self.has_timed_out = true;
                continue;
            }
            self.blocker = *earlier_id;
            pass.deadline = pass.deadline.into_iter().chain(deadline).min();
            pass.needs_lookup |=
                earlier.kind != Kind::Announcement && own.clients == Clients::NotLookedUp;
            return true;
        }
        false
    }
}

#[cfg(test)]
mod tests;
