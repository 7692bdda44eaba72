//! The hello exchange that opens a link, on a stream of its own.
//!
//! The dialer identifies itself. The other node replies with its own identity or with a rejection.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use quinn::{Connection, RecvStream, SendStream};
use tidings_codec::{Decode, Encode};

use crate::contacts::Introduction;
use crate::founding::{ClusterId, Standing};
use crate::proto::{Hello, LinkRejection};

/// Maximum size of an encoded hello.
const MAX_HELLO_BYTES: usize = 4096;

/// A byte of the hello that no supported version interprets.
const RESERVED_BYTE: u8 = 0b11;

/// Timeout of the hello exchange that opens a link.
pub(super) const HELLO_TIMEOUT: Duration = Duration::from_secs(2);

/// Error during the hello exchange.
#[derive(Debug, thiserror::Error)]
pub(super) enum HelloError {
    #[error(transparent)]
    ConnectionFailed(#[from] quinn::ConnectionError),
    #[error("no answer within {} s", HELLO_TIMEOUT.as_secs())]
    Timeout,
    #[error("the peer's hello is malformed")]
    Malformed,
    #[error("the peer's certificate does not match its node name {0:?}")]
    CertificateNameMismatch(Arc<str>),
    #[error("{0}")]
    Rejected(LinkRejection),
}

/// Sends this node's hello to the dialed node, and returns that node's hello.
pub(super) async fn exchange_hellos(
    connection: &Connection,
    own: &Hello,
    introduction: &Introduction,
) -> Result<(Hello, Introduction), HelloError> {
    let exchange = async {
        let (mut send, receive) = connection.open_bi().await?;
        let malformed = |_| HelloError::Malformed;
        send.write_all(&encode_greeting(own, introduction))
            .await
            .map_err(malformed)?;
        send.finish().map_err(|_| HelloError::Malformed)?;
        let mut response = read_hello_bytes(receive).await?;
        match response.try_get_u8().map_err(|_| HelloError::Malformed)? {
            0 => decode_greeting(&mut response).ok_or(HelloError::Malformed),
            code => Err(HelloError::Rejected(
                decode_rejection(code, &mut response).ok_or(HelloError::Malformed)?,
            )),
        }
    };
    let theirs = with_timeout(exchange).await?;
    check_certificate_name(connection, &theirs.0)?;
    Ok(theirs)
}

/// Reads the dialer's hello. Returns it with the stream for the reply.
pub(super) async fn receive_hello(
    connection: &Connection,
) -> Result<(Hello, Introduction, SendStream), HelloError> {
    let exchange = async {
        let (send, receive) = connection.accept_bi().await?;
        let mut buf = read_hello_bytes(receive).await?;
        Ok((
            decode_greeting(&mut buf).ok_or(HelloError::Malformed)?,
            send,
        ))
    };
    let ((theirs, introduction), send) = with_timeout(exchange).await?;
    check_certificate_name(connection, &theirs)?;
    Ok((theirs, introduction, send))
}

/// Sends the dialer this node's hello or a rejection.
pub(super) async fn respond_to_hello(
    mut send: SendStream,
    reply: Result<(&Hello, &Introduction), &LinkRejection>,
) -> Result<(), HelloError> {
    let buf = match reply {
        Ok((own, introduction)) => [vec![0], encode_greeting(own, introduction)].concat(),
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

async fn read_hello_bytes(mut receive: RecvStream) -> Result<Bytes, HelloError> {
    let buf = receive.read_to_end(MAX_HELLO_BYTES).await;
    buf.map(Bytes::from).map_err(|_| HelloError::Malformed)
}

/// Checks that the peer's certificate was issued for the name in its hello.
fn check_certificate_name(connection: &Connection, theirs: &Hello) -> Result<(), HelloError> {
    let certificates = connection.peer_identity().and_then(|identity| {
        identity
            .downcast::<Vec<rustls::pki_types::CertificateDer<'static>>>()
            .ok()
    });
    let is_valid = certificates
        .is_some_and(|chain| crate::identity::is_certificate_for_node(&chain, &theirs.node_name));
    is_valid
        .then_some(())
        .ok_or_else(|| HelloError::CertificateNameMismatch(theirs.node_name.clone()))
}

/// Encodes a hello, and the introduction that follows its version.
fn encode_greeting(hello: &Hello, introduction: &Introduction) -> Vec<u8> {
    let mut bytes = encode_hello(hello).to_vec();
    if hello.program_version.is_none() {
        return bytes;
    }
    match introduction.standing {
        Standing::Undecided => bytes.push(0),
        Standing::Blank {
            is_restored,
            is_seed,
        } => bytes.extend([1, is_restored.into(), is_seed.into()]),
        Standing::Member { id, is_new } => {
            bytes.extend([2, is_new.into()]);
            bytes.put_u32(id.0);
        }
        Standing::Unidentified => bytes.push(3),
    }
    bytes.put_length_prefixed::<u16>(introduction.holdings.as_bytes());
    bytes.push(introduction.has_founded_from_backup.into());
    bytes
}

/// Decodes a hello with its introduction. Trailing bytes belong to a later version and are ignored.
fn decode_greeting(buf: &mut Bytes) -> Option<(Hello, Introduction)> {
    let hello = decode_hello(buf)?;
    let take_flag = |buf: &mut Bytes| buf.try_get_u8().ok().map(|it| it != 0);
    let standing = match buf.try_get_u8() {
        // A probe sends no introduction, nor does a node that is too old.
        Err(_) => return Some((hello, Introduction::new(Standing::Unidentified))),
        Ok(0) => Standing::Undecided,
        Ok(1) => Standing::Blank {
            is_restored: take_flag(buf)?,
            is_seed: take_flag(buf)?,
        },
        Ok(2) => Standing::Member {
            is_new: take_flag(buf)?,
            id: ClusterId(buf.try_get_u32().ok()?),
        },
        Ok(3) => Standing::Unidentified,
        Ok(_) => return None,
    };
    let introduction = Introduction {
        standing,
        holdings: buf.take_string::<u16>()?.into(),
        has_founded_from_backup: take_flag(buf)?,
    };
    Some((hello, introduction))
}

fn encode_hello(hello: &Hello) -> Bytes {
    let mut bytes = BytesMut::new();
    bytes.put_length_prefixed::<u16>(&hello.cluster_name);
    bytes.put_u32(hello.protocol_version);
    bytes.put_length_prefixed::<u16>(hello.node_name.as_bytes());
    bytes.put_u64(hello.generation);
    bytes.put_length_prefixed::<u16>(hello.address.to_string());
    bytes.put_u8(RESERVED_BYTE);
    bytes.put_length_prefixed::<u16>(&hello.cluster_label);
    if let Some(version) = &hello.program_version {
        bytes.put_length_prefixed::<u16>(version.as_bytes());
    }
    bytes.freeze()
}

/// Decodes a hello. An old version's hello ends early, and is still read, so that its sender can be
/// named in the refusal.
fn decode_hello(buf: &mut Bytes) -> Option<Hello> {
    let take_optional = |buf: &mut Bytes| match buf.has_remaining() {
        true => buf.take_string::<u16>().map(Some),
        false => Some(None),
    };
    let cluster_name = buf.take_string::<u16>()?;
    let protocol_version = buf.try_get_u32().ok()?;
    let node_name = buf.take_string::<u16>()?.into();
    let generation = buf.try_get_u64().ok()?;
    let address = buf.take_string::<u16>()?.parse().ok()?;
    let _reserved = buf.try_get_u8();
    Some(Hello {
        cluster_name,
        protocol_version,
        node_name,
        generation,
        address,
        cluster_label: take_optional(buf)?.unwrap_or_default(),
        program_version: take_optional(buf)?.map(Arc::from),
    })
}

fn encode_rejection(refused: &LinkRejection) -> Vec<u8> {
    let mut bytes = Vec::new();
    match refused {
        LinkRejection::WrongCluster => bytes.push(1),
        LinkRejection::VersionMismatch {
            rejecting_node_version,
            rejected_node_version,
        } => {
            bytes.push(2);
            bytes.put_u32(*rejecting_node_version);
            bytes.put_u32(*rejected_node_version);
        }
        LinkRejection::SelfDial => bytes.push(3),
        LinkRejection::StaleGeneration {
            latest_known_generation,
        } => {
            bytes.push(4);
            bytes.put_u64(*latest_known_generation);
        }
        LinkRejection::NameTaken { holder_address } => {
            bytes.push(5);
            bytes.extend(holder_address.to_string().as_bytes());
        }
    }
    bytes
}

fn decode_rejection(code: u8, rest: &mut Bytes) -> Option<LinkRejection> {
    Some(match code {
        1 => LinkRejection::WrongCluster,
        2 => LinkRejection::VersionMismatch {
            rejecting_node_version: rest.try_get_u32().ok()?,
            rejected_node_version: rest.try_get_u32().ok()?,
        },
        3 => LinkRejection::SelfDial,
        4 => LinkRejection::StaleGeneration {
            latest_known_generation: rest.try_get_u64().ok()?,
        },
        5 => LinkRejection::NameTaken {
            holder_address: std::str::from_utf8(rest).ok()?.parse::<SocketAddr>().ok()?,
        },
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{Strategy, any, proptest};
    use tidings_test_support::{assert_memory_bound, with_random_mutations};

    use super::*;

    proptest! {
        #[test]
        fn decoding_uses_bounded_memory(
            bytes in with_random_mutations(("[a-z]{0,20}", "[a-z]{0,20}").prop_map(|(cluster_name, name)| encode_hello(&Hello {
                cluster_name,
                cluster_label: String::new(),
                protocol_version: 1,
                node_name: name.into(),
                generation: 1,
                address: "10.0.0.1:7946".parse().unwrap(),
                program_version: Some("0.5.0".into()),
            }).into())),
            code in any::<u8>(),
        ) {
            assert_memory_bound(4, &bytes, || {
                decode_greeting(&mut Bytes::copy_from_slice(&bytes));
                decode_rejection(code % 7, &mut Bytes::copy_from_slice(&bytes));
            });
        }
    }

    #[test]
    fn hello_round_trips() {
        let hello = Hello {
            cluster_name: "tidings".into(),
            cluster_label: "live".into(),
            protocol_version: 1,
            node_name: "gw-1".into(),
            generation: 1_800_000_000_000,
            address: "10.0.0.1:7946".parse().unwrap(),
            program_version: Some("0.5.0".into()),
        };
        let mut buf = encode_hello(&hello);
        assert_eq!(decode_hello(&mut buf.clone()).unwrap(), hello);
        assert_eq!(decode_hello(&mut buf.slice(..buf.len() - 1)), None);
        let without_version = buf.strip_suffix(b"\0\x050.5.0").unwrap().len();
        let without_label = without_version - b"\0\x04live".len();
        let without_flags = without_label - 1;
        for (len, label) in [
            (without_version, "live"),
            (without_label, ""),
            (without_flags, ""),
        ] {
            let older = decode_hello(&mut buf.slice(..len)).unwrap();
            assert_eq!(older.cluster_label, label);
            assert_eq!(older.program_version, None);
        }
        for len in 0..without_flags {
            assert_eq!(decode_hello(&mut buf.slice(..len)), None);
        }
        buf = [&buf[..], b"later"].concat().into();
        assert_eq!(decode_hello(&mut buf).unwrap(), hello);
    }

    #[test]
    fn introduction_has_a_stable_encoding() {
        let hello = Hello {
            program_version: Some("0.5.0".into()),
            ..crate::proto::fixtures::test_hello("a", 1, 1)
        };
        let blank = Standing::Blank {
            is_restored: false,
            is_seed: true,
        };
        let member = Standing::Member {
            id: ClusterId(258),
            is_new: true,
        };
        for (standing, expected) in [
            (Standing::Undecided, &b"\0\0\x01h"[..]),
            (blank, b"\x01\0\x01\0\x01h"),
            (member, b"\x02\x01\0\0\x01\x02\0\x01h"),
            (Standing::Unidentified, b"\x03\0\x01h"),
        ] {
            let introduction = Introduction {
                standing,
                holdings: "h".into(),
                has_founded_from_backup: true,
            };
            let bytes = encode_greeting(&hello, &introduction);
            assert_eq!(bytes, [&encode_hello(&hello), expected, &[1]].concat());
            let mut later = [&bytes[..], b"later"].concat().into();
            assert_eq!(
                decode_greeting(&mut later),
                Some((hello.clone(), introduction))
            );
        }
        let (_, missing) = decode_greeting(&mut encode_hello(&hello)).unwrap();
        assert_eq!(missing.standing, Standing::Unidentified);
    }

    #[test]
    fn rejections_round_trip() {
        let holder_address = "[::1]:7946".parse().unwrap();
        for refused in [
            LinkRejection::WrongCluster,
            LinkRejection::VersionMismatch {
                rejecting_node_version: 1,
                rejected_node_version: 2,
            },
            LinkRejection::SelfDial,
            LinkRejection::StaleGeneration {
                latest_known_generation: 7,
            },
            LinkRejection::NameTaken { holder_address },
        ] {
            let buf = encode_rejection(&refused);
            let mut rest = Bytes::from(buf[1..].to_vec());
            assert_eq!(decode_rejection(buf[0], &mut rest), Some(refused));
        }
    }

    #[test]
    fn encoding_is_stable() {
        let holder_address = "10.0.0.1:7".parse().unwrap();
        let hello = Hello {
            cluster_name: "c".into(),
            cluster_label: String::new(),
            protocol_version: 3,
            node_name: "gw".into(),
            generation: 258,
            address: holder_address,
            program_version: Some("v".into()),
        };
        let expected =
            b"\0\x01c\0\0\0\x03\0\x02gw\0\0\0\0\0\0\x01\x02\0\n10.0.0.1:7\x03\0\0\0\x01v";
        assert_eq!(&encode_hello(&hello)[..], expected);

        let mismatch = LinkRejection::VersionMismatch {
            rejecting_node_version: 1,
            rejected_node_version: 2,
        };
        let stale = LinkRejection::StaleGeneration {
            latest_known_generation: 7,
        };
        let taken = LinkRejection::NameTaken { holder_address };
        assert_eq!(encode_rejection(&LinkRejection::WrongCluster), b"\x01");
        assert_eq!(encode_rejection(&mismatch), b"\x02\0\0\0\x01\0\0\0\x02");
        assert_eq!(encode_rejection(&LinkRejection::SelfDial), b"\x03");
        assert_eq!(encode_rejection(&stale), b"\x04\0\0\0\0\0\0\0\x07");
        assert_eq!(encode_rejection(&taken), b"\x0510.0.0.1:7");
    }
}
