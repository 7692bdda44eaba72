//! PURE: parser for PROXY protocol headers.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

/// First bytes of a version 2 header.
pub(super) const V2_SIGNATURE: [u8; 12] = *b"\r\n\r\n\0\r\nQUIT\n";

/// Maximum length of a version 1 header.
pub(super) const V1_MAX_LEN: usize = 107;

/// Length of the fixed part of a version 2 header, which ends with the length of the rest.
const V2_FIXED_HEADER_LEN: usize = 16;

/// First bytes of a version 1 header.
const V1_PREFIX: &[u8] = b"PROXY ";

/// Terminator of a version 1 header.
const CRLF: &[u8] = b"\r\n";

/// Minimum length of a version 1 header.
const V1_MIN_LEN: usize = b"PROXY UNKNOWN\r\n".len();

/// Version 2 TLV type: CRC32c checksum of the whole header.
const TLV_CRC32C: u8 = 0x03;

/// Version 2 TLV type: details of the client's TLS connection to the proxy.
const TLV_SSL: u8 = 0x20;

/// Flag in the first byte of `TLV_SSL` that is set if the client used TLS.
const CLIENT_SSL_FLAG: u8 = 0x01;

/// A parsed PROXY protocol header.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct ProxyHeader {
    /// The client's address. `None` for the proxy's own connections, and for unknown or non-IP
    /// clients.
    pub(super) client_address: Option<SocketAddr>,
    /// Whether the client used TLS to reach the proxy.
    pub(super) client_used_tls: bool,
}

/// Error from parsing a PROXY protocol header.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum HeaderError {
    /// The connection does not start with a header.
    #[error("the header is missing")]
    Missing,
    /// The header violates the protocol.
    #[error("the header is malformed")]
    Malformed,
    /// The header's checksum does not match.
    #[error("the header's checksum is wrong")]
    ChecksumMismatch,
}

/// Returns whether `bytes` could be the start of a header.
pub(super) fn is_valid_header_prefix(bytes: &[u8]) -> bool {
    let begins = |with: &[u8]| bytes.iter().zip(with).all(|(one, other)| one == other);
    begins(&V2_SIGNATURE) || begins(V1_PREFIX)
}

/// Returns the minimum number of bytes still needed to complete the header in `head`, or 0 if it is
/// complete.
pub(super) fn missing_header_byte_count(head: &[u8]) -> Result<usize, HeaderError> {
    if !is_valid_header_prefix(head) {
        return Err(HeaderError::Missing);
    }
    let len = head.len();
    match head.first() {
        // Read a single byte first, since a connection without a header may not send more.
        None => return Ok(1),
        Some(b'P') => {}
        Some(_) => {
            let Some(&[.., high, low]) = head.get(..V2_FIXED_HEADER_LEN) else {
                return Ok(V2_FIXED_HEADER_LEN - len);
            };
            let total = V2_FIXED_HEADER_LEN + usize::from(u16::from_be_bytes([high, low]));
            return Ok(total.saturating_sub(len));
        }
    }
    // Bytes after the line's end belong to the client, so never ask for more than the line can
    // still contain.
    let more = match head {
        _ if len < V1_MIN_LEN => V1_MIN_LEN - len,
        _ if head.ends_with(CRLF) => 0,
        _ if head.ends_with(&CRLF[..1]) => 1,
        _ => CRLF.len(),
    };
    (len + more <= V1_MAX_LEN)
        .then_some(more)
        .ok_or(HeaderError::Malformed)
}

/// Parses a complete header.
pub(super) fn parse(head: &[u8]) -> Result<ProxyHeader, HeaderError> {
    match head.split_at_checked(V2_FIXED_HEADER_LEN) {
        Some((fixed, rest)) if fixed.starts_with(&V2_SIGNATURE) => parse_v2(head, fixed, rest),
        _ => parse_v1(head).ok_or(HeaderError::Malformed),
    }
}

/// Parses a version 1 (text) header.
fn parse_v1(head: &[u8]) -> Option<ProxyHeader> {
    let text = head.strip_prefix(V1_PREFIX)?.strip_suffix(CRLF)?;
    // The rest of the line after UNKNOWN must be ignored.
    if text == b"UNKNOWN" || text.starts_with(b"UNKNOWN ") {
        return Some(ProxyHeader::default());
    }
    let fields: Vec<&str> = str::from_utf8(text).ok()?.split(' ').collect();
    let &[family, from, to, port, other_port] = &fields[..] else {
        return None;
    };
    let ip = |text: &str| -> Option<IpAddr> {
        match family {
            "TCP4" => text.parse().ok().map(|ip: Ipv4Addr| ip.into()),
            "TCP6" => text.parse().ok().map(|ip: Ipv6Addr| ip.into()),
            _ => None,
        }
    };
    // Signs and leading zeros are not allowed.
    let number = |text: &str| {
        let port: u16 = text.parse().ok()?;
        (port.to_string() == text).then_some(port)
    };
    let client = (ip(from)?, number(port)?).into();
    ip(to)?;
    number(other_port)?;
    Some(ProxyHeader {
        client_address: Some(client),
        client_used_tls: false,
    })
}

/// Parses a version 2 (binary) header.
fn parse_v2(head: &[u8], fixed: &[u8], rest: &[u8]) -> Result<ProxyHeader, HeaderError> {
    match fixed[12] {
        0x21 => {}
        // The LOCAL command: this is the proxy's own connection, and the rest must be ignored.
        0x20 => return Ok(ProxyHeader::default()),
        _ => return Err(HeaderError::Malformed),
    }
    let (family, transport) = (fixed[13] >> 4, fixed[13] & 0xf);
    let length = match family {
        0 => 0,
        1 => 12,
        2 => 36,
        3 => 216,
        _ => return Err(HeaderError::Malformed),
    };
    let client_address = match (transport, rest.get(..length)) {
        (3.., _) => return Err(HeaderError::Malformed),
        // The transport is unspecified, so the addresses must be ignored.
        (0, _) => None,
        (_, None) => return Err(HeaderError::Malformed),
        (_, Some(addresses)) => parse_source_address(addresses),
    };
    let mut parsed = ProxyHeader {
        client_address,
        client_used_tls: false,
    };
    let mut at = V2_FIXED_HEADER_LEN + length;
    while let Some((kind, value)) = head.get(at..).and_then(next_tlv) {
        at += 3;
        match (kind, value) {
            (TLV_CRC32C, &[a, b, c, d])
                if compute_crc32c(head, at) != u32::from_be_bytes([a, b, c, d]) =>
            {
                return Err(HeaderError::ChecksumMismatch);
            }
            (TLV_SSL, &[client, ..]) => parsed.client_used_tls = client & CLIENT_SSL_FLAG != 0,
            _ => {}
        }
        at += value.len();
    }
    Ok(parsed)
}

/// Extracts the client's address from a block of both addresses followed by both ports. The block's
/// length gives the family.
fn parse_source_address(addresses: &[u8]) -> Option<SocketAddr> {
    let port = |at: usize| u16::from_be_bytes([addresses[at], addresses[at + 1]]);
    match addresses.len() {
        12 => addresses.first_chunk::<4>().map(|ip| (*ip, port(8)).into()),
        36 => addresses
            .first_chunk::<16>()
            .map(|ip| (*ip, port(32)).into()),
        _ => None,
    }
}

/// Returns the type and value of the first TLV in `bytes`.
fn next_tlv(bytes: &[u8]) -> Option<(u8, &[u8])> {
    let (&[kind, high, low], rest) = bytes.split_first_chunk()?;
    let length = usize::from(u16::from_be_bytes([high, low]));
    Some((kind, rest.get(..length)?))
}

/// Computes the CRC32c (RFC 4960, Appendix B) of a header, treating the checksum field at offset
/// `at` as zeros.
fn compute_crc32c(head: &[u8], at: usize) -> u32 {
    let bytes = head.iter().enumerate();
    let bytes = bytes.map(|(n, byte)| if (at..at + 4).contains(&n) { 0 } else { *byte });
    !bytes.fold(!0, |crc: u32, byte| {
        CRC32C_TABLE[usize::from(crc as u8 ^ byte)] ^ (crc >> 8)
    })
}

/// Lookup table for computing CRC32c one byte at a time.
static CRC32C_TABLE: [u32; 256] = {
    let mut table = [0; 256];
    let mut byte = 0;
    while byte < 256 {
        let mut crc = byte as u32;
        let mut bit = 0;
        while bit < 8 {
            crc = (crc >> 1) ^ (0x82f6_3b78 * (crc & 1));
            bit += 1;
        }
        table[byte] = crc;
        byte += 1;
    }
    table
};

#[cfg(test)]
mod tests {
    use proptest::prelude::{any, prop_assert, proptest};

    use super::*;

    const CLIENT_ADDRESS: &str = "192.0.2.7:49152";
    const IPV4_ADDRESS_BLOCK: &[u8] = &[192, 0, 2, 7, 10, 0, 0, 1, 0xc0, 0, 0, 80];

    /// Builds a version 2 header as in section 2.2 of the specification.
    fn encode_v2_header(command: u8, family: u8, rest: &[u8]) -> Vec<u8> {
        let length = (rest.len() as u16).to_be_bytes();
        let fixed = [0x20 | command, family, length[0], length[1]];
        [&V2_SIGNATURE[..], &fixed, rest].concat()
    }

    fn encode_tlv(kind: u8, value: &[u8]) -> Vec<u8> {
        let length = (value.len() as u16).to_be_bytes();
        [&[kind, length[0], length[1]][..], value].concat()
    }

    /// Reads a header incrementally from the start of `stream`. Also returns the number of bytes
    /// consumed.
    fn read_header_incrementally(stream: &[u8]) -> Result<(ProxyHeader, usize), HeaderError> {
        let mut consumed = 0;
        loop {
            match missing_header_byte_count(&stream[..consumed])? {
                0 => return parse(&stream[..consumed]).map(|parsed| (parsed, consumed)),
                more => consumed = stream.len().min(consumed + more),
            }
        }
    }

    fn parse_exact_header(header: &[u8]) -> Result<ProxyHeader, HeaderError> {
        let request = b"\r\nGET / HTTP/1.1\r\n\r\n";
        let (parsed, consumed) = read_header_incrementally(&[header, request].concat())?;
        assert_eq!(consumed, header.len(), "{header:?}");
        Ok(parsed)
    }

    fn expected_client_header(
        address: &str,
        client_used_tls: bool,
    ) -> Result<ProxyHeader, HeaderError> {
        let client_address = Some(address.parse().unwrap());
        Ok(ProxyHeader {
            client_address,
            client_used_tls,
        })
    }

    const HEADER_WITHOUT_CLIENT_ADDRESS: Result<ProxyHeader, HeaderError> = Ok(ProxyHeader {
        client_address: None,
        client_used_tls: false,
    });

    #[test]
    fn parses_v1_headers() {
        for (line, expected) in [
            (
                "TCP4 192.0.2.7 10.0.0.1 49152 80",
                expected_client_header(CLIENT_ADDRESS, false),
            ),
            (
                "TCP6 2001:db8::7 ::1 1 65535",
                expected_client_header("[2001:db8::7]:1", false),
            ),
            ("UNKNOWN", HEADER_WITHOUT_CLIENT_ADDRESS),
            (
                "UNKNOWN ffff:: ffff:: 65535 65535",
                HEADER_WITHOUT_CLIENT_ADDRESS,
            ),
            (
                "UNKNOWN and\rmore \n words than it has",
                HEADER_WITHOUT_CLIENT_ADDRESS,
            ),
            (
                "TCP4 192.0.2.7 10.0.0.1 049152 80",
                Err(HeaderError::Malformed),
            ),
            ("TCP4 192.0.2.7 10.0.0.1 +1 80", Err(HeaderError::Malformed)),
            ("TCP4 192.0.2.07 10.0.0.1 1 80", Err(HeaderError::Malformed)),
            (
                "TCP4 192.0.2.7 10.0.0.1 65536 80",
                Err(HeaderError::Malformed),
            ),
            ("TCP4 192.0.2.7  10.0.0.1 1 80", Err(HeaderError::Malformed)),
            ("TCP4 ::1 ::1 1 80", Err(HeaderError::Malformed)),
            ("TCP5 192.0.2.7 10.0.0.1 1 80", Err(HeaderError::Malformed)),
            ("UNKNOWNS", Err(HeaderError::Malformed)),
        ] {
            assert_eq!(
                parse_exact_header(format!("PROXY {line}\r\n").as_bytes()),
                expected,
                "{line}"
            );
        }
        let longest = format!("PROXY UNKNOWN {}\r\n", "f".repeat(V1_MAX_LEN - 16));
        assert_eq!(
            parse_exact_header(longest.as_bytes()),
            HEADER_WITHOUT_CLIENT_ADDRESS
        );
        let longer = longest.replace("\r\n", "f\r\n");
        assert_eq!(
            read_header_incrementally(longer.as_bytes()),
            Err(HeaderError::Malformed)
        );
    }

    #[test]
    fn parses_v2_headers() {
        let v6 = [
            [0x20, 1, 0xd, 0xb8, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 7],
            [1; 16],
        ]
        .concat();
        let v6 = [&v6[..], &[0xc0, 0, 0, 80]].concat();
        let unix = [b'/'; 216];
        for (header, expected) in [
            (
                encode_v2_header(1, 0x11, IPV4_ADDRESS_BLOCK),
                expected_client_header(CLIENT_ADDRESS, false),
            ),
            (
                encode_v2_header(1, 0x12, IPV4_ADDRESS_BLOCK),
                expected_client_header(CLIENT_ADDRESS, false),
            ),
            (
                encode_v2_header(1, 0x21, &v6),
                expected_client_header("[2001:db8::7]:49152", false),
            ),
            (
                encode_v2_header(1, 0x31, &unix),
                HEADER_WITHOUT_CLIENT_ADDRESS,
            ),
            (
                encode_v2_header(1, 0x00, &[]),
                HEADER_WITHOUT_CLIENT_ADDRESS,
            ),
            (
                encode_v2_header(1, 0x00, &[1; 30]),
                HEADER_WITHOUT_CLIENT_ADDRESS,
            ),
            (
                encode_v2_header(1, 0x10, &[3; 5]),
                HEADER_WITHOUT_CLIENT_ADDRESS,
            ),
            // With the LOCAL command, the rest of the header is ignored.
            (
                encode_v2_header(0, 0x00, &[]),
                HEADER_WITHOUT_CLIENT_ADDRESS,
            ),
            (
                encode_v2_header(0, 0x11, &[]),
                HEADER_WITHOUT_CLIENT_ADDRESS,
            ),
            (
                encode_v2_header(0, 0x11, IPV4_ADDRESS_BLOCK),
                HEADER_WITHOUT_CLIENT_ADDRESS,
            ),
            (
                encode_v2_header(0, 0x55, &[7; 65_535]),
                HEADER_WITHOUT_CLIENT_ADDRESS,
            ),
            (
                encode_v2_header(1, 0x41, IPV4_ADDRESS_BLOCK),
                Err(HeaderError::Malformed),
            ),
            (
                encode_v2_header(1, 0x13, IPV4_ADDRESS_BLOCK),
                Err(HeaderError::Malformed),
            ),
            (
                encode_v2_header(1, 0x11, &IPV4_ADDRESS_BLOCK[1..]),
                Err(HeaderError::Malformed),
            ),
            (
                encode_v2_header(2, 0x11, IPV4_ADDRESS_BLOCK),
                Err(HeaderError::Malformed),
            ),
            (
                encode_v2_header(0x11, 0x11, IPV4_ADDRESS_BLOCK),
                Err(HeaderError::Malformed),
            ),
        ] {
            assert_eq!(
                parse_exact_header(&header),
                expected,
                "{:?}",
                &header[..V2_FIXED_HEADER_LEN]
            );
        }
    }

    #[test]
    fn ssl_tlv_marks_client_as_secure() {
        // HAProxy's `send-proxy-v2-ssl` writes this TLV even if the client did not use TLS.
        let tls = |client: u8| {
            encode_tlv(
                TLV_SSL,
                &[&[client, 0, 0, 0, 0][..], &encode_tlv(0x21, b"TLSv1.3")].concat(),
            )
        };
        let long = encode_tlv(0x04, &[0; 60_000]);
        for (tlvs, secure) in [
            (tls(1), true),
            (tls(7), true),
            (tls(0), false),
            (tls(6), false),
            ([&long[..], &tls(1)].concat(), true),
            ([&tls(1)[..], &[0, 9, 9]].concat(), true),
        ] {
            let header = encode_v2_header(1, 0x11, &[IPV4_ADDRESS_BLOCK, &tlvs].concat());
            assert_eq!(
                parse_exact_header(&header),
                expected_client_header(CLIENT_ADDRESS, secure)
            );
        }
    }

    #[test]
    fn verifies_crc32c_checksum() {
        // The standard CRC32c check value, then a test that the checksum field counts as zeros.
        assert_eq!(compute_crc32c(b"123456789", 9), 0xe306_9283);
        assert_eq!(
            compute_crc32c(b"12\0\0\0\09", 2),
            compute_crc32c(b"12abcd9", 2)
        );
        let rest = [
            IPV4_ADDRESS_BLOCK,
            &encode_tlv(TLV_CRC32C, &[0; 4]),
            &encode_tlv(0x04, b"more"),
        ]
        .concat();
        let mut header = encode_v2_header(1, 0x11, &rest);
        let at = V2_FIXED_HEADER_LEN + IPV4_ADDRESS_BLOCK.len() + 3;
        let right = compute_crc32c(&header, at).to_be_bytes();
        header[at..at + 4].copy_from_slice(&right);
        assert_eq!(
            parse_exact_header(&header),
            expected_client_header(CLIENT_ADDRESS, false)
        );
        header[V2_FIXED_HEADER_LEN] ^= 1;
        assert_eq!(
            parse_exact_header(&header),
            Err(HeaderError::ChecksumMismatch)
        );
    }

    #[test]
    fn non_proxy_data_is_rejected_at_first_mismatching_byte() {
        for other in [
            "G",
            "GET / HTTP/1.1\r\n\r\n",
            "PROXYTCP4 ",
            "\r\n\r\n\r\n",
            "\x16\x03\x01",
        ] {
            assert_eq!(
                read_header_incrementally(other.as_bytes()),
                Err(HeaderError::Missing),
                "{other:?}"
            );
        }
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_parse_or_fail_within_bounds(
            version in 0..3,
            bytes in proptest::collection::vec(any::<u8>(), 0..300),
        ) {
            let start: &[u8] = [&b""[..], V1_PREFIX, &V2_SIGNATURE][version as usize];
            // Pad enough to cover any declared length.
            let stream = [start, &bytes, &vec![b'x'; 70_000]].concat();
            if let Ok((_, consumed)) = read_header_incrementally(&stream) {
                prop_assert!(consumed <= V2_FIXED_HEADER_LEN + 0xffff);
            }
        }
    }
}
