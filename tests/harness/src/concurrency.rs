//! Limits how many tests run nodes at once, so that many test threads on few cores make the tests
//! wait instead of time out.

use std::{
    num::NonZero,
    sync::atomic::{AtomicUsize, Ordering},
    thread,
};

use parking_lot::{Condvar, Mutex};

/// More than one, because tests mostly wait. `tests/run` starts as many threads.
const TESTS_PER_CORE: usize = 4;

static NEXT_TICKET: AtomicUsize = AtomicUsize::new(0);
static ENDED_TESTS: Mutex<usize> = Mutex::new(0);
static TEST_ENDED: Condvar = Condvar::new();

struct Permit;

impl Permit {
    fn acquire() -> Permit {
        let limit = TESTS_PER_CORE * thread::available_parallelism().map_or(1, NonZero::get);
        let ticket = NEXT_TICKET.fetch_add(1, Ordering::Relaxed);
        TEST_ENDED.wait_while(&mut ENDED_TESTS.lock(), |ended| ticket >= *ended + limit);
        Permit
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        *ENDED_TESTS.lock() += 1;
        TEST_ENDED.notify_all();
    }
}

/// Blocks until the calling test may start nodes. The test keeps that permit until it ends.
pub(crate) fn acquire_permit() {
    thread_local! {
        static PERMIT: Permit = Permit::acquire();
    }
    // A test's thread is named after its path. Threads that it starts share its permit.
    if thread::current()
        .name()
        .is_some_and(|name| name.contains("::"))
    {
        PERMIT.with(|_| ());
    }
}
