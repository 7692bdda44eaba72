//! PURE: readable messages for TLS errors that rustls reports only as a dump of its data.

/// The start of each dump, and its cause. Some libraries pass these errors on only as text.
const CAUSES: [(&str, &str); 2] = [
    (
        "UnsupportedSignatureAlgorithm",
        "its CA uses an unsupported signature, such as SHA-1 or secp256k1; use RSA or P-256 with \
         SHA-256",
    ),
    (
        "Other(OtherError(CaUsedAsEndEntity",
        "it is a CA's certificate, as `openssl req -x509` makes by default; add `-addext \
         basicConstraints=CA:false`",
    ),
];

/// Replaces the dump at the end of `message`, if it has one, with the cause.
pub fn clarify(message: String) -> String {
    let explain = |(dump, cause)| Some(format!("{}{cause}", message.split_once(dump)?.0));
    CAUSES.into_iter().find_map(explain).unwrap_or(message)
}
