//! The node's current TLS certificate, which is replaced on renewal.

use super::{CertificateMetrics, ServerCert};
use crate::{clock::now_ms, reloadable::Reloadable};

/// The node's current server certificate and its metrics.
pub struct CertificateHolder {
    /// Certificate presented to clients. `None` if TLS is disabled.
    pub server_cert: Option<Reloadable<ServerCert>>,
    /// Counters of renewals and failures.
    pub metrics: CertificateMetrics,
    /// Whether the certificate comes from an ACME CA, and so may not have been issued yet.
    is_acme_managed: bool,
}

impl CertificateHolder {
    /// Creates the holder with the certificate available at startup.
    pub fn new(current: Option<ServerCert>, is_acme_managed: bool) -> Self {
        let metrics = CertificateMetrics::default();
        if current.as_ref().is_some_and(|it| it.validity.is_some()) {
            metrics.record_renewal();
        }
        Self {
            server_cert: current.map(Reloadable::new),
            metrics,
            is_acme_managed,
        }
    }

    /// Installs a renewed certificate for all new connections.
    pub fn install(&self, renewed: ServerCert) {
        if let Some(current) = &self.server_cert {
            self.metrics.record_renewal();
            current.replace(renewed);
            self.warn_if_invalid();
        }
    }

    /// Logs a warning if there is no currently valid certificate.
    pub fn warn_if_invalid(&self) {
        if self.is_missing_or_invalid() {
            tracing::warn!("no currently valid certificate: clients cannot connect over TLS");
        }
    }

    /// Returns whether TLS is enabled but no certificate is currently valid.
    pub fn is_missing_or_invalid(&self) -> bool {
        let now = (now_ms() / 1000) as i64;
        self.server_cert
            .as_ref()
            .is_some_and(|current| match current.load().validity {
                Some(validity) => !validity.contains(now),
                None => self.is_acme_managed,
            })
    }
}
