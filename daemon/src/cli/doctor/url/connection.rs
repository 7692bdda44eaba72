//! Checks that the address accepts connections, and its certificate's name, chain and expiry.

use std::io;

use rustls::CertificateError;
use tidings_common::{clock::now_ms, tls::ValidityPeriod, tls_error};

use super::{Client, Finding};
use crate::cli::doctor::certificate::assess_certificate_expiry;

const CHECK_LABEL: &str = "certificate";

const CERTIFICATE_SETTINGS: &str =
    "nginx: ssl_certificate; Caddy: tls; without a proxy: tls.cert or acme.domains";

pub(super) async fn check_connection(client: &Client) -> Finding {
    let url = &client.url;
    let stream = match client.connect().await {
        Ok(stream) => stream,
        Err(error) => {
            let message = format!("cannot connect to {}: {error}", url.authority);
            return Finding::problem("connection", message).with_advice(format!(
                "check the DNS record, the firewall, and that port {} is served (nginx: listen; \
                 Caddy: the site's address; without a proxy: listen.public)",
                url.port
            ));
        }
    };
    if !url.is_tls {
        return Finding::skipped(CHECK_LABEL, "not checked: the URL uses plain HTTP");
    }
    let stream = match client.start_tls(stream).await {
        Ok(stream) => stream,
        Err(error) => return explain_tls_error(&url.host, &error),
    };
    let chain = stream.get_ref().1.peer_certificates().unwrap_or_default();
    let validity = chain.first().and_then(|der| {
        let (_, leaf) = x509_parser::parse_x509_certificate(der).ok()?;
        Some(ValidityPeriod::from_certificate(&leaf))
    });
    let mut finding = assess_expiry(validity);
    finding.message = format!(
        "covers {}, has a trusted chain, {}",
        url.host, finding.message
    );
    finding
}

fn assess_expiry(validity: Option<ValidityPeriod>) -> Finding {
    let advice = format!("renew the certificate and reload the proxy ({CERTIFICATE_SETTINGS})");
    assess_certificate_expiry(validity, (now_ms() / 1000) as i64, &advice)
}

fn explain_tls_error(host: &str, error: &io::Error) -> Finding {
    let cause = error
        .get_ref()
        .and_then(|it| it.downcast_ref::<rustls::Error>());
    let Some(rustls::Error::InvalidCertificate(cause)) = cause else {
        let message = format!("the TLS handshake failed: {error}");
        return Finding::problem(CHECK_LABEL, message).with_advice(format!(
            "this port must serve TLS 1.2 or 1.3 with a certificate for {host} (nginx: ssl in the \
             listen line; Caddy: the site's address; without a proxy: tls.cert or acme.domains)"
        ));
    };
    let (message, advice) = match cause {
        CertificateError::ExpiredContext { not_after, .. } => {
            return assess_expiry(Some(ValidityPeriod {
                not_before: 0,
                not_after: not_after.as_secs() as i64,
            }));
        }
        CertificateError::NotValidYetContext { .. } => (
            "not valid yet".to_owned(),
            "check this machine's clock and the certificate's dates",
        ),
        CertificateError::NotValidForNameContext { presented, .. } => {
            let names = presented
                .join(", ")
                .replace("DnsName(\"", "")
                .replace("\")", "");
            (
                format!("does not cover {host}; its names are [{names}]"),
                "check nginx's server_name, and serve a certificate for this name",
            )
        }
        CertificateError::UnknownIssuer => (
            "the chain leads to no trusted CA".to_owned(),
            "for a private CA, set SSL_CERT_FILE for this command; otherwise serve the \
             intermediate certificates too, as in fullchain.pem",
        ),
        other => (
            tls_error::clarify(format!("is self-signed or invalid: {other}")),
            "serve a server certificate that a CA has issued",
        ),
    };
    Finding::problem(CHECK_LABEL, message).with_advice(format!("{advice} ({CERTIFICATE_SETTINGS})"))
}
