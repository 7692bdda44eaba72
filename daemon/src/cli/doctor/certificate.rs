//! Checks the TLS certificate.

use std::{os::unix::fs::MetadataExt, path::Path};

use super::{CheckContext, Finding};
use crate::{
    acme::{StoredStatus, stored_status},
    app::accounts::rfc3339,
    config::TlsPaths,
    tls::{self, TlsError, Validity},
};

const TOPIC: &str = "certificate";

pub(super) fn check(context: &CheckContext) -> Vec<Finding> {
    let config = &context.config;
    if let Some(files) = &config.tls {
        return check_files(files, context.now);
    }
    if !config.acme.domains.is_empty() {
        let stored = stored_status(&config.acme, &config.node.data_dir);
        return vec![assess_acme(&stored, context.node.is_running(), context.now)];
    }
    vec![Finding::ok(TOPIC, "not configured; serving plain HTTP")]
}

fn check_files(files: &TlsPaths, now: i64) -> Vec<Finding> {
    let mut findings = Vec::new();
    findings.push(match tls::acceptor(Some(files)) {
        Ok(served) => {
            let lifetime = served.and_then(|served| served.validity);
            assess_lifetime(
                lifetime,
                now,
                "renew the certificate; the node picks up new files automatically",
            )
        }
        Err(error) => {
            let advice = match error {
                TlsError::Version(_) => {
                    "reissue the certificate with X.509 v3 extensions, such as subjectAltName"
                }
                TlsError::KeyType(_) => "generate a new key and a certificate for it",
                TlsError::File { .. } | TlsError::Mismatch | TlsError::InvalidPair(_) => {
                    "check that both files are PEM, match each other and are readable by the \
                     node's user"
                }
            };
            Finding::problem(TOPIC, error.to_string()).with_advice(advice)
        }
    });
    if let Some(mode) = world_accessible_mode(&files.key) {
        let key = files.key.display();
        let message = format!("tls.key = {key} is accessible to all users (mode {mode:o})");
        findings.push(Finding::warning(TOPIC, message).with_advice(format!("chmod o-rwx {key}")));
    }
    findings
}

fn world_accessible_mode(path: &Path) -> Option<u32> {
    let mode = path.metadata().ok()?.mode() & 0o777;
    (mode & 0o007 != 0).then_some(mode)
}

fn assess_lifetime(lifetime: Option<Validity>, now: i64, advice: &str) -> Finding {
    let format_time = |seconds: i64| {
        let seconds = u64::try_from(seconds).unwrap_or_default();
        rfc3339(seconds.saturating_mul(1000))
    };
    let Some(
        lifetime @ Validity {
            not_before,
            not_after,
        },
    ) = lifetime
    else {
        return Finding::warning(TOPIC, "cannot read the expiry date")
            .with_advice("inspect the certificate with openssl x509 -noout -dates");
    };
    if now < not_before {
        return Finding::problem(
            TOPIC,
            format!("not valid before {}", format_time(not_before)),
        )
        .with_advice("check the system clock; clients reject the certificate until then");
    }
    match not_after - now {
        left if left < 0 => {
            Finding::problem(TOPIC, format!("expired at {}", format_time(not_after)))
                .with_advice(advice)
        }
        _ if lifetime.expires_soon(now) => {
            Finding::warning(TOPIC, format!("expires at {}", format_time(not_after)))
                .with_advice(advice)
        }
        _ => Finding::ok(TOPIC, format!("valid until {}", format_time(not_after))),
    }
}

fn assess_acme(stored: &StoredStatus, is_running: bool, now: i64) -> Finding {
    let advice = "the CA must be able to reach this node on port 443 of every name in acme.domains; see \
         the log for the cause, fix it and run tidings reload";
    if let Some(error) = &stored.certificate_error {
        let message = format!("the stored ACME certificate cannot be used: {error}");
        return Finding::warning(TOPIC, message).with_advice("the node will order a new one");
    }
    let failures = stored.failures;
    if let Some(pending) = stored.pending_order {
        let waiting = format!("waiting for {pending}");
        let Some(lifetime) = stored.lifetime else {
            let found = Finding::warning(TOPIC, format!("none yet: {waiting}"));
            return found.with_advice(match pending.is_validated {
                true => "the node fetches it once it is issued; if that takes long, contact the CA",
                false => advice,
            });
        };
        let mut found = assess_lifetime(Some(lifetime), now, advice);
        found.message = format!("{}; renewal in progress: {waiting}", found.message);
        return found;
    }
    match stored.lifetime {
        None if failures > 0 => {
            let message = format!("none yet: {failures} attempts to obtain one have failed");
            Finding::problem(TOPIC, message).with_advice(advice)
        }
        None if is_running => Finding::warning(TOPIC, "none yet").with_advice(advice),
        None => Finding::ok(TOPIC, "none yet: the node will order one when it starts"),
        Some(lifetime) if failures > 0 => {
            let mut found = assess_lifetime(Some(lifetime), now, advice);
            found.message = format!("{}; renewal has failed {failures} times", found.message);
            if found.severity == super::Severity::Ok {
                found = Finding::warning(TOPIC, found.message).with_advice(advice);
            }
            found
        }
        Some(lifetime) => assess_lifetime(Some(lifetime), now, advice),
    }
}

#[cfg(test)]
mod tests {
    use super::super::Severity;
    use super::*;
    use crate::acme::PendingOrder;

    const DAY: i64 = 86_400;

    fn until(not_after: i64) -> Option<Validity> {
        Some(Validity {
            not_before: DAY,
            not_after,
        })
    }

    #[test]
    fn severity_depends_on_remaining_lifetime() {
        let mark = |now| assess_lifetime(until(100 * DAY), now, "").severity;
        assert_eq!(mark(10 * DAY), Severity::Ok);
        assert_eq!(mark(94 * DAY), Severity::Warning);
        assert_eq!(mark(100 * DAY), Severity::Warning);
        assert_eq!(mark(100 * DAY + 1), Severity::Problem);
        assert_eq!(mark(DAY - 1), Severity::Problem);
        assert_eq!(
            assess_lifetime(None, 10 * DAY, "").severity,
            Severity::Warning
        );
    }

    #[test]
    fn acme_severity_depends_on_failed_attempts() {
        let mark = |lifetime, failures, is_running| {
            let stored = StoredStatus {
                lifetime,
                failures,
                pending_order: None,
                certificate_error: None,
            };
            assess_acme(&stored, is_running, 10 * DAY).severity
        };
        assert_eq!(mark(None, 0, false), Severity::Ok);
        assert_eq!(mark(None, 0, true), Severity::Warning);
        assert_eq!(mark(None, 1, true), Severity::Problem);
        assert_eq!(mark(until(100 * DAY), 0, true), Severity::Ok);
        assert_eq!(mark(until(100 * DAY), 2, true), Severity::Warning);
        assert_eq!(mark(until(9 * DAY), 2, true), Severity::Problem);
    }

    #[test]
    fn pending_order_is_reported() {
        let assess = |lifetime, is_validated| {
            let ordered_at = 9 * DAY;
            let stored = StoredStatus {
                lifetime,
                failures: 0,
                pending_order: Some(PendingOrder {
                    ordered_at,
                    is_validated,
                }),
                certificate_error: None,
            };
            assess_acme(&stored, true, 10 * DAY)
        };
        let none = assess(None, true);
        assert_eq!(none.severity, Severity::Warning);
        assert_eq!(
            none.message,
            "none yet: waiting for the CA to issue the certificate ordered at \
             1970-01-10T00:00:00.000Z"
        );
        let next = assess(until(100 * DAY), false);
        assert_eq!(next.severity, Severity::Ok);
        assert!(
            next.message.contains("to validate the domains"),
            "{}",
            next.message
        );
    }
}
