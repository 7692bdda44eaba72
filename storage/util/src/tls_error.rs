//! PURE: readable messages for TLS errors that rustls reports only as a dump of its data.

/// Start of the names of rustls' errors for a signature that it cannot verify. Some libraries pass
/// these errors on only as text.
const UNSUPPORTED_SIGNATURE: &str = "UnsupportedSignatureAlgorithm";

/// Replaces the list of algorithm ids at the end of `message`, if it has one, with the cause.
pub fn clarify(message: String) -> String {
    match message.split_once(UNSUPPORTED_SIGNATURE) {
        Some((context, _)) => format!(
            "{context}its CA uses an unsupported signature, such as P-521 or ECDSA with SHA-512; use \
             RSA, P-256, P-384 or Ed25519"
        ),
        None => message,
    }
}
