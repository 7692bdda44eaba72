//! Probes of a direct path, which belong to no connection.
//!
//! A probe is a QUIC packet of a reserved version (RFC 9000, section 15). A server replies with a
//! Version Negotiation packet that echoes its connection ids (section 17.2.1), and keeps no state.
//! So nodes of every version reply, and the port serves nothing but QUIC.

/// Size of a probe: the minimum that every path must carry, and that servers reply to (RFC 9000,
/// section 14).
pub(crate) const PROBE_LEN: usize = 1200;
/// Bit of the first byte that marks a long header.
const LONG_HEADER_BIT: u8 = 0x80;
/// Bit of the first byte that QUIC sets in all packets.
const QUIC_FIXED_BIT: u8 = 0x40;
const RESERVED_QUIC_VERSION: [u8; 4] = [0x1a, 0x2a, 0x3a, 0x4a];
const TOKEN_LEN: u8 = 8;

/// Returns a probe that has `token` as both of its connection ids.
pub(crate) fn encode_probe(token: u64) -> Vec<u8> {
    let id = [&[TOKEN_LEN][..], &token.to_be_bytes()].concat();
    let mut probe = [
        &[LONG_HEADER_BIT | QUIC_FIXED_BIT][..],
        &RESERVED_QUIC_VERSION,
        &id,
        &id,
    ]
    .concat();
    probe.resize(PROBE_LEN, 0);
    probe
}

/// Returns the token of a reply to a probe, or `None` for any other packet.
pub(crate) fn parse_reply_token(packet: &[u8]) -> Option<u64> {
    match packet {
        [first, 0, 0, 0, 0, TOKEN_LEN, rest @ ..] if first & LONG_HEADER_BIT != 0 => {
            rest.first_chunk().copied().map(u64::from_be_bytes)
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use proptest::{
        collection::vec,
        prelude::{any, prop_assert_eq, proptest},
    };

    use super::*;
    use crate::{ClusterKey, identity::TlsIdentity};

    #[tokio::test]
    async fn a_quic_server_echoes_the_token() {
        let key = ClusterKey::from_pem(&ClusterKey::generate().unwrap()).unwrap();
        let identity = TlsIdentity::new(key, "a").unwrap();
        let (server, _) =
            crate::net::open_quic_endpoint(([127, 0, 0, 1], 0).into(), &identity).unwrap();
        let socket = tokio::net::UdpSocket::bind("127.0.0.1:0").await.unwrap();
        socket.connect(server.local_addr().unwrap()).await.unwrap();
        socket.send(&encode_probe(77)).await.unwrap();
        let mut reply = [0; PROBE_LEN];
        let len = tokio::time::timeout(Duration::from_secs(15), socket.recv(&mut reply));
        let len = len.await.unwrap().unwrap();
        assert_eq!(parse_reply_token(&reply[..len]), Some(77));
    }

    proptest! {
        #[test]
        fn probes_and_short_headers_are_no_replies(
            token in any::<u64>(),
            rest in vec(any::<u8>(), 0..20),
        ) {
            prop_assert_eq!(parse_reply_token(&encode_probe(token)), None);
            let packet = |first| [&[first, 0, 0, 0, 0, TOKEN_LEN], &rest[..]].concat();
            prop_assert_eq!(parse_reply_token(&packet(QUIC_FIXED_BIT)), None);
            prop_assert_eq!(parse_reply_token(&packet(LONG_HEADER_BIT)).is_some(), rest.len() >= 8);
        }
    }
}
