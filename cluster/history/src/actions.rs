//! Carries out the actions that the core has decided on: messages, writes, answers, events for the
//! daemon.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::driver::Driver;
use super::events::HistoryEvent;
use super::input::Reply;
use super::metrics::SlotStatus;
use super::order;
use super::{Done, Refused};
use crate::slots::{Action, Body, Claim, Entry, Room, SlotAnswer, SlotNo};

impl Driver {
    /// Does all that is to be done, in order.
    pub(super) fn act(&mut self) {
        loop {
            let actions = self.core.actions();
            if actions.is_empty() {
                break;
            }
            let slot_of = |rid| self.pending.get(&rid).map(|pending| pending.slot);
            let actions = order::as_submitted(actions, slot_of);
            actions.into_iter().for_each(|action| self.act_one(action));
        }
        self.peers.publish();
    }

    fn act_one(&mut self, action: Action) {
        let now_ms = self.now().ms;
        match action {
            Action::Send { to, slot, message } => self.peers.send(to, slot, &message),
            Action::Store {
                slot,
                writes,
                token,
            } => self.disk.store(slot, &writes, token),
            Action::Sync {
                slot,
                promise,
                record,
                token,
            } => self.disk.sync(slot, promise, record, token),
            Action::Membership { membership, token } => {
                self.disk.membership(&membership, token);
                self.membership_changed(*membership);
            }
            Action::Reset { cause } => self.reset = Some(cause),
            Action::Gap { .. } => self.shared.figures.lock().gaps += 1,
            Action::Opening { slot, .. } => self.reigns.opening(slot, now_ms),
            Action::Aborted { slot } => self.reigns.aborted(slot, &self.shared.figures),
            Action::Opened {
                slot,
                eid,
                copies,
                kept,
                cut,
            } => {
                self.shared.figures.lock().cuts += u64::from(cut);
                let (owned, figures) = ((copies.len(), kept), &self.shared.figures);
                self.reigns.opened(slot, owned, now_ms, figures);
                self.peers.opened(slot, Claim { kept, eid });
            }
            Action::Demoted { slot } => self.reigns.demoted(slot),
            Action::Closed { slot } => {
                self.reigns.closed(slot);
                self.peers.closed(slot);
            }
            Action::Epoch { slot, eid } => {
                self.reigns.given_up(slot);
                self.notifier.tell(HistoryEvent::Epoch { slot, eid });
            }
            Action::Renew { slot } => self.notifier.tell(HistoryEvent::Renew { slot }),
            Action::Committed { .. } => {}
            Action::Answer { rid, answer } => self.answered(rid, answer),
            Action::Joined { rid, at, .. } => self.rooms.joined(rid, at),
            Action::Deliver { slot, entries } => {
                if let Err(entries) = self.notifier.deliver(slot, entries) {
                    self.cut_off(slot, &entries);
                }
            }
            Action::Cut { slot, room } => self.cut(slot, room),
            Action::Evicted { pid, home } => {
                self.notifier.tell(HistoryEvent::Evicted { pid, home })
            }
        }
    }

    /// The program does not keep up: it is to pull what these are.
    fn cut_off(&mut self, slot: SlotNo, entries: &[Arc<Entry>]) {
        let now = self.now();
        let rooms = entries.iter().filter_map(|entry| match &entry.body {
            Body::Event { room, .. } => Some(room.clone()),
            Body::Record { .. } => None,
        });
        for room in rooms.collect::<BTreeSet<Room>>() {
            self.core.leave(slot, &room, now);
            self.cut(slot, room);
        }
    }

    fn cut(&mut self, slot: SlotNo, room: Room) {
        if self.rooms.cut(slot, &room) {
            self.shared.figures.lock().rooms_cut += 1;
            self.notifier.tell(HistoryEvent::Cut { slot, room });
        }
    }

    /// What is known of each slot.
    pub(super) fn status(&self) -> Vec<SlotStatus> {
        let status = (0..=SlotNo::MAX).map(|slot| {
            let look = self.core.look(slot);
            SlotStatus {
                slot,
                owner: look.owner.map(|(_, id)| (id, self.peers.name(id).cloned())),
                eid: look.owner.map(|(eid, _)| eid),
                owned: look.owned,
                bytes: look.bytes,
            }
        });
        status.collect()
    }

    fn answered(&mut self, rid: u64, answer: SlotAnswer) {
        let Some(pending) = self.pending.remove(&rid) else {
            return;
        };
        let slot = pending.slot;
        {
            let mut figures = self.shared.figures.lock();
            figures.refused += u64::from(answer == SlotAnswer::Unavailable);
            if let (Reply::Done(_), SlotAnswer::Done { kept, .. }) = (&pending.answer, &answer) {
                figures.kept += u64::from(*kept);
                figures.not_kept += u64::from(!kept);
            }
        }
        match (pending.answer, answer) {
            (
                Reply::Done(to),
                SlotAnswer::Done {
                    position,
                    copies,
                    kept,
                },
            ) => {
                let _ = to.send(Ok(Done {
                    slot,
                    position,
                    copies,
                    kept,
                }));
            }
            (Reply::Done(to), _) => drop(to.send(Err(Refused::Unavailable))),
            (Reply::Answer(to), answer) => drop(to.send(answer)),
        }
    }
}
