//! Lenient PEM parser for certificates and private keys.
//!
//! Accepts PEM that is on one line, is indented, or has escaped line breaks. Errors state the cause
//! and the fix. Unlike those of the library parsers, they never quote the input.

use std::{io, path::Path};

use base64::{Engine, engine::general_purpose::STANDARD};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject};

use crate::text_file;

/// Error from reading or parsing a PEM file.
#[derive(Debug, thiserror::Error)]
pub enum PemError {
    /// The file cannot be read.
    #[error("cannot read the file: {0}")]
    ReadFailed(io::Error),
    /// The file has no certificate.
    #[error("no certificate found: {0}")]
    NoCertificate(&'static str),
    /// The file has no usable private key.
    #[error("no usable private key found: {0}")]
    NoPrivateKey(&'static str),
    /// The file is binary, for example DER or PKCS #12.
    #[error(
        "the file is not PEM; convert DER with `openssl x509 -inform der -in FILE` or `openssl \
         pkey -inform der -in FILE`, and PKCS #12 with `openssl pkcs12 -nodes -in FILE`"
    )]
    BinaryFormat,
    /// A block has no END line, or is not valid base64.
    #[error("block {0} is truncated or damaged; copy it again, including its BEGIN and END lines")]
    DamagedBlock(usize),
    /// The lenient parser accepts the file, but a strict one would not.
    #[error("save the file as UTF-8, without a byte-order mark and with its original line breaks")]
    NonStandardEncoding,
}

const ENCRYPTED_KEY_HINT: &str =
    "the key is encrypted with a password; decrypt it with `openssl pkey -in FILE -out NEW`";

/// Error hints, each for a PEM label that was found in a file in place of the expected label.
const ERROR_HINTS_BY_PEM_LABEL: [(&str, &str); 7] = [
    ("ENCRYPTED PRIVATE KEY", ENCRYPTED_KEY_HINT),
    (
        "OPENSSH PRIVATE KEY",
        "the file contains an OpenSSH key; convert a copy with `ssh-keygen -p -m PKCS8 -f FILE`",
    ),
    (
        "PRIVATE KEY",
        "the file contains a private key; are the two files swapped?",
    ),
    ("PUBLIC KEY", "the file contains only a public key"),
    (
        "CERTIFICATE REQUEST",
        "the file contains a signing request; use the certificate that the CA issued for it",
    ),
    (
        "PKCS7",
        "the file contains PKCS #7; convert it with `openssl pkcs7 -print_certs -in FILE`",
    ),
    (
        "CERTIFICATE",
        "the file contains a certificate; are the two files swapped?",
    ),
];

/// Reads a PEM file as text.
pub fn read(path: &Path) -> Result<String, PemError> {
    // Reading a pipe or device might never finish.
    if path.exists() && !path.is_file() {
        return Err(PemError::ReadFailed(io::Error::other(
            "the path is not a regular file",
        )));
    }
    let bytes = std::fs::read(path).map_err(PemError::ReadFailed)?;
    // Text around the blocks may be in any encoding.
    let lossy = || {
        Some(String::from_utf8_lossy(&bytes).into_owned()).filter(|it| it.contains(BEGIN_MARKER))
    };
    text_file::decode(&bytes)
        .ok()
        .or_else(lossy)
        .ok_or(PemError::BinaryFormat)
}

/// Returns the certificates in `text`, in order. Fails if there are none.
pub fn parse_certificates(text: &str) -> Result<Vec<CertificateDer<'static>>, PemError> {
    let matching = parse_blocks(text).filter(|block| block.label == "CERTIFICATE");
    let found = matching.map(|block| block.decode().map(CertificateDer::from));
    let found = found.collect::<Result<Vec<_>, _>>()?;
    match found.is_empty() {
        true => Err(PemError::NoCertificate(wrong_content_hint(text))),
        false => Ok(found),
    }
}

/// Returns the first private key in `text`.
pub fn parse_private_key(text: &str) -> Result<PrivateKeyDer<'static>, PemError> {
    for block in parse_blocks(text) {
        return Ok(match block.label {
            _ if block
                .base64_body
                .is_some_and(|it| it.contains("4,ENCRYPTED")) =>
            {
                return Err(PemError::NoPrivateKey(ENCRYPTED_KEY_HINT));
            }
            "PRIVATE KEY" => PrivateKeyDer::Pkcs8(block.decode()?.into()),
            "RSA PRIVATE KEY" => PrivateKeyDer::Pkcs1(block.decode()?.into()),
            "EC PRIVATE KEY" => PrivateKeyDer::Sec1(block.decode()?.into()),
            _ => continue,
        });
    }
    Err(PemError::NoPrivateKey(wrong_content_hint(text)))
}

/// Returns the decoded first block in `text` that has this label, if there is one.
pub fn find_block(text: &str, label: &str) -> Result<Option<Vec<u8>>, PemError> {
    let block = parse_blocks(text).find(|block| block.label == label);
    block.map(|block| block.decode()).transpose()
}

/// Checks that a library's strict parser can read the certificates in a file, and its private key
/// if `needs_key` is set.
pub fn check_strict_parser_accepts(path: &Path, needs_key: bool) -> Result<(), PemError> {
    let text = read(path)?;
    let count = parse_certificates(&text)?.len();
    if needs_key {
        parse_private_key(&text)?;
    }
    let parsed_count =
        CertificateDer::pem_file_iter(path).map_or(0, |found| found.flatten().count());
    let is_standard =
        parsed_count == count && (!needs_key || PrivateKeyDer::from_pem_file(path).is_ok());
    is_standard
        .then_some(())
        .ok_or(PemError::NonStandardEncoding)
}

fn wrong_content_hint(text: &str) -> &'static str {
    let has = |label: &str| parse_blocks(text).any(|block| block.label.ends_with(label));
    let known = ERROR_HINTS_BY_PEM_LABEL
        .iter()
        .find(|(label, _)| has(label));
    known.map_or(
        "expected PEM, with lines that start with five hyphens and BEGIN",
        |(_, hint)| hint,
    )
}

const BEGIN_MARKER: &str = "-----BEGIN ";

struct PemBlock<'a> {
    /// Position of the block in the file, starting at 1.
    ordinal_in_file: usize,
    label: &'a str,
    /// Base64 content, or `None` if the END line is missing.
    base64_body: Option<&'a str>,
}

fn parse_blocks(text: &str) -> impl Iterator<Item = PemBlock<'_>> {
    let starts = text.match_indices(BEGIN_MARKER).map(|(at, _)| at);
    // Skip blocks that are commented out.
    let is_active = |at: &usize| {
        let line = text[..*at].rsplit(['\n', '\r']).next().unwrap_or_default();
        !line.trim_start().starts_with('#')
    };
    starts.filter(is_active).enumerate().map(|(index, at)| {
        let rest = &text[at + BEGIN_MARKER.len()..];
        let (label, rest) = rest.split_once("-----").unwrap_or((rest, ""));
        let body = rest
            .split_once("-----")
            .filter(|(_, end)| end.starts_with("END "));
        PemBlock {
            ordinal_in_file: index + 1,
            label,
            base64_body: body.map(|(body, _)| body),
        }
    })
}

impl PemBlock<'_> {
    fn decode(&self) -> Result<Vec<u8>, PemError> {
        let damaged = || PemError::DamagedBlock(self.ordinal_in_file);
        let body = self.base64_body.ok_or_else(damaged)?;
        let mut body = body.replace("\\n", "").replace("\\r", "");
        body.retain(|ch| !ch.is_whitespace());
        STANDARD.decode(body).map_err(|_| damaged())
    }
}

#[cfg(test)]
mod tests {
    use proptest::{prelude::*, test_runner::RngSeed};

    use super::*;

    fn encode_pem_lines(label: &str, der: &[u8]) -> Vec<String> {
        let body = STANDARD.encode(der).into_bytes();
        let body = body
            .chunks(64)
            .map(|line| String::from_utf8_lossy(line).into_owned());
        let [begin, end] = ["BEGIN", "END"].map(|word| format!("-----{word} {label}-----"));
        [begin].into_iter().chain(body).chain([end]).collect()
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn accepts_any_line_break_style(
            der in prop::collection::vec(any::<u8>(), 1..200),
            line_break in prop::sample::select(&["\n", "\r\n", "\r", "\\n", "\\r\\n", " ", "", "\n  "][..]),
        ) {
            let text = [encode_pem_lines("CERTIFICATE", &der), encode_pem_lines("PRIVATE KEY", &der)].concat().join(line_break);
            let key = parse_private_key(&text).unwrap();
            prop_assert_eq!(key.secret_der(), &der);
            prop_assert_eq!(parse_certificates(&text).unwrap(), [CertificateDer::from(der)]);
        }

        #[test]
        fn rejects_truncated_key(length in 0_usize..160) {
            let text = encode_pem_lines("PRIVATE KEY", &[7; 100]).join("\n");
            prop_assert!(parse_private_key(&text[..length]).is_err());
        }
    }

    #[test]
    fn error_explains_unexpected_block_type() {
        for (label, named) in [
            ("ENCRYPTED PRIVATE KEY", "openssl pkey"),
            ("OPENSSH PRIVATE KEY", "ssh-keygen"),
            ("RSA PUBLIC KEY", "public key"),
            ("CERTIFICATE", "swapped"),
        ] {
            let error = parse_private_key(&encode_pem_lines(label, b"abc").join("\n")).unwrap_err();
            assert!(error.to_string().contains(named), "{error}");
        }
        let commented = encode_pem_lines("CERTIFICATE", b"old").join("\n# ");
        let text = format!(
            "# {commented}\n{}",
            encode_pem_lines("CERTIFICATE", b"new").join("\n")
        );
        assert_eq!(
            parse_certificates(&text).unwrap(),
            [CertificateDer::from(&b"new"[..])]
        );
    }
}
