//! An issued certificate and its private key.

use std::{io, sync::Arc};

use rustls::{pki_types::CertificateDer, sign::CertifiedKey};
use sha2::{Digest, Sha256};
use tidings_common::tls::{CertificateNames, ValidityPeriod};

/// A parsed certificate chain and key, ready to be served.
pub(super) struct IssuedCertificate {
    pub(super) certified_key: Arc<CertifiedKey>,
    pub(super) validity: ValidityPeriod,
    /// ACME directory URL of the issuing CA.
    pub(super) ca_directory_url: String,
    pub(super) names: CertificateNames,
}

/// Error from loading a certificate.
#[derive(Debug, thiserror::Error)]
pub(super) enum CertificateError {
    #[error("cannot read the file: {0}")]
    Read(#[from] io::Error),
    #[error("invalid PEM: {0}")]
    Pem(#[from] tidings_common::pem::PemError),
    #[error("the private key does not match the certificate: {0}")]
    KeyMismatch(#[from] rustls::Error),
    #[error("missing or malformed certificate")]
    Malformed,
}

impl IssuedCertificate {
    /// Parses a PEM string that contains both the chain and the key.
    pub(super) fn parse(directory: &str, pem: &str) -> Result<Self, CertificateError> {
        let chain = tidings_common::pem::parse_certificates(pem)?;
        let key = tidings_common::pem::parse_private_key(pem)?;
        let leaf = chain.first().ok_or(CertificateError::Malformed)?;
        let (validity, names) =
            parse_validity_and_names(leaf).ok_or(CertificateError::Malformed)?;
        let pair = CertifiedKey::from_der(chain, key, &tidings_common::tls::crypto_provider())?;
        Ok(Self {
            certified_key: Arc::new(pair),
            validity,
            ca_directory_url: directory.to_owned(),
            names,
        })
    }

    /// Returns the end-entity certificate.
    pub(super) fn leaf_certificate(&self) -> &CertificateDer<'static> {
        // `parse` has checked that the chain is not empty.
        &self.certified_key.cert[0]
    }

    /// Returns a pseudo-random number that is stable for this certificate.
    pub(super) fn renewal_jitter_seed(&self) -> u64 {
        let digest: [u8; 32] = Sha256::digest(self.leaf_certificate()).into();
        digest
            .iter()
            .take(8)
            .fold(0, |sum, byte| sum << 8 | u64::from(*byte))
    }

    /// Returns whether the certificate covers at least one of `domains`.
    pub(super) fn covers_any_domain(&self, domains: &[String]) -> bool {
        domains.iter().any(|domain| self.names.covers(domain))
    }

    /// Returns whether the certificate covers all of `domains`.
    pub(super) fn covers_all_domains(&self, domains: &[String]) -> bool {
        domains.iter().all(|domain| self.names.covers(domain))
    }
}

/// Extracts the validity period and the names from a certificate.
fn parse_validity_and_names(
    certificate: &CertificateDer<'_>,
) -> Option<(ValidityPeriod, CertificateNames)> {
    let (_, parsed) = x509_parser::parse_x509_certificate(certificate).ok()?;
    let lifetime = ValidityPeriod::from_certificate(&parsed);
    let names = CertificateNames::from_certificate(&parsed);
    names.first_host().is_some().then_some((lifetime, names))
}

/// Concatenates a PEM chain and key, normalizing the line endings and blank lines that vary by CA.
pub(super) fn join_chain_and_key_pem(chain: &str, key: &str) -> String {
    let lines = chain.lines().chain(key.lines()).map(str::trim);
    let lines = lines.filter(|line| !line.is_empty());
    lines.flat_map(|line| [line, "\n"]).collect()
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// Generates a self-signed certificate for `names` and returns it with its key.
    pub(in super::super) fn self_signed_pem(names: &[&str]) -> (String, String) {
        let key = rcgen::KeyPair::generate().unwrap();
        let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
        let params = rcgen::CertificateParams::new(names).unwrap();
        let certificate = params.self_signed(&key).unwrap();
        (certificate.pem(), key.serialize_pem())
    }

    fn to_strings(names: &[&str]) -> Vec<String> {
        names.iter().map(|it| (*it).to_owned()).collect()
    }

    #[test]
    fn domain_matching_ignores_case_and_order() {
        let (chain, key) = self_signed_pem(&["a.example", "B.example"]);
        let parsed = IssuedCertificate::parse("https://ca/dir", &(chain + &key)).unwrap();
        assert!(parsed.covers_all_domains(&to_strings(&["b.example", "a.example"])));
        let other = to_strings(&["a.example", "c.example"]);
        assert!(!parsed.covers_all_domains(&other) && parsed.covers_any_domain(&other));
        assert!(!parsed.covers_any_domain(&to_strings(&["c.example"])));
    }

    #[test]
    fn mismatched_key_is_rejected() {
        let ((chain, _), (_, key)) = (
            self_signed_pem(&["a.example"]),
            self_signed_pem(&["a.example"]),
        );
        let parsed = IssuedCertificate::parse("", &(chain + &key));
        assert!(matches!(parsed, Err(CertificateError::KeyMismatch(_))));
    }

    /// Checks that a PEM chain parses with any line ending, as RFC 7468 permits (see RFC 8555,
    /// section 9.1).
    #[test]
    fn chain_parses_with_any_line_ending() {
        let (chain, key) = self_signed_pem(&["a.example"]);
        let plain = join_chain_and_key_pem(&chain, &key);
        assert_eq!(plain, chain.clone() + &key);
        for variant in [
            chain.replace('\n', "\r\n"),
            format!("\r\n{}\r\n\r\n", chain.replace('\n', " \r\n")),
            // No trailing newline.
            chain.trim_end().to_owned(),
        ] {
            assert_eq!(join_chain_and_key_pem(&variant, &key), plain, "{variant:?}");
            IssuedCertificate::parse("", &join_chain_and_key_pem(&variant, &key)).unwrap();
        }
    }
}
