//! The hello exchange that opens a link, on a stream of its own.
//!
//! The dialer identifies itself. The other node replies with its own identity or with a rejection.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use quinn::{Connection, RecvStream, SendStream};
use tidings_codec::{Decode, Encode};

use crate::proto::{Hello, Rejection};

/// Maximum size of an encoded hello.
const MAX_HELLO_BYTES: usize = 4096;

/// Timeout of the exchange.
pub(super) const HELLO_TIMEOUT: Duration = Duration::from_secs(2);

/// Error during the hello exchange.
#[derive(Debug, thiserror::Error)]
pub(super) enum HelloError {
    #[error(transparent)]
    Connection(#[from] quinn::ConnectionError),
    #[error("no answer within {} s", HELLO_TIMEOUT.as_secs())]
    Timeout,
    #[error("the peer's hello is malformed")]
    Malformed,
    #[error("the peer's certificate does not match its node name {0:?}")]
    NameMismatch(Arc<str>),
    #[error("{0}")]
    Refused(Rejection),
}

/// Sends this node's hello to the dialed node, and returns that node's hello.
pub(super) async fn initiate(connection: &Connection, own: &Hello) -> Result<Hello, HelloError> {
    let exchange = async {
        let (mut send, receive) = connection.open_bi().await?;
        let malformed = |_| HelloError::Malformed;
        send.write_all(&encode(own)).await.map_err(malformed)?;
        send.finish().map_err(|_| HelloError::Malformed)?;
        let mut response = read(receive).await?;
        match response.try_get_u8().map_err(|_| HelloError::Malformed)? {
            0 => decode(&mut response).ok_or(HelloError::Malformed),
            code => Err(HelloError::Refused(
                decode_rejection(code, &mut response).ok_or(HelloError::Malformed)?,
            )),
        }
    };
    let theirs = with_timeout(exchange).await?;
    check_name(connection, &theirs)?;
    Ok(theirs)
}

/// Reads the dialer's hello. Returns it with the stream for the reply.
pub(super) async fn accept(connection: &Connection) -> Result<(Hello, SendStream), HelloError> {
    let exchange = async {
        let (send, receive) = connection.accept_bi().await?;
        let mut buf = read(receive).await?;
        Ok((decode(&mut buf).ok_or(HelloError::Malformed)?, send))
    };
    let (theirs, send) = with_timeout(exchange).await?;
    check_name(connection, &theirs)?;
    Ok((theirs, send))
}

/// Sends the dialer this node's hello or a rejection.
pub(super) async fn respond(
    mut send: SendStream,
    reply: Result<&Hello, &Rejection>,
) -> Result<(), HelloError> {
    let buf = match reply {
        Ok(own) => [&[0], &encode(own)[..]].concat(),
        Err(refused) => encode_rejection(refused),
    };
    let written = async {
        send.write_all(&buf)
            .await
            .map_err(|_| HelloError::Malformed)?;
        send.finish().map_err(|_| HelloError::Malformed)?;
        // Closing the connection immediately would discard the reply.
        let _ = send.stopped().await;
        Ok(())
    };
    with_timeout(written).await
}

async fn with_timeout<T>(
    exchange: impl Future<Output = Result<T, HelloError>>,
) -> Result<T, HelloError> {
    tokio::time::timeout(HELLO_TIMEOUT, exchange)
        .await
        .unwrap_or(Err(HelloError::Timeout))
}

async fn read(mut receive: RecvStream) -> Result<Bytes, HelloError> {
    let buf = receive.read_to_end(MAX_HELLO_BYTES).await;
    buf.map(Bytes::from).map_err(|_| HelloError::Malformed)
}

/// Checks that the peer's certificate was issued for the name in its hello.
fn check_name(connection: &Connection, theirs: &Hello) -> Result<(), HelloError> {
    let certificates = connection.peer_identity().and_then(|identity| {
        identity
            .downcast::<Vec<rustls::pki_types::CertificateDer<'static>>>()
            .ok()
    });
    let is_valid =
        certificates.is_some_and(|chain| crate::identity::is_valid_for_node(&chain, &theirs.name));
    is_valid
        .then_some(())
        .ok_or_else(|| HelloError::NameMismatch(theirs.name.clone()))
}

fn encode(hello: &Hello) -> Bytes {
    let mut bytes = BytesMut::new();
    bytes.put_prefixed::<u16>(&hello.cluster);
    bytes.put_u32(hello.protocol);
    bytes.put_prefixed::<u16>(hello.name.as_bytes());
    bytes.put_u64(hello.generation);
    bytes.put_prefixed::<u16>(hello.address.to_string());
    bytes.freeze()
}

/// Decodes a hello. Trailing bytes belong to a later version and are ignored.
fn decode(buf: &mut Bytes) -> Option<Hello> {
    Some(Hello {
        cluster: buf.take_string::<u16>()?,
        protocol: buf.try_get_u32().ok()?,
        name: buf.take_string::<u16>()?.into(),
        generation: buf.try_get_u64().ok()?,
        address: buf.take_string::<u16>()?.parse().ok()?,
    })
}

fn encode_rejection(refused: &Rejection) -> Vec<u8> {
    let mut bytes = Vec::new();
    match refused {
        Rejection::WrongCluster => bytes.push(1),
        Rejection::VersionMismatch { ours, theirs } => {
            bytes.push(2);
            bytes.put_u32(*ours);
            bytes.put_u32(*theirs);
        }
        Rejection::SelfDial => bytes.push(3),
        Rejection::StaleGeneration { known } => {
            bytes.push(4);
            bytes.put_u64(*known);
        }
        Rejection::NameTaken { address } => {
            bytes.push(5);
            bytes.extend(address.to_string().as_bytes());
        }
    }
    bytes
}

fn decode_rejection(code: u8, rest: &mut Bytes) -> Option<Rejection> {
    Some(match code {
        1 => Rejection::WrongCluster,
        2 => Rejection::VersionMismatch {
            ours: rest.try_get_u32().ok()?,
            theirs: rest.try_get_u32().ok()?,
        },
        3 => Rejection::SelfDial,
        4 => Rejection::StaleGeneration {
            known: rest.try_get_u64().ok()?,
        },
        5 => Rejection::NameTaken {
            address: std::str::from_utf8(rest).ok()?.parse::<SocketAddr>().ok()?,
        },
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{Strategy, any, proptest};
    use tidings_test_support::{assert_memory_bound, mutated};

    use super::*;

    proptest! {
        #[test]
        fn decoding_uses_bounded_memory(
            bytes in mutated(("[a-z]{0,20}", "[a-z]{0,20}").prop_map(|(cluster, name)| encode(&Hello {
                cluster,
                protocol: 1,
                name: name.into(),
                generation: 1,
                address: "10.0.0.1:7946".parse().unwrap(),
            }).into())),
            code in any::<u8>(),
        ) {
            assert_memory_bound(4, &bytes, || {
                decode(&mut Bytes::copy_from_slice(&bytes));
                decode_rejection(code % 7, &mut Bytes::copy_from_slice(&bytes));
            });
        }
    }

    #[test]
    fn hello_round_trips() {
        let hello = Hello {
            cluster: "tidings".into(),
            protocol: 1,
            name: "gw-1".into(),
            generation: 1_800_000_000_000,
            address: "10.0.0.1:7946".parse().unwrap(),
        };
        let mut buf = encode(&hello);
        assert_eq!(decode(&mut buf.clone()).unwrap(), hello);
        for len in 0..buf.len() {
            assert_eq!(decode(&mut buf.slice(..len)), None);
        }
        buf = [&buf[..], b"later"].concat().into();
        assert_eq!(decode(&mut buf).unwrap(), hello);
    }

    #[test]
    fn rejections_round_trip() {
        let address = "[::1]:7946".parse().unwrap();
        for refused in [
            Rejection::WrongCluster,
            Rejection::VersionMismatch { ours: 1, theirs: 2 },
            Rejection::SelfDial,
            Rejection::StaleGeneration { known: 7 },
            Rejection::NameTaken { address },
        ] {
            let buf = encode_rejection(&refused);
            let mut rest = Bytes::from(buf[1..].to_vec());
            assert_eq!(decode_rejection(buf[0], &mut rest), Some(refused));
        }
    }

    #[test]
    fn encoding_is_stable() {
        let address = "10.0.0.1:7".parse().unwrap();
        let hello = Hello {
            cluster: "c".into(),
            protocol: 3,
            name: "gw".into(),
            generation: 258,
            address,
        };
        let expected = b"\0\x01c\0\0\0\x03\0\x02gw\0\0\0\0\0\0\x01\x02\0\n10.0.0.1:7";
        assert_eq!(&encode(&hello)[..], expected);

        let mismatch = Rejection::VersionMismatch { ours: 1, theirs: 2 };
        let stale = Rejection::StaleGeneration { known: 7 };
        let taken = Rejection::NameTaken { address };
        assert_eq!(encode_rejection(&Rejection::WrongCluster), b"\x01");
        assert_eq!(encode_rejection(&mismatch), b"\x02\0\0\0\x01\0\0\0\x02");
        assert_eq!(encode_rejection(&Rejection::SelfDial), b"\x03");
        assert_eq!(encode_rejection(&stale), b"\x04\0\0\0\0\0\0\0\x07");
        assert_eq!(encode_rejection(&taken), b"\x0510.0.0.1:7");
    }
}
