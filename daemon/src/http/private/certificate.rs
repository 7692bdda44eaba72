//! Status and Prometheus metrics of the TLS certificate.

use tidings_common::{prometheus::MetricsPage, tls::ValidityPeriod};
use tidings_util::timestamp::format_rfc3339;

use crate::{
    acme::AcmeManager,
    http::bodies::health::{AcmeBody, CertificateBody},
    node::Node,
};

/// Returns the status of the certificate and its renewal, or `None` if TLS is disabled.
pub(super) fn status_body(node: &Node) -> Option<CertificateBody> {
    let tls = node.certificate.server_cert.as_ref()?;
    let validity = tls.load().validity;
    let (installed, failed) = node.certificate.metrics.renewal_and_failure_counts();
    Some(CertificateBody {
        starts: validity.and_then(|it| format_time(it.not_before)),
        expires: validity.and_then(|it| format_time(it.not_after)),
        installed,
        failed,
        dropped_names: node.certificate.dropped_names(),
        acme: node.acme_client.as_ref().map(acme_status_body),
    })
}

fn acme_status_body(acme: &AcmeManager) -> AcmeBody {
    let (view, settings) = (acme.status(), acme.settings());
    AcmeBody {
        status: if view.last_error.is_none() {
            "ok"
        } else {
            "failing"
        },
        domains: settings.domains.clone(),
        directory: settings.directory.to_string(),
        failures: view.consecutive_failures,
        message: view.last_error,
        pending_order: view.pending_order.map(|awaited| awaited.to_string()),
        explanation_url: view.renewal_explanation_url,
        next_attempt_at: format_time(view.next_attempt_at),
    }
}

/// Formats Unix seconds as RFC 3339. Returns `None` for 0.
fn format_time(seconds: i64) -> Option<String> {
    let seconds = u64::try_from(seconds).ok().filter(|seconds| *seconds > 0)?;
    Some(format_rfc3339(seconds.saturating_mul(1000)))
}

/// Adds the certificate and ACME metrics to `page`, if TLS is enabled.
pub(super) fn write_metrics(node: &Node, page: &mut MetricsPage) {
    let Some(tls) = &node.certificate.server_cert else {
        return;
    };
    let (installed, failed) = node.certificate.metrics.renewal_and_failure_counts();
    let times = match tls.load().validity {
        Some(ValidityPeriod {
            not_before,
            not_after,
        }) => Some((not_before, not_after)),
        // The CA has not issued a certificate yet.
        None if node.acme_client.is_some() => Some((0, 0)),
        // The certificate could not be parsed, so omit its validity.
        None => None,
    };
    if let Some((from, until)) = times {
        let help = "Start of the current certificate's validity, Unix time; 0 without one.";
        page.add_metric("tls_certificate_starts_seconds", help, from as f64);
        let help = "Expiry of the current certificate, Unix time; 0 without one.";
        page.add_metric("tls_certificate_expires_seconds", help, until as f64);
    }
    let help = "Certificates installed since startup, including the first.";
    page.add_metric("tls_certificates_total", help, installed as f64);
    let help = "Renewed certificates that could not be used.";
    page.add_metric("tls_certificates_failed_total", help, failed as f64);
    let help = "1 while the [tls] files are unusable and the previous certificate stays in use.";
    let unusable = node.certificate.metrics.has_unusable_cert_files();
    page.add_metric("tls_files_unusable", help, f64::from(unusable));
    let Some(acme) = &node.acme_client else {
        return;
    };
    let view = acme.status();
    let help = "Attempts to get a certificate from the CA.";
    let attempts = [
        (["issued"], view.issued_certificate_count as f64),
        (["failed"], view.failed_attempt_count as f64),
    ];
    page.add_family("acme_attempts_total", help, ["outcome"], attempts);
    let help = "Consecutive failed attempts to get a certificate.";
    page.add_metric("acme_failures", help, f64::from(view.consecutive_failures));
    let help = "Time of the next request to the CA, Unix time.";
    page.add_metric(
        "acme_next_attempt_seconds",
        help,
        view.next_attempt_at as f64,
    );
}
