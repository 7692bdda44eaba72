//! The node's current TLS certificate, which is replaced on renewal.

use super::{CertificateMetrics, CertificateNames, ServerCert};
use crate::{clock::now_ms, reloadable::Reloadable};

/// The node's current server certificate and its metrics.
pub struct CertificateHolder {
    /// Certificate presented to clients. `None` if TLS is disabled.
    pub server_cert: Option<Reloadable<ServerCert>>,
    /// Counters of renewals and failures.
    pub metrics: CertificateMetrics,
    /// Whether the certificate comes from an ACME CA, and so may not have been issued yet.
    is_acme_managed: bool,
    /// Names of the last certificate that dropped none. A repeated reload therefore hides no loss,
    /// and undoing a mistake does not count as one.
    expected_names: Reloadable<CertificateNames>,
}

impl CertificateHolder {
    /// Creates the holder with the certificate available at startup.
    pub fn new(current: Option<ServerCert>, is_acme_managed: bool) -> Self {
        let metrics = CertificateMetrics::default();
        if current.as_ref().is_some_and(|it| it.validity.is_some()) {
            metrics.record_renewal();
        }
        let names = current.as_ref().map(|it| it.names.clone());
        Self {
            expected_names: Reloadable::new(names.unwrap_or_default()),
            server_cert: current.map(Reloadable::new),
            metrics,
            is_acme_managed,
        }
    }

    /// Installs a renewed certificate for all new connections.
    pub fn install(&self, renewed: ServerCert) {
        if let Some(current) = &self.server_cert {
            self.metrics.record_renewal();
            let dropped = current.load().names.missing_from(&renewed.names);
            if !dropped.is_empty() {
                tracing::warn!(
                    ?dropped,
                    "the new certificate drops names: clients that use them cannot connect"
                );
            }
            // With ACME, the settings say which names are wanted.
            if self.is_acme_managed
                || self
                    .expected_names
                    .load()
                    .missing_from(&renewed.names)
                    .is_empty()
            {
                self.expected_names.replace(renewed.names.clone());
            }
            current.replace(renewed);
            self.log_current();
        }
    }

    /// Returns the names that reloads have dropped since startup, and that are still not covered.
    pub fn dropped_names(&self) -> Vec<String> {
        let Some(current) = &self.server_cert else {
            return Vec::new();
        };
        self.expected_names
            .load()
            .missing_from(&current.load().names)
    }

    /// Logs the names of the certificate, and a warning if there is no currently valid one.
    pub fn log_current(&self) {
        if let Some(current) = self.server_cert.as_ref().map(Reloadable::load_full)
            && let Some(validity) = current.validity
        {
            let (names, expires) = (current.names.to_string(), validity.not_after);
            tracing::info!(names, expires, "serving a TLS certificate");
        }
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
