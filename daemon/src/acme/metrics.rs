//! What operators see of the certificate's making.

use std::{fmt, sync::Mutex};

use super::{schedule::Tries, store::Order};
use crate::{app::accounts::rfc3339, locks::lock};

/// What the CA has yet to do for an order; shown in plain words.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Awaited {
    /// When the order was made, Unix seconds.
    pub(crate) since: i64,
    /// Whether the CA has seen that the domains lead here.
    pub(crate) is_proved: bool,
}

impl fmt::Display for Awaited {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let since = u64::try_from(self.since).unwrap_or_default();
        let what = match self.is_proved {
            true => "to issue the certificate",
            false => "to see that the domains lead here, for the certificate",
        };
        let since = rfc3339(since.saturating_mul(1000));
        write!(f, "the CA {what} ordered at {since}")
    }
}

#[derive(Debug)]
pub(super) struct Figures(Mutex<View>);

/// How it stands.
#[derive(Clone, Debug, Default)]
pub(crate) struct View {
    /// Certificates that were issued since the start.
    pub(crate) issued: u64,
    /// Attempts that have failed since the start.
    pub(crate) failed: u64,
    /// Those that have failed in a row.
    pub(crate) failures: u32,
    /// When the CA is asked next, Unix seconds.
    pub(crate) next: i64,
    /// Why the last attempt failed, if it did.
    pub(crate) message: Option<String>,
    /// What the CA has yet to do, if an order is under way.
    pub(crate) awaited: Option<Awaited>,
    /// What the log has named of that.
    logged: Option<Awaited>,
    /// The CA's page about when it wants the certificate renewed, if it names one.
    pub(crate) explanation: Option<String>,
}

impl Figures {
    /// Begins with what an earlier run has left.
    pub(super) fn new(tries: Tries, order: Option<&Order>) -> Self {
        let message = (tries.failures > 0).then(|| "failed before the last start".to_owned());
        Self(Mutex::new(View {
            failures: tries.failures,
            next: tries.next,
            message,
            awaited: order.map(Order::awaited),
            ..View::default()
        }))
    }

    /// The CA has something to do. Whether that belongs into the log: once, and only if it `is_slow`.
    pub(super) fn awaits(&self, awaited: Awaited, is_slow: bool) -> bool {
        let mut counts = lock(&self.0);
        counts.awaited = Some(awaited);
        let is_new = is_slow && counts.logged != Some(awaited);
        if is_new {
            counts.logged = Some(awaited);
        }
        is_new
    }

    /// There is no order any more.
    pub(super) fn awaits_nothing(&self) {
        lock(&self.0).awaited = None;
    }

    /// The order goes its way, whatever went wrong before.
    pub(super) fn waits(&self) {
        lock(&self.0).message = None;
    }

    pub(super) fn explained(&self, page: Option<&str>) {
        lock(&self.0).explanation = page.map(str::to_owned);
    }

    pub(super) fn issued(&self) {
        let mut counts = lock(&self.0);
        counts.issued += 1;
        counts.failures = 0;
        counts.message = None;
        counts.awaited = None;
    }

    pub(super) fn failed(&self, failures: u32, message: String) {
        let mut counts = lock(&self.0);
        counts.failed += 1;
        counts.failures = failures;
        counts.message = Some(message);
    }

    pub(super) fn next(&self, next: i64) {
        lock(&self.0).next = next;
    }

    pub(super) fn view(&self) -> View {
        lock(&self.0).clone()
    }
}
