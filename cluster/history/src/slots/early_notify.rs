//! What the owner tells the follower ahead of time: answers and events that are its to know once both
//! have stored what they are about.
//!
//! The owner says it with the copy, once it has stored the entries itself. So the follower may act on it
//! as soon as it has stored them, too, and neither waits for one more way there and back.

use std::collections::VecDeque;

use super::context::Context;
use super::owner::Ownership;
use super::replica::{Machine, Role};
use super::rules::Rule;
use super::{Action, Eid, Message, NodeId, Position, SlotAnswer, SlotNo, Slots};

/// Copies of a slot that has a follower.
const COPIES: u8 = 2;

/// What an owner has said ahead, until its follower has what it is about.
#[derive(Clone, Debug, Default)]
pub(super) struct ToldAhead {
    /// Who waits for entries up to here was told.
    upto: u64,
    /// What may have to be said again.
    said: VecDeque<(u64, Message)>,
}

impl ToldAhead {
    /// The follower has all up to a number.
    pub(super) fn copied(&mut self, seq: u64) {
        while self.said.front().is_some_and(|(upto, _)| *upto <= seq) {
            self.said.pop_front();
        }
    }
}

/// What a follower has heard ahead, in order, until it has stored what that is about.
#[derive(Clone, Debug, Default)]
pub(super) struct HeardAhead {
    owner: NodeId,
    eid: Eid,
    /// Up to here this node has stored what the owner has added.
    stored: u64,
    waiting: VecDeque<(u64, Message)>,
}

impl HeardAhead {
    /// What an owner said before the next one no longer matters: whoever waits for it asks again.
    fn begin(&mut self, owner: NodeId, eid: Eid) {
        if self.eid < eid {
            *self = Self {
                owner,
                eid,
                ..Self::default()
            };
        }
    }

    /// The first that waits for nothing more, if so much is stored.
    fn next(&mut self, stored: u64) -> Option<Message> {
        let first = self.waiting.front();
        let is_due = first.is_some_and(|(upto, _)| *upto <= stored);
        let first = is_due.then(|| self.waiting.pop_front());
        first.flatten().map(|(_, message)| message)
    }

    /// Up to which number something waits.
    fn last(&self) -> Option<u64> {
        self.waiting.back().map(|(upto, _)| *upto)
    }

    /// Whether something of a stream waits.
    fn has_of(&self, of: u64) -> bool {
        self.waiting.iter().any(|(_, message)| match message {
            Message::Ahead { fed, .. } => fed.as_ref().is_some_and(|(stream, ..)| *stream == of),
            Message::Fed { stream, .. } => *stream == of,
            _ => false,
        })
    }

    /// The first entry that is still to be taken from the log.
    pub(super) fn first(&self) -> Option<u64> {
        let fed = self
            .waiting
            .iter()
            .filter_map(|(_, message)| match message {
                Message::Ahead { fed, .. } => fed.as_ref()?.2.first().copied(),
                _ => None,
            });
        fed.min()
    }
}

impl Ownership {
    /// The follower, if it takes what is said ahead.
    fn hears_ahead(&self, context: &Context) -> Option<NodeId> {
        let follower = self.follower();
        follower.filter(|it| context.view.hears_ahead.contains(it))
    }
}

impl Machine {
    /// Whether the follower is to be told of something after a number, and takes that ahead.
    pub(super) fn has_news(&self, after: u64, context: &Context) -> bool {
        let Role::Open(owned) = &self.role else {
            return false;
        };
        let Some(follower) = owned.hears_ahead(context) else {
            return false;
        };
        let mut entries = self.log.range(after, self.log.end);
        owned.awaits(follower, after) || entries.any(|it| owned.feeder.feeds_to(follower, it))
    }

    /// Tells the follower what it is to know of all that this node has stored.
    pub(super) fn tell_ahead(&mut self, context: &mut Context) {
        let Role::Open(owned) = &mut self.role else {
            return;
        };
        let Some(follower) = owned.hears_ahead(context) else {
            return;
        };
        let (eid, upto) = (owned.eid, owned.sent_and_stored(context.rules));
        if upto <= owned.copied {
            // It has said that it has all: what it is to know goes with the rest.
            return;
        }
        let position = Position { eid, seq: upto };
        let fed = owned.feeder.feed_ahead(follower, &self.log, position);
        let before = std::mem::replace(&mut owned.ahead.upto, upto);
        let told = owned.take_done(follower, before, upto);
        if fed.is_some() || !told.is_empty() {
            let kept = owned.kept;
            let message = Message::Ahead {
                eid,
                upto,
                kept,
                fed,
                told,
            };
            owned.ahead.said.push_back((upto, message.clone()));
            context.send(follower, self.slot, message);
        }
    }

    /// Says again what belongs to entries that are sent again.
    pub(super) fn tell_ahead_again(&self, context: &mut Context) {
        if let Role::Open(owned) = &self.role
            && let Some(follower) = owned.follower()
        {
            for (_, message) in &owned.ahead.said {
                context.send(follower, self.slot, message.clone());
            }
        }
    }
}

impl Slots {
    /// The owner says what this node may act on once it has stored everything up to a number.
    pub(super) fn on_ahead(&mut self, from: NodeId, slot: SlotNo, ahead: Message) {
        let Message::Ahead { eid, upto, .. } = ahead else {
            return;
        };
        let machine = &mut self.machines[usize::from(slot)];
        if matches!(machine.role, Role::Following(own) if own == eid) {
            machine.heard.begin(from, eid);
            machine.heard.waiting.push_back((upto, ahead));
            self.act_ahead(slot);
        }
    }

    /// The next of a stream, which must not overtake what was said ahead of it.
    pub(super) fn on_fed(&mut self, from: NodeId, slot: SlotNo, fed: Message) {
        let heard = &mut self.machines[usize::from(slot)].heard;
        match (&fed, heard.last()) {
            (Message::Fed { stream, .. }, Some(upto)) if heard.has_of(*stream) => {
                heard.waiting.push_back((upto, fed));
            }
            _ => self.fed(from, slot, fed),
        }
    }

    /// An answer, which must not overtake the event that it is about.
    pub(super) fn on_told(&mut self, slot: SlotNo, rid: u64, answer: SlotAnswer) {
        let heard = self
            .machines
            .get_mut(usize::from(slot))
            .map(|it| &mut it.heard);
        if let (SlotAnswer::Done { position, .. }, Some(heard)) = (&answer, heard)
            && let Some(upto) = heard.last()
            && position.eid == heard.eid
            && position.seq <= upto
        {
            let told = Message::Told { rid, answer };
            return heard.waiting.push_back((upto, told));
        }
        self.told(rid, answer);
    }

    /// This node has stored what an owner has added, up to a number.
    pub(super) fn copy_stored(&mut self, owner: NodeId, slot: SlotNo, eid: Eid, seq: u64) {
        self.context.send(owner, slot, Message::Copied { eid, seq });
        let heard = &mut self.machines[usize::from(slot)].heard;
        heard.begin(owner, eid);
        if heard.eid == eid {
            heard.stored = heard.stored.max(seq);
            self.act_ahead(slot);
        }
    }

    /// Acts on all that no longer waits.
    fn act_ahead(&mut self, slot: SlotNo) {
        loop {
            let machine = &mut self.machines[usize::from(slot)];
            let stored = match self.context.rules.keep(Rule::StoreBeforeHeard) {
                true => machine.heard.stored,
                false => machine.log.end,
            };
            let next = machine.heard.next(stored);
            let owner = machine.heard.owner;
            match next {
                None => return,
                Some(Message::Told { rid, answer }) => self.told(rid, answer),
                Some(ahead @ Message::Ahead { .. }) => self.take_ahead(owner, slot, ahead),
                Some(fed) => self.fed(owner, slot, fed),
            }
        }
    }

    fn take_ahead(&mut self, owner: NodeId, slot: SlotNo, ahead: Message) {
        let Message::Ahead {
            eid,
            upto,
            kept,
            fed,
            told,
        } = ahead
        else {
            return;
        };
        let position = Position { eid, seq: upto };
        self.context.actions.push(Action::Committed {
            slot,
            position,
            kept,
        });
        // Whoever is answered may count on the listeners of its own node having it.
        let log = &self.machines[usize::from(slot)].log;
        let fed = fed.and_then(|(stream, nth, entries)| {
            let whole = |seq| log.entries.get(seq).filter(|entry| !entry.is_stub());
            let entries = entries.iter().map(|seq| whole(seq).cloned());
            Some((stream, nth, entries.collect::<Option<_>>()?))
        });
        // What is trimmed by now leaves a gap in the stream, which is noticed.
        if let Some((stream, nth, entries)) = fed {
            let fed = Message::Fed {
                stream,
                nth,
                cut: Vec::new(),
                entries,
                added: None,
                position,
                more: false,
            };
            self.fed(owner, slot, fed);
        }
        for (rid, seq) in told {
            let log = &self.machines[usize::from(slot)].log;
            let eid = log.chain.name(seq).unwrap_or(eid);
            let answer = SlotAnswer::Done {
                position: Position { eid, seq },
                copies: COPIES,
                kept,
            };
            self.told(rid, answer);
        }
    }
}
