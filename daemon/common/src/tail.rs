//! Records a node's activity for `tidings tail` and the admin page, only while somebody watches.
//!
//! Like the log, the watches belong to the process, so every layer can report. Without a watch, a
//! report is one atomic load. Each watch has a bounded buffer that its reader polls; lines that do
//! not fit are dropped and counted.
//!
//! | module | contents |
//! |---|---|
//! | `line` | lines and filters |
//! | `redact` | PURE: removes credentials from texts and payloads |
//! | `merge` | PURE: combines the reports of one emit from all shards and nodes |

mod line;
mod merge;
mod redact;

use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    time::{Duration, Instant},
};

pub use line::{Filter, Kind, Line};
use parking_lot::{Mutex, RwLock};

/// Maximum number of simultaneous watches.
pub const MAX_WATCHES: usize = 16;

/// Size at which a watch's buffer is full.
const MAX_BUFFER_BYTES: usize = 512 << 10;

/// Time without a poll after which a watch ends.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

static WATCHES: RwLock<BTreeMap<String, Watch>> = RwLock::new(BTreeMap::new());

/// Whether `WATCHES` has an entry. Changed only under its write lock.
static IS_WATCHED: AtomicBool = AtomicBool::new(false);

struct Watch {
    filter: Filter,
    polled_at: Instant,
    buffer: Mutex<Buffer>,
    /// The cluster's lines from the previous poll, on the node that the reader polls.
    held_lines: Vec<Line>,
}

#[derive(Default)]
struct Buffer {
    lines: Vec<Line>,
    bytes: usize,
    dropped_count: u64,
}

/// Returns whether anybody watches this node.
#[inline]
pub fn is_watched() -> bool {
    IS_WATCHED.load(Relaxed)
}

/// Returns whether a watch is running with this filter.
pub fn has_watch(id: &str, filter: &Filter) -> bool {
    WATCHES
        .read()
        .get(id)
        .is_some_and(|watch| watch.filter == *filter)
}

/// Adds a line to each watch whose filter `matches`. Calls `build` only if there is space for it.
#[inline]
pub fn record(matches: impl Fn(&Filter) -> bool, build: impl Fn(&Filter) -> Line) {
    if is_watched() {
        record_in_watches(&matches, &build);
    }
}

#[cold]
fn record_in_watches(matches: &dyn Fn(&Filter) -> bool, build: &dyn Fn(&Filter) -> Line) {
    for watch in WATCHES.read().values().filter(|it| matches(&it.filter)) {
        let mut buffer = watch.buffer.lock();
        if buffer.bytes >= MAX_BUFFER_BYTES {
            buffer.dropped_count += 1;
            continue;
        }
        drop(buffer);
        let mut line = build(&watch.filter);
        let bytes = line.truncate_and_measure();
        let mut buffer = watch.buffer.lock();
        buffer.bytes += bytes;
        buffer.lines.push(line);
    }
}

/// Starts or extends a watch, and takes its lines, redacted and labelled with `node`. Returns `None`
/// if there are too many watches.
pub fn poll(id: &str, filter: &Filter, node: &str) -> Option<Vec<Line>> {
    let Buffer {
        mut lines,
        dropped_count,
        ..
    } = take_buffer(id, filter)?;
    if dropped_count > 0 {
        lines.push(Line::new(Kind::Dropped).with_detail(format!(
            "{dropped_count} lines did not fit; filter by user or room to see fewer"
        )));
    }
    for line in &mut lines {
        redact::redact_line(line);
        node.clone_into(&mut line.node);
    }
    Some(lines)
}

fn take_buffer(id: &str, filter: &Filter) -> Option<Buffer> {
    let mut watches = WATCHES.write();
    if let Some(watch) = watches.get_mut(id) {
        watch.polled_at = Instant::now();
        watch.filter.clone_from(filter);
        return Some(std::mem::take(&mut *watch.buffer.lock()));
    }
    if watches.len() >= MAX_WATCHES {
        return None;
    }
    let watch = Watch {
        filter: filter.clone(),
        polled_at: Instant::now(),
        buffer: Mutex::default(),
        held_lines: Vec::new(),
    };
    watches.insert(id.to_owned(), watch);
    IS_WATCHED.store(true, Relaxed);
    let line = Line::new(Kind::Watching).with_detail("earlier activity on this node is not shown");
    Some(Buffer {
        lines: vec![line],
        ..Buffer::default()
    })
}

/// Holds the cluster's `fresh` lines until the next poll, and returns those of the previous one.
/// The delay lets an emit's deliveries be added to its line.
pub fn settle(id: &str, fresh: Vec<Line>) -> Vec<Line> {
    let swap = |lines: Vec<Line>| {
        let mut watches = WATCHES.write();
        watches
            .get_mut(id)
            .map(|watch| std::mem::replace(&mut watch.held_lines, lines))
    };
    let (ready, held) = merge::merge(swap(Vec::new()).unwrap_or_default(), fresh);
    swap(held);
    ready
}

/// Ends the watches that are no longer polled. Call this about once a second.
pub fn expire_watches(now: Instant) {
    if is_watched() {
        let mut watches = WATCHES.write();
        watches.retain(|_, watch| now.duration_since(watch.polled_at) < IDLE_TIMEOUT);
        IS_WATCHED.store(!watches.is_empty(), Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn abandoned_watch_ends_and_costs_nothing() {
        assert!(poll("id", &Filter::default(), "node").is_some());
        assert!(is_watched());
        expire_watches(Instant::now() + IDLE_TIMEOUT);
        assert!(!is_watched());
        record(|_| panic!("filtered"), |_| panic!("built"));
    }
}
