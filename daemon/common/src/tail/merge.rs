//! PURE: combines the reports of one emit. The node that accepts an emit reports it with no
//! recipients, and each shard that delivers it reports its own.

use std::collections::HashMap;

use super::{Kind, Line};

/// Merges the lines of two successive polls. Returns the `held` lines, now complete, and the rest of
/// the `fresh` ones.
pub(super) fn merge(held: Vec<Line>, mut fresh: Vec<Line>) -> (Vec<Line>, Vec<Line>) {
    let has_gap = fresh
        .iter()
        .any(|it| matches!(it.kind, Kind::Dropped | Kind::Unreachable));
    fresh.sort_by_key(|line| line.at_ms);
    let held_count = held.len();
    let mut lines: Vec<Line> = Vec::new();
    let mut index_by_emit = HashMap::new();
    for line in held.into_iter().chain(fresh) {
        let next = lines.len();
        let id = line.emit_id.clone();
        let index = id.map_or(next, |id| *index_by_emit.entry(id).or_insert(next));
        match lines.get_mut(index) {
            Some(first) => combine(first, line),
            None => lines.push(line),
        }
    }
    for line in &mut lines {
        line.partial |= has_gap && line.recipients.is_some();
    }
    let rest = lines.split_off(held_count.min(lines.len()));
    for line in &mut lines {
        line.emit_id = None;
    }
    (lines, rest)
}

fn combine(first: &mut Line, mut other: Line) {
    // The accepting node's report, with no recipients, describes the whole emit.
    if other.recipients == Some(0) {
        std::mem::swap(first, &mut other);
    }
    first.recipients = Some(first.recipients.unwrap_or(0) + other.recipients.unwrap_or(0));
    first.partial |= other.partial;
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(kind: Kind, id: &str, recipients: usize) -> Line {
        Line {
            kind,
            emit_id: Some(id.to_owned()),
            recipients: Some(recipients),
            ..Line::default()
        }
    }

    #[test]
    fn delivery_may_be_collected_before_its_emit() {
        let held = vec![report(Kind::Delivered, "a", 2)];
        let fresh = vec![
            report(Kind::Emit, "a", 0),
            report(Kind::Emit, "b", 0),
            report(Kind::Delivered, "a", 1),
        ];
        let (ready, rest) = merge(held, fresh);
        assert_eq!((ready.len(), rest.len()), (1, 1));
        assert_eq!((ready[0].kind, ready[0].recipients), (Kind::Emit, Some(3)));
    }
}
