//! PURE: the kinds of events that hooks receive.

/// An event for a hook, or a pattern in `hooks.events`, whose name may end in a wildcard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HookEvent<'a> {
    /// A client asks to connect.
    Connect,
    /// A client has disconnected.
    Disconnect,
    /// A client asks to subscribe to this channel.
    Subscribe(&'a str),
    /// A subscriber needs the initial data of this channel.
    Snapshot(&'a str),
    /// Something has changed in a room of this channel.
    Report(RoomReport, &'a str),
    /// A client has emitted an event of this name.
    Client(&'a str),
}

/// A change in a room that a hook can follow.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RoomReport {
    /// The room has its first member.
    Occupied,
    /// The room has lost its last member.
    Empty,
    /// A user has joined.
    Joined,
    /// A user has left.
    Left,
}

impl RoomReport {
    pub(crate) const ALL: [Self; 4] = [Self::Occupied, Self::Empty, Self::Joined, Self::Left];

    /// Returns the part of the event's name before the colon.
    pub(super) fn prefix(self) -> &'static str {
        match self {
            Self::Occupied => "room-occupied",
            Self::Empty => "room-empty",
            Self::Joined => "user-joined",
            Self::Left => "user-left",
        }
    }

    pub(super) fn opposite(self) -> Self {
        match self {
            Self::Occupied => Self::Empty,
            Self::Empty => Self::Occupied,
            Self::Joined => Self::Left,
            Self::Left => Self::Joined,
        }
    }

    pub(super) fn needs_presence(self) -> bool {
        matches!(self, Self::Joined | Self::Left)
    }
}

impl<'a> HookEvent<'a> {
    /// Parses the name that an event has in settings and requests.
    pub fn parse(name: &'a str) -> Self {
        match (name, name.split_once(':')) {
            ("connect", _) => Self::Connect,
            ("disconnect", _) => Self::Disconnect,
            (_, Some(("subscribe", channel))) => Self::Subscribe(channel),
            (_, Some(("snapshot", channel))) => Self::Snapshot(channel),
            (_, Some((prefix, channel))) => {
                let report = RoomReport::ALL.into_iter().find(|it| it.prefix() == prefix);
                report.map_or(Self::Client(name), |it| Self::Report(it, channel))
            }
            _ => Self::Client(name),
        }
    }

    /// Returns the events with which a hook can refuse a subscription to `channel`.
    pub fn guards_of(channel: &'a str) -> [Self; 2] {
        [Self::Subscribe(channel), Self::Snapshot(channel)]
    }

    /// Returns whether a client may send an event of this name to a hook.
    pub fn may_come_from_client(self) -> bool {
        match self {
            Self::Subscribe(_) | Self::Client(_) => true,
            Self::Connect | Self::Disconnect | Self::Snapshot(_) | Self::Report(..) => false,
        }
    }

    /// Returns the channel whose subscriptions the event's hook can refuse.
    pub(super) fn guarded_channel(self) -> Option<&'a str> {
        match self {
            Self::Subscribe(channel) | Self::Snapshot(channel) => Some(channel),
            Self::Connect | Self::Disconnect | Self::Report(..) | Self::Client(_) => None,
        }
    }

    /// Returns whether this pattern matches `event`. A wildcard stays within its kind: a hook for
    /// all client events (`*`) should not be asked to authorize subscriptions.
    pub(super) fn matches(self, event: Self) -> bool {
        match self {
            Self::Connect | Self::Disconnect => self == event,
            Self::Subscribe(pattern) => {
                matches!(event, Self::Subscribe(name) if matches_name(pattern, name))
            }
            Self::Snapshot(pattern) => {
                matches!(event, Self::Snapshot(name) if matches_name(pattern, name))
            }
            Self::Report(report, pattern) => {
                matches!(event, Self::Report(it, name) if it == report && matches_name(pattern, name))
            }
            Self::Client(pattern) => {
                matches!(event, Self::Client(name) if matches_name(pattern, name))
            }
        }
    }
}

impl From<HookEvent<'_>> for String {
    fn from(event: HookEvent<'_>) -> Self {
        match event {
            HookEvent::Connect => "connect".to_owned(),
            HookEvent::Disconnect => "disconnect".to_owned(),
            HookEvent::Subscribe(channel) => ["subscribe:", channel].concat(),
            HookEvent::Snapshot(channel) => ["snapshot:", channel].concat(),
            HookEvent::Report(report, channel) => [report.prefix(), ":", channel].concat(),
            HookEvent::Client(name) => name.to_owned(),
        }
    }
}

pub(super) fn matches_name(pattern: &str, name: &str) -> bool {
    pattern
        .strip_suffix('*')
        .map_or(pattern == name, |start| name.starts_with(start))
}
