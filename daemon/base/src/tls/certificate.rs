//! The certificate that clients are shown, for as long as the node lives.

use super::{CertificateMetrics, ServerCert};
use crate::{clock::now_ms, reloadable::Reloadable};

/// What clients are shown, if the node speaks TLS, and what operators see of it.
pub struct Certificate {
    /// What clients are shown; none if they do not speak TLS here.
    pub current: Option<Reloadable<ServerCert>>,
    /// What operators see of it.
    pub metrics: CertificateMetrics,
    /// Whether one is on its way, so that there may be none yet.
    is_pending: bool,
}

impl Certificate {
    /// What is shown from the start.
    pub fn new(current: Option<ServerCert>, is_pending: bool) -> Self {
        let metrics = CertificateMetrics::default();
        if current.as_ref().is_some_and(|it| it.validity.is_some()) {
            metrics.record_renewal();
        }
        Self {
            current: current.map(Reloadable::new),
            metrics,
            is_pending,
        }
    }

    /// Shows another one to the clients that come from here on.
    pub fn install(&self, renewed: ServerCert) {
        if let Some(current) = &self.current {
            self.metrics.record_renewal();
            current.replace(renewed);
            self.warn_if_invalid();
        }
    }

    /// Tells the log that clients will refuse what they are shown, or are shown nothing.
    pub fn warn_if_invalid(&self) {
        if self.is_missing_or_invalid() {
            tracing::warn!(
                "there is no certificate that is valid now: clients cannot connect over TLS"
            );
        }
    }

    /// Whether the node speaks TLS and has no certificate that is valid now.
    pub fn is_missing_or_invalid(&self) -> bool {
        let now = (now_ms() / 1000) as i64;
        self.current
            .as_ref()
            .is_some_and(|current| match current.load().validity {
                Some(validity) => !validity.contains(now),
                None => self.is_pending,
            })
    }
}
