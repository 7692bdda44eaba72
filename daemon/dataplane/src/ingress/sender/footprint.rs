//! PURE: what a command affects, and which earlier commands it must follow.

use crate::{
    hub::audience::{Audience, short_hash},
    shard::target::Recipient,
};

/// Number of rooms and users above which a command counts as affecting everybody.
const MAX_RECIPIENTS: usize = 64;

/// The type of a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// An event or packet. Conflated values and acknowledgements do not follow appends.
    Emit {
        is_logged: bool,
        follows_appends: bool,
    },
    Join,
    Leave,
    Disconnect,
    /// A message to linked servers, which may react to it on any node.
    Message,
    /// Delays all later commands, and follows none.
    Announcement,
    /// Follows all earlier commands, and delays none.
    Marker {
        is_sync: bool,
    },
}

/// The clients that a command affects.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Clients {
    NotLookedUp,
    /// Possibly everybody: there are too many, or the lookup has not succeeded yet.
    Unknown,
    Known(KeySet),
}

/// Sorted hashes of rooms or connections.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct KeySet(Vec<u32>);

/// All that the order of a command depends on.
#[derive(Clone, Debug)]
pub(super) struct Footprint {
    pub(super) kind: Kind,
    /// The names of its clients; `None` for everybody.
    pub(super) recipients: Option<Vec<Recipient>>,
    pub(super) clients: Clients,
    /// The rooms that select or exclude its clients.
    pub(super) read_rooms: KeySet,
    /// The subset of `read_rooms` that excludes an emit's clients.
    pub(super) excluded_rooms: KeySet,
    /// The rooms that get an emit without the log.
    pub(super) unlogged_rooms: KeySet,
    /// The rooms that it joins or leaves.
    pub(super) changed_rooms: KeySet,
    /// The names, after the first colon, of the rooms that store the event for absent clients.
    pub(super) stored_under: KeySet,
    /// Whether it reaches linked servers, whose own sockets are unknown.
    pub(super) reaches_servers: bool,
    pub(super) confirmation: Confirmation,
    /// Whether a join need not wait for its rooms' appends. Linked servers often emit after each
    /// client's join, which would otherwise admit one client per round trip.
    pub(super) may_get_earlier_events: bool,
}

/// The later commands that await an action's confirmation. Affected stored emits always do.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Confirmation {
    /// A linked server's other commands reach every node behind the action.
    Nobody,
    /// The action is stored with its time, which a join that undoes it must exceed.
    Joins,
    /// Also messages and syncs, after which another sender may emit to its rooms.
    Messages,
    /// A backend's emits reach only the nodes that are known to have members.
    AllAffected,
}

impl Footprint {
    /// Returns the footprint of a command without clients.
    pub(super) fn new(kind: Kind) -> Self {
        Self {
            kind,
            recipients: Some(Vec::new()),
            clients: Clients::Known(KeySet::default()),
            read_rooms: KeySet::default(),
            excluded_rooms: KeySet::default(),
            unlogged_rooms: KeySet::default(),
            changed_rooms: KeySet::default(),
            stored_under: KeySet::default(),
            reaches_servers: false,
            confirmation: Confirmation::Nobody,
            may_get_earlier_events: false,
        }
    }

    pub(super) fn of_message() -> Self {
        Self {
            reaches_servers: true,
            ..Self::new(Kind::Message)
        }
    }

    /// Adds clients by their names, or everybody.
    pub(super) fn add_recipients(&mut self, more: Option<impl IntoIterator<Item = Recipient>>) {
        self.recipients = self
            .recipients
            .take()
            .zip(more)
            .and_then(|(mut all, more)| {
                all.extend(more.into_iter().take(MAX_RECIPIENTS + 1));
                (all.len() <= MAX_RECIPIENTS).then_some(all)
            });
        self.clients = match self.recipients {
            Some(_) => Clients::NotLookedUp,
            None => Clients::Unknown,
        };
    }

    /// Adds the clients that an unfinished command brings into this one's rooms.
    pub(super) fn include_joiners_of(&mut self, earlier: &Self) {
        if earlier.changes_rooms_of(self) {
            self.add_recipients(earlier.recipients.clone());
        }
    }

    /// Sets the clients from the audience of each recipient.
    pub(super) fn resolve<'a>(&mut self, audience_of: impl Fn(&Recipient) -> &'a Audience) {
        let recipients = self.recipients.iter().flatten();
        let audiences: Option<Vec<_>> = recipients.map(|it| audience_of(it).as_ref()).collect();
        if let Some(audiences) = audiences {
            self.clients = Clients::Known(audiences.into_iter().flatten().copied().collect());
        }
    }

    pub(super) fn may_share_clients(&self, other: &Self) -> bool {
        match (&self.clients, &other.clients) {
            (Clients::Known(own), Clients::Known(theirs)) => own.intersects(theirs),
            (Clients::Known(known), _) | (_, Clients::Known(known)) => !known.0.is_empty(),
            _ => true,
        }
    }

    /// Returns whether this command must wait until an earlier one has started.
    pub(super) fn awaits_start_of(&self, earlier: &Self, shares_clients: bool) -> bool {
        match (earlier.kind, self.kind) {
            (Kind::Marker { .. }, _) | (_, Kind::Announcement) => false,
            (_, Kind::Marker { .. } | Kind::Message) => true,
            _ => {
                shares_clients
                    || (earlier.reaches_servers && self.reaches_servers)
                    || earlier.changes_rooms_of(self)
                    || self.changes_rooms_of(earlier)
                    || earlier.stored_under.intersects(&self.stored_under)
                    || self.awaits_end_of(earlier, false)
            }
        }
    }

    /// Returns whether this command must wait until an earlier one is committed or confirmed.
    pub(super) fn awaits_end_of(&self, earlier: &Self, shares_clients: bool) -> bool {
        match earlier.kind {
            Kind::Announcement => self.kind != Kind::Announcement,
            Kind::Emit { is_logged, .. } => {
                is_logged && self.awaits_commit(earlier, shares_clients)
            }
            Kind::Join | Kind::Leave | Kind::Disconnect => {
                self.awaits_confirmation(earlier, shares_clients)
            }
            Kind::Message | Kind::Marker { .. } => false,
        }
    }

    fn awaits_commit(&self, append: &Self, shares_clients: bool) -> bool {
        match self.kind {
            Kind::Emit { .. } if self.has_same_path_as(append) => false,
            Kind::Emit {
                follows_appends, ..
            } => follows_appends && shares_clients,
            Kind::Join if self.may_get_earlier_events => {
                self.changed_rooms.intersects(&append.excluded_rooms)
            }
            Kind::Join => self.changes_rooms_of(append),
            Kind::Leave | Kind::Disconnect => shares_clients || self.changes_rooms_of(append),
            Kind::Marker { is_sync } => is_sync,
            Kind::Message | Kind::Announcement => false,
        }
    }

    /// Returns whether each client gets both emits from the same room, and so in order.
    pub(super) fn has_same_path_as(&self, other: &Self) -> bool {
        self.kind == other.kind
            && self.recipients.is_some()
            && self.recipients == other.recipients
            && self.read_rooms == other.read_rooms
    }

    fn awaits_confirmation(&self, action: &Self, shares_clients: bool) -> bool {
        let is_affected =
            action.changes_rooms_of(self) || (action.kind == Kind::Disconnect && shares_clients);
        let awaits_all = action.confirmation == Confirmation::AllAffected;
        match self.kind {
            Kind::Emit { is_logged, .. } => {
                is_affected && (is_logged || self.stored_under.len() > 0 || awaits_all)
            }
            Kind::Join | Kind::Leave | Kind::Disconnect => {
                let undoes = self.kind != action.kind
                    && shares_clients
                    && self.changed_rooms.intersects(&action.changed_rooms);
                (awaits_all && (is_affected || undoes))
                    || (undoes
                        && self.kind == Kind::Join
                        && action.confirmation >= Confirmation::Joins)
            }
            Kind::Message | Kind::Marker { is_sync: true } => {
                action.confirmation >= Confirmation::Messages
            }
            Kind::Marker { is_sync: false } | Kind::Announcement => false,
        }
    }

    fn changes_rooms_of(&self, other: &Self) -> bool {
        self.changed_rooms.intersects(&other.read_rooms)
    }
}

impl Kind {
    pub(super) fn is_action(self) -> bool {
        matches!(self, Self::Join | Self::Leave | Self::Disconnect)
    }

    pub(super) fn is_removal(self) -> bool {
        matches!(self, Self::Leave | Self::Disconnect)
    }

    pub(super) fn is_append(self) -> bool {
        matches!(
            self,
            Self::Emit {
                is_logged: true,
                ..
            }
        )
    }
}

impl KeySet {
    pub(super) fn of_names(names: impl IntoIterator<Item = impl AsRef<str>>) -> Self {
        names
            .into_iter()
            .map(|it| short_hash(it.as_ref()))
            .collect()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = u32> {
        self.0.iter().copied()
    }

    pub(super) fn contains(&self, key: u32) -> bool {
        self.0.binary_search(&key).is_ok()
    }

    fn len(&self) -> usize {
        self.0.len()
    }

    fn intersects(&self, other: &Self) -> bool {
        let (fewer, more) = if self.len() <= other.len() {
            (self, other)
        } else {
            (other, self)
        };
        fewer.iter().any(|key| more.contains(key))
    }
}

impl FromIterator<u32> for KeySet {
    fn from_iter<I: IntoIterator<Item = u32>>(keys: I) -> Self {
        let mut keys = Vec::from_iter(keys);
        keys.sort_unstable();
        keys.dedup();
        Self(keys)
    }
}
