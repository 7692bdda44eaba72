//! Checks the TLS certificate.

use std::{os::unix::fs::MetadataExt, path::Path};

use tidings_common::tls::{self, CertificateNames, TlsError, ValidityPeriod};
use tidings_config::TlsPaths;
use tidings_util::timestamp::format_rfc3339;

use super::{CheckContext, Finding};
use crate::acme::{StoredAcmeStatus, read_stored_status};

const CHECK_LABEL: &str = "certificate";

const ACME_ADVICE: &str = "the CA must be able to reach this node on port 443 of every name in \
     acme.domains; see the log for the cause, fix it and run tidings reload";

pub(super) fn check_certificate(context: &CheckContext) -> Vec<Finding> {
    let config = &context.config;
    if let Some(files) = &config.tls {
        let mut findings = check_tls_files(files, context.now_unix_secs);
        findings.extend(check_dropped_names(context));
        return findings;
    }
    if !config.acme.domains.is_empty() {
        let stored = read_stored_status(&config.acme, &config.node.data_dir);
        let is_running = context.node_probe.is_running();
        let status = assess_acme_status(&stored, is_running, context.now_unix_secs);
        let Some(names) = &stored.certificate_names else {
            return vec![status];
        };
        let mut findings = vec![with_names(status, names)];
        findings.extend(assess_acme_coverage(
            names,
            &config.acme.domains,
            is_running,
        ));
        return findings;
    }
    vec![Finding::ok(
        CHECK_LABEL,
        "not configured; serving plain HTTP",
    )]
}

fn with_names(mut finding: Finding, names: &CertificateNames) -> Finding {
    finding.message = format!("{}; names: {names}", finding.message);
    finding
}

fn check_dropped_names(context: &CheckContext) -> Option<Finding> {
    let certificate = context.node_probe.health_report()?.certificate.as_ref()?;
    if certificate.dropped_names.is_empty() {
        return None;
    }
    let names = certificate.dropped_names.join(", ");
    let message = format!("a reload dropped {}", names.escape_debug());
    Some(Finding::warning(CHECK_LABEL, message).with_advice(
        "clients that use a dropped name cannot connect; check what writes tls.cert, such as a \
         Certbot hook; if the change is intended, the next restart clears this warning",
    ))
}

/// Reports the configured `domains` that the stored certificate does not cover.
fn assess_acme_coverage(
    names: &CertificateNames,
    domains: &[String],
    is_running: bool,
) -> Option<Finding> {
    let missing: Vec<&str> = domains
        .iter()
        .map(String::as_str)
        .filter(|it| !names.covers(it))
        .collect();
    if missing.is_empty() {
        return None;
    }
    let (covers_none, missing) = (missing.len() == domains.len(), missing.join(", "));
    let message = match covers_none {
        true => format!("covers none of acme.domains ({missing})"),
        false => format!("does not cover {missing} of acme.domains"),
    };
    let finding = match covers_none && is_running {
        true => Finding::problem(CHECK_LABEL, message),
        false => Finding::warning(CHECK_LABEL, message),
    };
    Some(finding.with_advice(format!(
        "the node orders a new one when it starts with these settings; {ACME_ADVICE}"
    )))
}

fn check_tls_files(files: &TlsPaths, now: i64) -> Vec<Finding> {
    let mut findings = Vec::new();
    findings.push(match tls::load_server_cert(Some(files)) {
        Ok(served) => {
            let (lifetime, names) = served.map(|it| (it.validity, it.names)).unwrap_or_default();
            let advice = "renew the certificate; the node picks up new files automatically";
            with_names(assess_certificate_expiry(lifetime, now, advice), &names)
        }
        Err(error) => {
            let advice = match error {
                TlsError::UnsupportedX509Version(_) => {
                    "reissue the certificate with X.509 v3 extensions, such as subjectAltName"
                }
                TlsError::UnsupportedKeyType(_) => "generate a new key and a certificate for it",
                TlsError::UnusableFile { .. }
                | TlsError::KeyMismatch
                | TlsError::InvalidCertKeyPair(_) => {
                    "check that both files are PEM, match each other and are readable by the \
                     node's user"
                }
            };
            Finding::problem(CHECK_LABEL, error.to_string()).with_advice(advice)
        }
    });
    if let Some(mode) = world_accessible_mode(&files.key) {
        let key = files.key.display();
        let message = format!("tls.key = {key} is accessible to all users (mode {mode:o})");
        findings
            .push(Finding::warning(CHECK_LABEL, message).with_advice(format!("chmod o-rwx {key}")));
    }
    findings
}

fn world_accessible_mode(path: &Path) -> Option<u32> {
    let mode = path.metadata().ok()?.mode() & 0o777;
    (mode & 0o007 != 0).then_some(mode)
}

pub(super) fn assess_certificate_expiry(
    lifetime: Option<ValidityPeriod>,
    now: i64,
    advice: &str,
) -> Finding {
    let format_time = |seconds: i64| {
        let seconds = u64::try_from(seconds).unwrap_or_default();
        format_rfc3339(seconds.saturating_mul(1000))
    };
    let Some(
        lifetime @ ValidityPeriod {
            not_before,
            not_after,
        },
    ) = lifetime
    else {
        return Finding::warning(CHECK_LABEL, "cannot read the expiry date")
            .with_advice("inspect the certificate with openssl x509 -noout -dates");
    };
    if now < not_before {
        return Finding::problem(
            CHECK_LABEL,
            format!("not valid before {}", format_time(not_before)),
        )
        .with_advice("check the system clock; clients reject the certificate until then");
    }
    match not_after - now {
        left if left < 0 => Finding::problem(
            CHECK_LABEL,
            format!("expired at {}", format_time(not_after)),
        )
        .with_advice(advice),
        _ if lifetime.expires_soon(now) => Finding::warning(
            CHECK_LABEL,
            format!("expires at {}", format_time(not_after)),
        )
        .with_advice(advice),
        _ => Finding::ok(
            CHECK_LABEL,
            format!("valid until {}", format_time(not_after)),
        ),
    }
}

fn assess_acme_status(stored: &StoredAcmeStatus, is_running: bool, now: i64) -> Finding {
    let advice = ACME_ADVICE;
    if let Some(error) = &stored.certificate_error {
        let message = format!("the stored ACME certificate cannot be used: {error}");
        return Finding::warning(CHECK_LABEL, message).with_advice("the node will order a new one");
    }
    let failures = stored.consecutive_failures;
    if let Some(pending) = stored.pending_order {
        let waiting = format!("waiting for {pending}");
        let Some(lifetime) = stored.certificate_validity else {
            let found = Finding::warning(CHECK_LABEL, format!("none yet: {waiting}"));
            return found.with_advice(match pending.has_validated_domains {
                true => "the node fetches it once it is issued; if that takes long, contact the CA",
                false => advice,
            });
        };
        let mut found = assess_certificate_expiry(Some(lifetime), now, advice);
        found.message = format!("{}; renewal in progress: {waiting}", found.message);
        return found;
    }
    match stored.certificate_validity {
        None if failures > 0 => {
            let message = format!("none yet: {failures} attempts to obtain one have failed");
            Finding::problem(CHECK_LABEL, message).with_advice(advice)
        }
        None if is_running => Finding::warning(CHECK_LABEL, "none yet").with_advice(advice),
        None => Finding::ok(
            CHECK_LABEL,
            "none yet: the node will order one when it starts",
        ),
        Some(lifetime) if failures > 0 => {
            let mut found = assess_certificate_expiry(Some(lifetime), now, advice);
            found.message = format!("{}; renewal has failed {failures} times", found.message);
            if found.severity == super::Severity::Ok {
                found = Finding::warning(CHECK_LABEL, found.message).with_advice(advice);
            }
            found
        }
        Some(lifetime) => assess_certificate_expiry(Some(lifetime), now, advice),
    }
}

#[cfg(test)]
mod tests {
    use super::super::Severity;
    use super::*;
    use crate::acme::PendingOrder;

    const SECS_PER_DAY: i64 = 86_400;

    fn validity_period_ending_at(not_after: i64) -> Option<ValidityPeriod> {
        Some(ValidityPeriod {
            not_before: SECS_PER_DAY,
            not_after,
        })
    }

    #[test]
    fn severity_depends_on_remaining_lifetime() {
        let mark = |now| {
            assess_certificate_expiry(validity_period_ending_at(100 * SECS_PER_DAY), now, "")
                .severity
        };
        assert_eq!(mark(10 * SECS_PER_DAY), Severity::Ok);
        assert_eq!(mark(94 * SECS_PER_DAY), Severity::Warning);
        assert_eq!(mark(100 * SECS_PER_DAY), Severity::Warning);
        assert_eq!(mark(100 * SECS_PER_DAY + 1), Severity::Problem);
        assert_eq!(mark(SECS_PER_DAY - 1), Severity::Problem);
        assert_eq!(
            assess_certificate_expiry(None, 10 * SECS_PER_DAY, "").severity,
            Severity::Warning
        );
    }

    #[test]
    fn acme_severity_depends_on_failed_attempts() {
        let mark = |certificate_validity, consecutive_failures, is_running| {
            let stored = StoredAcmeStatus {
                certificate_validity,
                consecutive_failures,
                pending_order: None,
                certificate_error: None,
                certificate_names: None,
            };
            assess_acme_status(&stored, is_running, 10 * SECS_PER_DAY).severity
        };
        assert_eq!(mark(None, 0, false), Severity::Ok);
        assert_eq!(mark(None, 0, true), Severity::Warning);
        assert_eq!(mark(None, 1, true), Severity::Problem);
        assert_eq!(
            mark(validity_period_ending_at(100 * SECS_PER_DAY), 0, true),
            Severity::Ok
        );
        assert_eq!(
            mark(validity_period_ending_at(100 * SECS_PER_DAY), 2, true),
            Severity::Warning
        );
        assert_eq!(
            mark(validity_period_ending_at(9 * SECS_PER_DAY), 2, true),
            Severity::Problem
        );
    }

    #[test]
    fn pending_acme_order_is_reported() {
        let assess = |certificate_validity, has_validated_domains| {
            let ordered_at = 9 * SECS_PER_DAY;
            let stored = StoredAcmeStatus {
                certificate_validity,
                consecutive_failures: 0,
                pending_order: Some(PendingOrder {
                    ordered_at,
                    has_validated_domains,
                }),
                certificate_error: None,
                certificate_names: None,
            };
            assess_acme_status(&stored, true, 10 * SECS_PER_DAY)
        };
        let none = assess(None, true);
        assert_eq!(none.severity, Severity::Warning);
        assert_eq!(
            none.message,
            "none yet: waiting for the CA to issue the certificate ordered at \
             1970-01-10T00:00:00.000Z"
        );
        let next = assess(validity_period_ending_at(100 * SECS_PER_DAY), false);
        assert_eq!(next.severity, Severity::Ok);
        assert!(
            next.message.contains("to validate the domains"),
            "{}",
            next.message
        );
    }
}
