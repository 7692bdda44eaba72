//! The certificate that clients are shown, for people and for Prometheus.

use serde_json::{Value, json};

use crate::{acme::Acme, app::accounts::rfc3339, node::Node, prometheus::Page, tls::Lifetime};

/// The certificate, and how the next one comes; null if the node speaks no TLS.
pub(super) fn view(node: &Node) -> Value {
    let Some(tls) = &node.certificate.shown else {
        return Value::Null;
    };
    let lifetime = tls.now().lifetime;
    let (shown, failed) = node.certificate.figures.counts();
    json!({
        "starts": lifetime.and_then(|it| time(it.from)),
        "expires": lifetime.and_then(|it| time(it.until)),
        "shown": shown,
        "failed": failed,
        "acme": node.acme.as_ref().map(acme_view),
    })
}

fn acme_view(acme: &Acme) -> Value {
    let (view, settings) = (acme.view(), acme.settings());
    json!({
        "status": if view.message.is_none() { "ok" } else { "failing" },
        "domains": settings.domains,
        "directory": settings.directory.to_string(),
        "failures": view.failures,
        "message": view.message,
        "waitsFor": view.awaited.map(|awaited| awaited.to_string()),
        "explanation": view.explanation,
        "next": time(view.next),
    })
}

/// Unix seconds; 0 is none.
fn time(seconds: i64) -> Option<String> {
    let seconds = u64::try_from(seconds).ok().filter(|seconds| *seconds > 0)?;
    Some(rfc3339(seconds.saturating_mul(1000)))
}

/// The figures of a node that speaks TLS.
pub(super) fn expose(node: &Node, page: &mut Page) {
    let Some(tls) = &node.certificate.shown else {
        return;
    };
    let (shown, failed) = node.certificate.figures.counts();
    let times = match tls.now().lifetime {
        Some(Lifetime { from, until }) => Some((from, until)),
        // None is shown yet.
        None if node.acme.is_some() => Some((0, 0)),
        // What cannot be read of one that is shown is left out.
        None => None,
    };
    if let Some((from, until)) = times {
        let help = "When the current certificate begins to be valid, Unix time; 0 without one.";
        page.one("tls_certificate_starts_seconds", help, from as f64);
        let help = "When the current certificate expires, Unix time; 0 without one.";
        page.one("tls_certificate_expires_seconds", help, until as f64);
    }
    let help = "Certificates used since the start, the first included.";
    page.one("tls_certificates_total", help, shown as f64);
    let help = "Renewed certificates that cannot be used.";
    page.one("tls_certificates_failed_total", help, failed as f64);
    let help = "1 while the files of [tls] cannot be used and the certificate before stays.";
    let unusable = node.certificate.figures.is_unusable();
    page.one("tls_files_unusable", help, f64::from(unusable));
    let Some(acme) = &node.acme else { return };
    let view = acme.view();
    let help = "Attempts to get a certificate from the CA.";
    let attempts = [
        (["issued"], view.issued as f64),
        (["failed"], view.failed as f64),
    ];
    page.family("acme_attempts_total", help, ["outcome"], attempts);
    let help = "Attempts to get a certificate that have failed in a row.";
    page.one("acme_failures", help, f64::from(view.failures));
    let help = "When the CA is asked next, Unix time.";
    page.one("acme_next_attempt_seconds", help, view.next as f64);
}
