//! Whether the certificate's files have been renewed: looked at now and then, as whoever renews them
//! may not know how to say so.

use std::time::{Duration, Instant};

use tokio::task::JoinHandle;

use crate::{
    config::TlsPaths,
    node::Node,
    tls::{self, FileStamps, ServerCert, TlsError},
};

/// How often the files are looked at.
pub(super) const CERT_POLL_INTERVAL: Duration = Duration::from_secs(5);

/// How long files that cannot be used may be half written before the log says so.
const PARTIAL_WRITE_GRACE: Duration = Duration::from_secs(12);

/// How long a disk may take.
const READ_TIMEOUT: Duration = Duration::from_secs(4);

/// What is known of the files.
#[derive(Default)]
pub(super) struct CertificateWatcher {
    /// Those that cannot be used: as they are, since when, and whether that was said.
    last_failure: Option<(FileStamps, Instant, bool)>,
    /// They are being read.
    pending_read: Option<JoinHandle<Option<ReadResult>>>,
}

/// Files that are not those shown, and what is in them.
type ReadResult = (FileStamps, Result<Option<ServerCert>, TlsError>);

impl CertificateWatcher {
    /// Shows what the files hold if they have changed. What cannot be used is tried again with each
    /// look, and the old certificate stays.
    pub(super) async fn poll(&mut self, tls: Option<&TlsPaths>, node: &Node) {
        let (Some(tls), Some(served)) = (tls.cloned(), &node.certificate.current) else {
            return;
        };
        let before = served.load().file_stamps;
        let read = self.pending_read.get_or_insert_with(|| {
            tokio::task::spawn_blocking(move || {
                let found = FileStamps::read(&tls);
                (found != before).then(|| (found, tls::acceptor(Some(&tls))))
            })
        });
        // Where a disk hangs one thread waits for it, however often it is looked at.
        let Ok(read) = tokio::time::timeout(READ_TIMEOUT, read).await else {
            return;
        };
        self.pending_read = None;
        let Ok(changed) = read else { return };
        let Some((found, read)) = changed else {
            self.last_failure = None;
            node.certificate.metrics.clear_unusable();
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

    fn record_failure(&mut self, found: FileStamps, error: &TlsError, node: &Node) {
        let (since, mut is_logged) = match self.last_failure {
            Some((marks, since, is_logged)) if marks == found => (since, is_logged),
            _ => (Instant::now(), false),
        };
        if !is_logged && since.elapsed() >= PARTIAL_WRITE_GRACE {
            is_logged = true;
            node.certificate.metrics.record_failure();
            tracing::error!(%error, "the renewed certificate cannot be used; the old one is shown");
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
        "the certificate's files have changed; the new one is shown"
    );
    node.certificate.install(renewed);
}
