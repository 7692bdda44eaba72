//! Limits the nodes that all tests on this machine run at once, so that tests wait for their turn
//! instead of timing out.
//!
//! The limit is a set of file locks, one per node, which the kernel releases when a process ends.
//! A test takes its whole *share* of them before it starts its first node. Scripts do that through
//! the program `tidings-share`.

use std::cell::RefCell;
use std::fs::{self, File, TryLockError};
use std::io::Write;
use std::num::NonZero;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};
use std::{env, thread};

/// Nodes that may run per core. With its clients, a test's node takes a tenth of a core on average.
const NODES_PER_CORE: usize = 8;

/// Directory of the locks. It ignores `TMPDIR`, which differs between tests.
const LOCK_DIR: &str = "/tmp/tidings-test-nodes";

/// Interval at which the waiter whose turn it is looks for free locks.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Interval at which each waiter for the whole limit checks whether all tests have ended.
const IDLE_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Variable for the file in which `tests/run` collects how long each test held its share.
const TIMES_VAR: &str = "TEST_TIMES";

thread_local! {
    static TEST_SHARE: RefCell<Option<TestShare>> = const { RefCell::new(None) };
}

/// A limit on running nodes, common to all processes that use the same directory.
pub struct NodeLimit {
    dir: PathBuf,
    nodes: usize,
}

/// The right to run some nodes, until it is dropped.
pub struct Share {
    _locks: Vec<File>,
}

/// The share of the Rust test that runs on this thread.
struct TestShare {
    name: String,
    nodes: usize,
    /// One entry per started node, which is dead once the node has stopped.
    running: Vec<Weak<()>>,
    taken_at: Instant,
    _share: Share,
}

/// Counts a node as running, until it is dropped.
pub(crate) struct NodeGuard {
    _count: Arc<()>,
}

impl NodeLimit {
    /// Returns the limit of this machine. It follows the process's CPU quota and affinity.
    pub fn of_machine() -> NodeLimit {
        let cores = thread::available_parallelism().map_or(1, NonZero::get);
        NodeLimit::new(Path::new(LOCK_DIR), nodes_for_cores(cores))
    }

    fn new(dir: &Path, nodes: usize) -> NodeLimit {
        if fs::create_dir(dir).is_ok() {
            // Other users' tests add locks too.
            fs::set_permissions(dir, fs::Permissions::from_mode(0o1777))
                .expect("the directory's creator can set its mode");
        }
        let dir = dir.to_owned();
        NodeLimit { dir, nodes }
    }

    /// Blocks until `nodes` more nodes may run. A share above the limit takes the whole limit.
    pub fn take_share(&self, nodes: usize) -> Share {
        let wanted = nodes.min(self.nodes);
        loop {
            if let Some(locks) = self.collect_locks(wanted) {
                return Share { _locks: locks };
            }
            thread::sleep(IDLE_POLL_INTERVAL);
        }
    }

    /// Waits for a turn, and then for `wanted` locks. Returns `None` instead of waiting for all of
    /// them, which would keep the machine nearly idle until its longest test has ended.
    fn collect_locks(&self, wanted: usize) -> Option<Vec<File>> {
        // Only one waiter collects locks, so two cannot block each other, and small shares cannot
        // starve a larger one.
        let turn = self.open_lock("turn");
        turn.lock().expect("failed to wait for a turn");
        let open = |index: usize| self.open_lock(&index.to_string());
        let (mut others, mut held) = (Vec::from_iter((0..self.nodes).map(open)), Vec::new());
        loop {
            let missing = wanted - held.len();
            held.extend(others.extract_if(.., |it| try_lock(it)).take(missing));
            if held.len() == wanted {
                return Some(held);
            } else if wanted == self.nodes {
                return None;
            }
            thread::sleep(POLL_INTERVAL);
        }
    }

    /// Opens a lock. It is a directory, because any user can open one that another has created.
    fn open_lock(&self, name: &str) -> File {
        let path = self.dir.join(name);
        let opened = fs::create_dir_all(&path).and_then(|()| File::open(&path));
        opened.unwrap_or_else(|e| panic!("failed to open the lock {}: {e}", path.display()))
    }
}

impl Drop for TestShare {
    fn drop(&mut self) {
        let Some(path) = env::var_os(TIMES_VAR) else {
            return;
        };
        let (module, _) = self.name.rsplit_once("::").unwrap_or_default();
        let program = env::current_exe().unwrap_or_default();
        let program = program.file_name().unwrap_or_default().to_string_lossy();
        let target = program.split('-').next().unwrap_or_default();
        let seconds = self.taken_at.elapsed().as_secs_f64();
        let line = format!("{target} {module}\t{seconds:.1}\n");
        // The times only inform, and a panic here would abort all tests.
        let file = File::options().append(true).open(path);
        let _ = file.and_then(|mut file| file.write_all(line.as_bytes()));
    }
}

/// Returns the share of a test that needs `cores` cores to itself.
pub fn nodes_for_cores(cores: usize) -> usize {
    cores * NODES_PER_CORE
}

/// Blocks until the calling test may run `nodes` nodes at once, unless it has a share already.
///
/// A node's builder or any other process reserves one node, and a cluster's builder all of its own.
/// A test that runs more than its first reservation calls this before it starts anything.
pub fn reserve_nodes(nodes: usize) {
    // A test's thread is named after its path. Threads that it starts use its share.
    let thread = thread::current();
    let Some(name) = thread.name().filter(|name| name.contains("::")) else {
        return;
    };
    TEST_SHARE.with_borrow_mut(|share| {
        share.get_or_insert_with(|| TestShare {
            _share: NodeLimit::of_machine().take_share(nodes),
            name: name.to_owned(),
            nodes,
            running: Vec::new(),
            taken_at: Instant::now(),
        });
    });
}

/// Like [`reserve_nodes`], for a test that needs `cores` cores to itself.
pub fn reserve_cores(cores: usize) {
    reserve_nodes(nodes_for_cores(cores));
}

/// Counts a node that is about to start. Panics if it exceeds the calling test's share.
pub(crate) fn count_node() -> NodeGuard {
    let count = Arc::new(());
    TEST_SHARE.with_borrow_mut(|share| {
        let Some(share) = share else { return };
        share.running.retain(|node| node.strong_count() > 0);
        share.running.push(Arc::downgrade(&count));
        let (running, reserved) = (share.running.len(), share.nodes);
        assert!(
            running <= reserved,
            "the test runs {running} nodes, but has reserved {reserved}: call `reserve_nodes` first"
        );
    });
    NodeGuard { _count: count }
}

fn try_lock(file: &File) -> bool {
    match file.try_lock() {
        Ok(()) => true,
        Err(TryLockError::WouldBlock) => false,
        Err(TryLockError::Error(e)) => panic!("failed to lock a node's file: {e}"),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};

    use super::*;

    fn count_free_locks(limit: &NodeLimit) -> usize {
        let locks = (0..limit.nodes).map(|index| limit.open_lock(&index.to_string()));
        locks.filter(try_lock).count()
    }

    #[test]
    fn share_holds_its_nodes_until_it_is_dropped() {
        let dir = tempfile::tempdir().unwrap();
        let limit = NodeLimit::new(dir.path(), 5);
        let shares = [limit.take_share(1), limit.take_share(3)];
        assert_eq!(count_free_locks(&limit), 1);
        drop(shares);
        assert_eq!(count_free_locks(&limit), 5);
        let _oversized = limit.take_share(6);
        assert_eq!(count_free_locks(&limit), 0);
    }

    #[test]
    fn competing_shares_stay_within_the_limit_and_all_get_a_turn() {
        let dir = tempfile::tempdir().unwrap();
        let running = AtomicUsize::new(0);
        let run_tests = |nodes| {
            for _ in 0..5 {
                let _share = NodeLimit::new(dir.path(), 4).take_share(nodes);
                assert!(running.fetch_add(nodes, SeqCst) + nodes <= 4);
                thread::sleep(Duration::from_millis(2));
                running.fetch_sub(nodes, SeqCst);
            }
        };
        thread::scope(|scope| {
            for nodes in [1, 1, 2, 3, 3, 4] {
                scope.spawn(move || run_tests(nodes));
            }
        });
    }

    #[test]
    fn wait_for_the_whole_limit_holds_up_no_other_share() {
        let dir = tempfile::tempdir().unwrap();
        let limit = NodeLimit::new(dir.path(), 3);
        let _first = limit.take_share(1);
        assert!(limit.collect_locks(3).is_none());
        assert_eq!(count_free_locks(&limit), 2);
    }

    #[test]
    #[should_panic(expected = "runs 3 nodes, but has reserved 2")]
    fn test_cannot_exceed_its_share() {
        reserve_nodes(2);
        let _first = count_node();
        drop(count_node());
        let _second = count_node();
        // A later reservation would wait while it holds a share, which can deadlock.
        reserve_nodes(3);
        count_node();
    }
}
