//! PURE: the `Bearer` scheme of the `Authorization` header (RFC 6750).

/// Extracts the token from `Bearer TOKEN`. The scheme is case-insensitive.
pub fn parse_bearer_token(header: &str) -> Option<&str> {
    let (scheme, token) = header.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then(|| token.trim())
}
