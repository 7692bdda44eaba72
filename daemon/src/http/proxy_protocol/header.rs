//! PURE: the header's bytes.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

/// What version 2 begins with.
pub(super) const SIGNATURE: [u8; 12] = *b"\r\n\r\n\0\r\nQUIT\n";

/// Bytes of the longest line of version 1.
pub(super) const LINE: usize = 107;

/// Bytes of version 2 up to the number of those that follow.
const FIXED: usize = 16;

/// What version 1 begins with.
const WORD: &[u8] = b"PROXY ";

/// What a line of version 1 ends with.
const END: &[u8] = b"\r\n";

/// Bytes of the shortest line.
const SHORTEST: usize = b"PROXY UNKNOWN\r\n".len();

/// An addition to version 2: the checksum of the whole header, CRC32c.
const CHECKSUM: u8 = 0x03;

/// An addition to version 2: how the client spoke TLS to the proxy.
const TLS: u8 = 0x20;

/// In the first byte of that: it did speak TLS.
const SPOKE_TLS: u8 = 0x01;

/// What a header says.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Named {
    /// The client's address. None if the proxy speaks for itself, or does not know it, or it is not of IP.
    pub(super) client: Option<SocketAddr>,
    /// Whether the client spoke TLS to the proxy.
    pub(super) secure: bool,
}

/// What is wrong with a header.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Fault {
    /// The connection begins with something else.
    #[error("it sent no such header")]
    Missing,
    /// It is against the protocol.
    #[error("its header was not understood")]
    Malformed,
    /// Its checksum is wrong.
    #[error("its header's checksum was wrong")]
    Checksum,
}

/// Whether a header may begin so.
pub(super) fn may_begin(bytes: &[u8]) -> bool {
    let begins = |with: &[u8]| bytes.iter().zip(with).all(|(one, other)| one == other);
    begins(&SIGNATURE) || begins(WORD)
}

/// How many bytes at least follow in a header that begins so; none if it is whole.
pub(super) fn missing(head: &[u8]) -> Result<usize, Fault> {
    if !may_begin(head) {
        return Err(Fault::Missing);
    }
    let len = head.len();
    match head.first() {
        // Both versions have more, but what is neither may have no more.
        None => return Ok(1),
        Some(b'P') => {}
        Some(_) => {
            let Some(&[.., high, low]) = head.get(..FIXED) else {
                return Ok(FIXED - len);
            };
            let whole = FIXED + usize::from(u16::from_be_bytes([high, low]));
            return Ok(whole.saturating_sub(len));
        }
    }
    // What follows the end of a line is the client's.
    let more = match head {
        _ if len < SHORTEST => SHORTEST - len,
        _ if head.ends_with(END) => 0,
        _ if head.ends_with(&END[..1]) => 1,
        _ => END.len(),
    };
    (len + more <= LINE).then_some(more).ok_or(Fault::Malformed)
}

/// What a whole header says.
pub(super) fn parse(head: &[u8]) -> Result<Named, Fault> {
    match head.split_at_checked(FIXED) {
        Some((fixed, rest)) if fixed.starts_with(&SIGNATURE) => binary(head, fixed, rest),
        _ => line(head).ok_or(Fault::Malformed),
    }
}

/// Version 1.
fn line(head: &[u8]) -> Option<Named> {
    let said = head.strip_prefix(WORD)?.strip_suffix(END)?;
    // Whatever follows that word is to be ignored.
    if said == b"UNKNOWN" || said.starts_with(b"UNKNOWN ") {
        return Some(Named::default());
    }
    let words: Vec<&str> = str::from_utf8(said).ok()?.split(' ').collect();
    let &[family, from, to, port, other_port] = &words[..] else {
        return None;
    };
    let ip = |text: &str| -> Option<IpAddr> {
        match family {
            "TCP4" => text.parse().ok().map(|ip: Ipv4Addr| ip.into()),
            "TCP6" => text.parse().ok().map(|ip: Ipv6Addr| ip.into()),
            _ => None,
        }
    };
    // Neither a sign nor a zero may stand in front.
    let number = |text: &str| {
        let port: u16 = text.parse().ok()?;
        (port.to_string() == text).then_some(port)
    };
    let client = (ip(from)?, number(port)?).into();
    ip(to)?;
    number(other_port)?;
    Some(Named {
        client: Some(client),
        secure: false,
    })
}

/// Version 2.
fn binary(head: &[u8], fixed: &[u8], rest: &[u8]) -> Result<Named, Fault> {
    match fixed[12] {
        0x21 => {}
        // The proxy speaks for itself; all else is to be ignored.
        0x20 => return Ok(Named::default()),
        _ => return Err(Fault::Malformed),
    }
    let (family, transport) = (fixed[13] >> 4, fixed[13] & 0xf);
    let length = match family {
        0 => 0,
        1 => 12,
        2 => 36,
        3 => 216,
        _ => return Err(Fault::Malformed),
    };
    let client = match (transport, rest.get(..length)) {
        (3.., _) => return Err(Fault::Malformed),
        // Unspecified: whatever stands there is to be ignored.
        (0, _) => None,
        (_, None) => return Err(Fault::Malformed),
        (_, Some(addresses)) => source(addresses),
    };
    let mut named = Named {
        client,
        secure: false,
    };
    let mut at = FIXED + length;
    while let Some((kind, value)) = head.get(at..).and_then(addition) {
        at += 3;
        match (kind, value) {
            (CHECKSUM, &[a, b, c, d]) if checksum(head, at) != u32::from_be_bytes([a, b, c, d]) => {
                return Err(Fault::Checksum);
            }
            (TLS, &[client, ..]) => named.secure = client & SPOKE_TLS != 0,
            _ => {}
        }
        at += value.len();
    }
    Ok(named)
}

/// The client in a block of addresses, by its length: both addresses, then both ports.
fn source(addresses: &[u8]) -> Option<SocketAddr> {
    let port = |at: usize| u16::from_be_bytes([addresses[at], addresses[at + 1]]);
    match addresses.len() {
        12 => addresses.first_chunk::<4>().map(|ip| (*ip, port(8)).into()),
        36 => addresses
            .first_chunk::<16>()
            .map(|ip| (*ip, port(32)).into()),
        _ => None,
    }
}

/// The first addition: its kind and its value.
fn addition(bytes: &[u8]) -> Option<(u8, &[u8])> {
    let (&[kind, high, low], rest) = bytes.split_first_chunk()?;
    let length = usize::from(u16::from_be_bytes([high, low]));
    Some((kind, rest.get(..length)?))
}

/// CRC32c (RFC 4960, Appendix B) of a header, the checksum itself, which stands at `at`, taken for zeros.
fn checksum(head: &[u8], at: usize) -> u32 {
    let bytes = head.iter().enumerate();
    let bytes = bytes.map(|(n, byte)| if (at..at + 4).contains(&n) { 0 } else { *byte });
    !bytes.fold(!0, |crc: u32, byte| {
        CRC[usize::from(crc as u8 ^ byte)] ^ (crc >> 8)
    })
}

/// What each byte does to a CRC32c.
static CRC: [u32; 256] = {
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

    const CLIENT: &str = "192.0.2.7:49152";
    const V4: &[u8] = &[192, 0, 2, 7, 10, 0, 0, 1, 0xc0, 0, 0, 80];

    /// Version 2, as section 2.2 of the specification has it.
    fn v2(command: u8, family: u8, rest: &[u8]) -> Vec<u8> {
        let length = (rest.len() as u16).to_be_bytes();
        let fixed = [0x20 | command, family, length[0], length[1]];
        [&SIGNATURE[..], &fixed, rest].concat()
    }

    fn tlv(kind: u8, value: &[u8]) -> Vec<u8> {
        let length = (value.len() as u16).to_be_bytes();
        [&[kind, length[0], length[1]][..], value].concat()
    }

    /// Reads a header as it arrives, with more behind it; gives also how many bytes were taken.
    fn read(stream: &[u8]) -> Result<(Named, usize), Fault> {
        let mut taken = 0;
        loop {
            match missing(&stream[..taken])? {
                0 => return parse(&stream[..taken]).map(|named| (named, taken)),
                more => taken = stream.len().min(taken + more),
            }
        }
    }

    fn named(header: &[u8]) -> Result<Named, Fault> {
        let request = b"\r\nGET / HTTP/1.1\r\n\r\n";
        let (named, taken) = read(&[header, request].concat())?;
        assert_eq!(taken, header.len(), "{header:?}");
        Ok(named)
    }

    fn client(address: &str, secure: bool) -> Result<Named, Fault> {
        let client = Some(address.parse().unwrap());
        Ok(Named { client, secure })
    }

    const NOBODY: Result<Named, Fault> = Ok(Named {
        client: None,
        secure: false,
    });

    #[test]
    fn lines_name_the_client() {
        for (line, expected) in [
            ("TCP4 192.0.2.7 10.0.0.1 49152 80", client(CLIENT, false)),
            (
                "TCP6 2001:db8::7 ::1 1 65535",
                client("[2001:db8::7]:1", false),
            ),
            ("UNKNOWN", NOBODY),
            ("UNKNOWN ffff:: ffff:: 65535 65535", NOBODY),
            ("UNKNOWN and\rmore \n words than it has", NOBODY),
            ("TCP4 192.0.2.7 10.0.0.1 049152 80", Err(Fault::Malformed)),
            ("TCP4 192.0.2.7 10.0.0.1 +1 80", Err(Fault::Malformed)),
            ("TCP4 192.0.2.07 10.0.0.1 1 80", Err(Fault::Malformed)),
            ("TCP4 192.0.2.7 10.0.0.1 65536 80", Err(Fault::Malformed)),
            ("TCP4 192.0.2.7  10.0.0.1 1 80", Err(Fault::Malformed)),
            ("TCP4 ::1 ::1 1 80", Err(Fault::Malformed)),
            ("TCP5 192.0.2.7 10.0.0.1 1 80", Err(Fault::Malformed)),
            ("UNKNOWNS", Err(Fault::Malformed)),
        ] {
            assert_eq!(
                named(format!("PROXY {line}\r\n").as_bytes()),
                expected,
                "{line}"
            );
        }
        let longest = format!("PROXY UNKNOWN {}\r\n", "f".repeat(LINE - 16));
        assert_eq!(named(longest.as_bytes()), NOBODY);
        let longer = longest.replace("\r\n", "f\r\n");
        assert_eq!(read(longer.as_bytes()), Err(Fault::Malformed));
    }

    #[test]
    fn version_2_names_the_client() {
        let v6 = [
            [0x20, 1, 0xd, 0xb8, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 7],
            [1; 16],
        ]
        .concat();
        let v6 = [&v6[..], &[0xc0, 0, 0, 80]].concat();
        let unix = [b'/'; 216];
        for (header, expected) in [
            (v2(1, 0x11, V4), client(CLIENT, false)),
            (v2(1, 0x12, V4), client(CLIENT, false)),
            (v2(1, 0x21, &v6), client("[2001:db8::7]:49152", false)),
            (v2(1, 0x31, &unix), NOBODY),
            (v2(1, 0x00, &[]), NOBODY),
            (v2(1, 0x00, &[1; 30]), NOBODY),
            (v2(1, 0x10, &[3; 5]), NOBODY),
            // The proxy speaks for itself, whatever else it says.
            (v2(0, 0x00, &[]), NOBODY),
            (v2(0, 0x11, &[]), NOBODY),
            (v2(0, 0x11, V4), NOBODY),
            (v2(0, 0x55, &[7; 65_535]), NOBODY),
            (v2(1, 0x41, V4), Err(Fault::Malformed)),
            (v2(1, 0x13, V4), Err(Fault::Malformed)),
            (v2(1, 0x11, &V4[1..]), Err(Fault::Malformed)),
            (v2(2, 0x11, V4), Err(Fault::Malformed)),
            (v2(0x11, 0x11, V4), Err(Fault::Malformed)),
        ] {
            assert_eq!(named(&header), expected, "{:?}", &header[..FIXED]);
        }
    }

    #[test]
    fn additions_say_whether_the_client_spoke_tls() {
        // As HAProxy writes it for send-proxy-v2-ssl, which has it also where there was no TLS.
        let tls = |client: u8| {
            tlv(
                TLS,
                &[&[client, 0, 0, 0, 0][..], &tlv(0x21, b"TLSv1.3")].concat(),
            )
        };
        let long = tlv(0x04, &[0; 60_000]);
        for (additions, secure) in [
            (tls(1), true),
            (tls(7), true),
            (tls(0), false),
            (tls(6), false),
            ([&long[..], &tls(1)].concat(), true),
            ([&tls(1)[..], &[0, 9, 9]].concat(), true),
        ] {
            let header = v2(1, 0x11, &[V4, &additions].concat());
            assert_eq!(named(&header), client(CLIENT, secure));
        }
    }

    #[test]
    fn a_checksum_must_be_right() {
        // The check value of CRC32c, and four bytes that count as zeros.
        assert_eq!(checksum(b"123456789", 9), 0xe306_9283);
        assert_eq!(checksum(b"12\0\0\0\09", 2), checksum(b"12abcd9", 2));
        let rest = [V4, &tlv(CHECKSUM, &[0; 4]), &tlv(0x04, b"more")].concat();
        let mut header = v2(1, 0x11, &rest);
        let at = FIXED + V4.len() + 3;
        let right = checksum(&header, at).to_be_bytes();
        header[at..at + 4].copy_from_slice(&right);
        assert_eq!(named(&header), client(CLIENT, false));
        header[FIXED] ^= 1;
        assert_eq!(named(&header), Err(Fault::Checksum));
    }

    #[test]
    fn something_else_is_no_header_from_its_first_wrong_byte_on() {
        for other in [
            "G",
            "GET / HTTP/1.1\r\n\r\n",
            "PROXYTCP4 ",
            "\r\n\r\n\r\n",
            "\x16\x03\x01",
        ] {
            assert_eq!(read(other.as_bytes()), Err(Fault::Missing), "{other:?}");
        }
    }

    proptest! {
        #[test]
        fn any_bytes_are_understood_or_refused(
            version in 0..3,
            bytes in proptest::collection::vec(any::<u8>(), 0..300),
        ) {
            let start: &[u8] = [&b""[..], WORD, &SIGNATURE][version as usize];
            // Enough for whatever length they say.
            let stream = [start, &bytes, &vec![b'x'; 70_000]].concat();
            if let Ok((_, taken)) = read(&stream) {
                prop_assert!(taken <= FIXED + 0xffff);
            }
        }
    }
}
