//! The end of OPEN: a quorum stores who holds the slot, then the opener owns it.

use std::collections::BTreeMap;

use super::super::context::Context;
use super::super::owner::Ownership;
use super::super::replica::{Machine, Role};
use super::super::rules::Rule;
use super::super::{Action, Eid, Message, NodeId, QuorumBasis, Reign, Sealed};
use super::{Stage, base};

impl Machine {
    /// Rule *install*: who holds the slot is to be known to a quorum, if it may be.
    pub(super) fn install(&mut self, context: &mut Context) {
        let Role::Opening(opening) = &self.role else {
            return;
        };
        let copied = opening.in_step || context.size() == 1;
        let mut copies = opening.copies(context.id).into_iter();
        let by_voters =
            copies.all(|node| context.is_voter(node)) || !context.rules.keep(Rule::VotersHold);
        if copied && by_voters && base::may_install(&opening.answers, context) {
            self.enter(Stage::Installing, context);
            self.ask_installs(context);
        } else {
            self.finish(false, context);
        }
    }

    pub(super) fn ask_installs(&mut self, context: &mut Context) {
        let Role::Opening(opening) = &mut self.role else {
            return;
        };
        opening.asked_ms = context.now.ms;
        let reign = Reign {
            eid: opening.eid,
            copies: opening.copies(context.id),
        };
        let sealed = under_own_roster(&opening.answers, context);
        let missing = sealed.filter(|node| !opening.installed.contains(node));
        for node in missing.collect::<Vec<_>>() {
            let reign = reign.clone();
            context.send(node, self.slot, Message::Install { reign });
        }
    }

    pub(in super::super) fn on_installed(&mut self, from: NodeId, eid: Eid, context: &mut Context) {
        if let Some(opening) = self.opening(eid)
            && opening.stage == Stage::Installing
        {
            opening.installed.insert(from);
            self.advance(context);
        }
    }

    /// Rule *open*.
    pub(super) fn finish(&mut self, kept: bool, context: &mut Context) {
        let Role::Opening(opening) = std::mem::take(&mut self.role) else {
            return;
        };
        if self.promise != opening.eid {
            return self.abort(context);
        }
        let copies = opening.copies(context.id);
        context.actions.push(Action::Opened {
            slot: self.slot,
            eid: opening.eid,
            copies: copies.clone(),
            kept,
            cut: opening.is_cut,
        });
        context.opened.push(self.slot);
        self.claims.remove(&context.id);
        self.due_since_ms = None;
        if kept {
            self.attempts = 0;
        } else {
            self.back_off(context);
        }
        let (eid, end) = (opening.eid, opening.base_end);
        let size = size(&opening.answers, context);
        let owned = Ownership::new(eid, copies, kept, size, end, context);
        self.role = Role::Open(Box::new(owned));
    }
}

/// How many nodes the cluster has, by what all that were sealed know.
fn size(answers: &BTreeMap<NodeId, Sealed>, context: &Context) -> u64 {
    let sizes = answers.values().filter_map(|sealed| match sealed.basis {
        QuorumBasis::Provisional(size) if context.membership.agreed.is_none() => Some(size),
        _ => None,
    });
    sizes.fold(context.size(), u64::max)
}

/// The nodes that gave their promise under the opener's roster.
fn under_own_roster<'a>(
    answers: &'a BTreeMap<NodeId, Sealed>,
    context: &'a Context,
) -> impl Iterator<Item = NodeId> + 'a {
    let own = context.membership.roster_id();
    let is_own = move |sealed: &Sealed| {
        sealed.basis.roster_id() == own || !context.rules.keep(Rule::FenceSeal)
    };
    let answers = answers.iter().filter(move |(_, sealed)| is_own(sealed));
    answers.map(|(node, _)| *node)
}

/// Whether a quorum of the voters has promised.
pub(super) fn is_quorum_sealed(answers: &BTreeMap<NodeId, Sealed>, context: &Context) -> bool {
    let voters = under_own_roster(answers, context).filter(|node| context.is_voter(*node));
    voters.count() as u64 >= quorum(answers, context)
}

pub(super) fn quorum(answers: &BTreeMap<NodeId, Sealed>, context: &Context) -> u64 {
    size(answers, context) / 2 + 1
}
