//! PURE: decides who may be in a room, from its name and the channels of its namespace.
//!
//! Backends name rooms themselves, so values cannot be escaped, and a name may have several
//! *readings*: `inbox:ann-marie-new` fits `inbox:{user}-{folder}` in two ways. One reading is
//! chosen from the name alone, and decides which user or claim owns the room. Other patterns with
//! the same owner must admit the client too, unless they are wider than the chosen one.
//!
//! **Invariant:** a room that fits any template with `{user}` admits at most one user.

mod leaks;
mod lockouts;
mod owners;
mod sample;

use std::{cmp::Reverse, collections::BTreeMap, sync::LazyLock};

use super::{
    Channel, Hook, HookEvent, ParamRule, RequiredClaims, RoomTemplate, USER_TEMPLATE_VARIABLE,
};

pub(super) use leaks::check_leaks;

/// The room that all sockets of a user join.
pub(super) static USER_ROOM: LazyLock<RoomTemplate> =
    LazyLock::new(|| RoomTemplate::parse("user:{user}").expect("the user room template is valid"));

/// A client whose access is checked.
#[derive(Clone, Copy)]
pub struct Applicant<'a> {
    /// The user, or `None` for a guest.
    pub user: Option<&'a str>,
    /// Returns whether the named claim has a value.
    pub has_claim: &'a dyn Fn(&str, &str) -> bool,
}

/// The channels whose hooks count as having admitted a client.
#[derive(Clone, Copy)]
pub enum Approval<'a> {
    /// All of them, as for a member that a backend has added.
    All,
    /// The channels with these names.
    Channels(&'a [String]),
    /// The channel that a request names, for the one template that gives the room.
    Request(&'a str, &'a RoomTemplate),
}

/// The settings that decide on the rooms of one namespace.
#[derive(Clone, Copy)]
pub struct AccessRules<'a> {
    /// The namespace. Channels and hooks of others are ignored.
    pub namespace: &'a str,
    /// The channels by name.
    pub channels: &'a BTreeMap<String, Channel>,
    /// The hooks, which may guard channels.
    pub hooks: &'a [Hook],
    /// The rule for user ids.
    pub user_id_rule: &'a ParamRule,
}

/// A template, with the channel that lists it.
#[derive(Clone, Copy)]
struct Pattern<'a> {
    template: &'a RoomTemplate,
    /// The channel and its name, or `None` for the user's own room.
    channel: Option<(&'a str, &'a Channel)>,
}

/// One way to read a room name as an expansion of a template.
struct Reading<'a> {
    pattern: Pattern<'a>,
    user: Option<&'a str>,
    /// The values that must be in claims, each after the name of its claim.
    claims: Vec<(&'a str, &'a str)>,
    /// Total length of the values that the client chooses freely.
    free_bytes: usize,
}

impl Channel {
    /// Returns whether the applicant meets the channel's `guests` and `require` settings.
    pub fn admits(&self, applicant: Applicant<'_>) -> bool {
        (applicant.user.is_some() || self.guests)
            && self.require.first_unmet(applicant.has_claim).is_none()
    }

    /// Makes the channel admit nobody. Its rooms keep their class and presence.
    pub(super) fn close(&mut self) {
        (self.require, self.guests) = (RequiredClaims::impossible(), false);
    }

    /// Returns whether a reload has deleted the channel, which remains only for its rooms' guarantees.
    pub fn is_closed(&self) -> bool {
        self.require.is_impossible()
    }

    /// Returns whether a variable of `template` takes its value from a claim.
    pub(super) fn has_claim_variable(&self, template: &RoomTemplate) -> bool {
        let mut rules = template
            .variables()
            .filter_map(|name| self.params.get(name));
        rules.any(|rule| rule.claim.is_some())
    }
}

impl Approval<'_> {
    fn covers(self, channel: &str, template: &RoomTemplate) -> bool {
        match self {
            Self::All => true,
            Self::Channels(names) => names.iter().any(|name| name == channel),
            Self::Request(name, named) => name == channel && named == template,
        }
    }
}

impl<'a> AccessRules<'a> {
    /// Returns whether the applicant may be in `room`. A room that no subscription can name is not
    /// restricted, unless a channel gave it out: that channel is gone, or has become stricter.
    pub fn permits(self, applicant: Applicant<'_>, approval: Approval<'_>, room: &'a str) -> bool {
        let was_granted = matches!(approval, Approval::Channels([_, ..]));
        // A backend's members outlast a deleted channel, whether it is gone or only closed.
        let is_ignored = |pattern: &Pattern<'_>| {
            matches!(approval, Approval::All) && pattern.channel.is_some_and(|it| it.1.is_closed())
        };
        let patterns = self.patterns().filter(|it| !is_ignored(it));
        self.decide(patterns, applicant, approval, room)
            .is_ok_and(|has_reading| has_reading || !was_granted)
    }

    /// Returns whether a member of `room` has the rights of one channel there.
    pub fn lends_rights(
        self,
        channel: &str,
        applicant: Applicant<'_>,
        approval: Approval<'_>,
        room: &'a str,
    ) -> bool {
        let own = self
            .patterns()
            .filter(|it| it.channel.is_some_and(|(name, _)| name == channel));
        own.clone()
            .any(|it| it.template.matches(room) && self.is_open_to(it, applicant, approval))
            && matches!(self.decide(own, applicant, approval, room), Ok(true))
    }

    /// Returns whether a hook can refuse subscriptions to a channel.
    pub fn is_guarded(self, channel: &str) -> bool {
        self.hooks
            .iter()
            .any(|hook| hook.namespace == self.namespace && hook.guards(channel))
    }

    fn has_hook(self, event: HookEvent<'_>) -> bool {
        self.hooks
            .iter()
            .any(|hook| hook.namespace == self.namespace && hook.matches_event(event))
    }

    fn patterns(self) -> impl Iterator<Item = Pattern<'a>> + Clone {
        let channels = self
            .channels
            .iter()
            .filter(move |(_, it)| it.namespace == self.namespace);
        channels.flat_map(|(name, channel)| {
            channel.rooms.iter().map(move |template| Pattern {
                template,
                channel: Some((name, channel)),
            })
        })
    }

    /// Returns whether any subscription can name `room`. Fails with the template that keeps the
    /// applicant out.
    fn decide(
        self,
        patterns: impl Iterator<Item = Pattern<'a>>,
        applicant: Applicant<'_>,
        approval: Approval<'_>,
        room: &'a str,
    ) -> Result<bool, &'a RoomTemplate> {
        let mut readings = Vec::new();
        for pattern in patterns.chain([Pattern {
            template: &USER_ROOM,
            channel: None,
        }]) {
            readings.extend(self.read(pattern, room)?);
        }
        let Some(best) = readings.iter().min_by_key(|it| it.rank()) else {
            return Ok(false);
        };
        let has_say = |other: &&Reading<'_>| {
            std::ptr::eq(*other, best)
                || other.has_same_owner(best)
                    && !other.pattern.template.includes(best.pattern.template)
        };
        for template in readings
            .iter()
            .filter(has_say)
            .map(|it| it.pattern.template)
        {
            // Channels may share a template, as for the viewers and the editors of a document.
            let mut alike = readings
                .iter()
                .filter(|it| it.pattern.template.has_same_shape(template));
            if let Some(other) = alike
                .clone()
                .find(|it| it.user.is_some() && it.user != best.user)
            {
                return Err(other.pattern.template);
            }
            if !alike.any(|it| it.user == best.user && self.admits(it, applicant, approval)) {
                return Err(template);
            }
        }
        Ok(true)
    }

    /// Chooses among one pattern's readings of `room`. Fails if there are too many to try.
    fn read(
        self,
        pattern: Pattern<'a>,
        room: &'a str,
    ) -> Result<Option<Reading<'a>>, &'a RoomTemplate> {
        let mut chosen = None;
        let searched = pattern.template.for_each_split(room, |values| {
            // Ranked first, because validating every split would let a client's separators multiply
            // the work.
            let rank = pattern.rank_split(values);
            if chosen.as_ref().is_none_or(|(best, _)| rank < *best)
                && let Some(reading) = Reading::new(pattern, values, self.user_id_rule)
            {
                chosen = Some((rank, reading));
            }
        });
        searched
            .map(|()| chosen.map(|(_, reading)| reading))
            .ok_or(pattern.template)
    }

    fn admits(
        self,
        reading: &Reading<'_>,
        applicant: Applicant<'_>,
        approval: Approval<'_>,
    ) -> bool {
        let has_claim = |(name, value): &(&str, &str)| (applicant.has_claim)(name, value);
        (reading.user.is_none() || reading.user == applicant.user)
            && reading.claims.iter().all(has_claim)
            && self.is_open_to(reading.pattern, applicant, approval)
    }

    fn is_open_to(
        self,
        pattern: Pattern<'_>,
        applicant: Applicant<'_>,
        approval: Approval<'_>,
    ) -> bool {
        pattern.channel.is_none_or(|(name, channel)| {
            channel.admits(applicant)
                && (approval.covers(name, pattern.template) || !self.is_guarded(name))
        })
    }
}

impl Pattern<'_> {
    /// Orders the ways to split a room name; the lowest is chosen. A separator belongs to the user id
    /// or claim, not to a client's value.
    fn rank_split(&self, values: &[&str]) -> (usize, Reverse<usize>) {
        let (mut free_bytes, mut user_bytes) = (0, 0);
        for (name, value) in self.template.variables().zip(values) {
            match self.channel.and_then(|(_, it)| it.params.get(name)) {
                None => user_bytes = value.len(),
                Some(rule) if rule.claim.is_none() => free_bytes += value.len(),
                Some(_) => {}
            }
        }
        (free_bytes, Reverse(user_bytes))
    }
}

impl<'a> Reading<'a> {
    /// Returns `None` if a value breaks its rule, so that no subscription has this reading.
    fn new(pattern: Pattern<'a>, values: &[&'a str], user_id_rule: &ParamRule) -> Option<Self> {
        let mut reading = Self {
            pattern,
            user: None,
            claims: Vec::new(),
            free_bytes: 0,
        };
        for (name, value) in pattern.template.variables().zip(values) {
            if name == USER_TEMPLATE_VARIABLE {
                reading.user = Some(Some(*value).filter(|it| user_id_rule.allows(it))?);
                continue;
            }
            let rule = pattern.channel?.1.params.get(name)?;
            match &rule.claim {
                _ if !rule.allows(value) => return None,
                Some(claim) => reading.claims.push((claim, value)),
                None => reading.free_bytes += value.len(),
            }
        }
        Some(reading)
    }

    /// Orders the readings of different templates; the lowest is chosen.
    ///
    /// Rooms of users come first, then rooms of claims. A colon is more likely a separator than part
    /// of an id. After that, the template that leaves the least to the client wins.
    fn rank(&self) -> impl Ord + use<> {
        let ids = self.ids();
        let colons: usize = ids.clone().map(|id| id.matches(':').count()).sum();
        let id_bytes: usize = ids.map(str::len).sum();
        let is_unowned = self.user.is_none() && self.claims.is_empty();
        let is_open = self
            .pattern
            .channel
            .is_none_or(|(_, channel)| channel.require.is_empty());
        (
            self.user.is_none(),
            is_unowned,
            colons,
            self.free_bytes,
            id_bytes,
            is_open,
        )
    }

    /// Returns the values that come from a login.
    fn ids(&self) -> impl Iterator<Item = &str> + Clone {
        self.claims.iter().map(|(_, value)| *value).chain(self.user)
    }

    fn has_same_owner(&self, other: &Reading<'_>) -> bool {
        self.user == other.user && self.ids().eq(other.ids())
    }
}

#[cfg(test)]
mod tests;
