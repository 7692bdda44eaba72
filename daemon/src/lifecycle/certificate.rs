//! Polls the certificate files and reloads them when they change, since renewal tools may not
//! signal the node.

use std::time::{Duration, Instant};

use tidings_common::tls::{self, CertFileFingerprints, ServerCert, TlsError};
use tidings_config::TlsPaths;
use tokio::task::JoinHandle;

use crate::node::Node;

/// Interval at which the files are checked.
pub(super) const CERT_POLL_INTERVAL: Duration = Duration::from_secs(5);

/// Time for which invalid files are assumed to be partially written before an error is logged.
const PARTIAL_WRITE_GRACE_PERIOD: Duration = Duration::from_secs(12);

/// Timeout for reading the files.
const READ_TIMEOUT: Duration = Duration::from_secs(4);

/// Polling state of the certificate files.
#[derive(Default)]
pub(super) struct CertificateWatcher {
    /// The last failure to load the certificate: the files' metadata, when it was first seen, and
    /// whether the error was logged.
    last_failure: Option<(CertFileFingerprints, Instant, bool)>,
    /// The read in progress, if any.
    pending_read: Option<JoinHandle<Option<CertificateReadResult>>>,
}

/// Metadata of the changed certificate files, and the result of loading them.
type CertificateReadResult = (CertFileFingerprints, Result<Option<ServerCert>, TlsError>);

impl CertificateWatcher {
    /// Installs the certificate if its files have changed. If they are invalid, the old certificate
    /// stays in use and the next poll retries.
    pub(super) async fn reload_if_changed(&mut self, tls: Option<&TlsPaths>, node: &Node) {
        let (Some(tls), Some(served)) = (tls.cloned(), &node.certificate.server_cert) else {
            return;
        };
        let before = served.load().file_fingerprints;
        let read = self.pending_read.get_or_insert_with(|| {
            tokio::task::spawn_blocking(move || {
                let found = CertFileFingerprints::read(&tls);
                (found != before).then(|| (found, tls::load_server_cert(Some(&tls))))
            })
        });
        // After a timeout the same read is awaited again, so a hung disk blocks only one thread.
        let Ok(read) = tokio::time::timeout(READ_TIMEOUT, read).await else {
            return;
        };
        self.pending_read = None;
        let Ok(changed) = read else { return };
        let Some((found, read)) = changed else {
            self.last_failure = None;
            node.certificate.metrics.mark_files_usable();
            return;
        };
        match read {
            Ok(Some(renewed)) => {
                self.last_failure = None;
                install_certificate(node, renewed);
            }
            Ok(None) => {}
            Err(error) => self.record_failure(found, &error, node),
        }
    }

    fn record_failure(&mut self, found: CertFileFingerprints, error: &TlsError, node: &Node) {
        let (since, mut is_logged) = match self.last_failure {
            Some((marks, since, is_logged)) if marks == found => (since, is_logged),
            _ => (Instant::now(), false),
        };
        if !is_logged && since.elapsed() >= PARTIAL_WRITE_GRACE_PERIOD {
            is_logged = true;
            node.certificate.metrics.record_failure();
            tracing::error!(%error, "failed to load the changed certificate files; still serving the old certificate");
        }
        self.last_failure = Some((found, since, is_logged));
    }
}

fn install_certificate(node: &Node, renewed: ServerCert) {
    let (starts, expires) = renewed
        .validity
        .map(|it| (it.not_before, it.not_after))
        .unzip();
    tracing::info!(
        starts,
        expires,
        "certificate files changed; now serving the new certificate"
    );
    node.certificate.install(renewed);
}
