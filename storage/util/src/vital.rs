//! Ends the process when a task or thread that it needs has failed, so that its supervisor restarts it.
//!
//! A node without its history's driver or its acceptor would go on looking healthy.

use std::{
    future::poll_fn,
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
    pin::pin,
    task::Poll,
};

/// `EX_SOFTWARE` of `sysexits.h`.
const EXIT_CODE: i32 = 70;

/// Runs a task. Exits the process if it panics, or if it returns while `may_end` is false.
pub async fn supervise(
    name: &'static str,
    may_end: impl FnOnce() -> bool,
    work: impl Future<Output = ()>,
) {
    let mut work = pin!(work);
    let mut fault = injected_fault(name);
    let outcome = poll_fn(|context| {
        let poll = || match fault.take() {
            Some(Fault::Panic) => resume_unwind(Box::new(())),
            Some(Fault::End) => Poll::Ready(()),
            None => work.as_mut().poll(context),
        };
        match catch_unwind(AssertUnwindSafe(poll)) {
            Ok(poll) => poll.map(Ok),
            Err(_) => Poll::Ready(Err(())),
        }
    });
    let cause = match outcome.await {
        Ok(()) if may_end() => return,
        Ok(()) => "ended",
        Err(()) => "panicked",
    };
    tracing::error!(task = name, cause, "a vital task has failed; exiting");
    std::process::exit(EXIT_CODE)
}

/// Like [`supervise`], for the body of a thread, which returns only when it is told to.
pub fn supervise_thread(name: &'static str, work: impl FnOnce()) {
    let task = pin!(supervise(name, || true, async { work() }));
    // The task awaits nothing, so one poll runs it to its end.
    let _ = task.poll(&mut std::task::Context::from_waker(std::task::Waker::noop()));
}

enum Fault {
    Panic,
    End,
}

/// Returns the fault that a test has set for a task. Release builds have none.
fn injected_fault(name: &str) -> Option<Fault> {
    if !cfg!(debug_assertions) {
        return None;
    }
    tracing::debug!(task = name, "a vital task has started");
    let is_named_by = |variable| std::env::var(variable).is_ok_and(|it| it == name);
    let panic = is_named_by("PANIC_IN_TASK").then_some(Fault::Panic);
    panic.or(is_named_by("END_OF_TASK").then_some(Fault::End))
}
