//! Inbound links: accepts a peer, validates its hello, and reads its streams. Only responses and
//! acknowledgements are ever sent on these links.

use std::{
    io,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use bytes::Bytes;
use quinn::{Connection, Incoming, RecvStream, SendStream};

use super::{
    ClientTunnel, ClusterCore, Link,
    endpoint::{INITIAL_BI_STREAMS, MAX_BI_STREAMS},
    extension, forward_stream,
    frame_gate::FrameGate,
    hello, relay,
    stream::{
        BULK_REQUEST_STREAM_KIND, BULK_STREAM_PRIORITY, COMPRESSED_GOSSIP_STREAM_KIND,
        CONTROL_STREAM_KIND, EXTENSION_STREAM_KIND, FrameDecoder, GOSSIP_STREAM_KIND,
        MAX_GOSSIP_BYTES, MAX_REQUEST_BYTES, RELAY_STREAM_KIND, REQUEST_STREAM_KIND,
        RESUMABLE_FRAMES_STREAM_KIND, TUNNEL_STREAM_KIND,
    },
};
use crate::{
    Peer, compression,
    proto::{ControlFrame, Hello, LinkId, PROBE_PROTOCOL_VERSION},
};

/// Timeout of the QUIC handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// QUIC close code for a peer that violated the link protocol.
const PROTOCOL_ERROR_CODE: u32 = 1;

/// Accepts inbound connections until the cluster stops.
pub(crate) async fn accept_connections(core: Arc<ClusterCore>) {
    loop {
        // Both are cancel-safe.
        let incoming = tokio::select! {
            incoming = core.quic_endpoint.accept() => incoming,
            () = core.shutdown_token.cancelled() => None,
        };
        let Some(incoming) = incoming else { return };
        core.tasks.spawn(handle_connection(core.clone(), incoming));
    }
}

async fn handle_connection(core: Arc<ClusterCore>, incoming: Incoming) {
    let from = crate::address::unmap_ipv4_address(incoming.remote_address());
    let reject = |why: &str| {
        core.metrics.rejected_connections.fetch_add(1, Relaxed);
        tracing::warn!(%from, why, "a node was refused");
    };
    let connection = match tokio::time::timeout(HANDSHAKE_TIMEOUT, incoming).await {
        Ok(Ok(connection)) => connection,
        Ok(Err(error)) if is_handshake_cancelled(&error) => {
            return tracing::debug!(%from, "a node cancelled its handshake");
        }
        Ok(Err(error)) if is_stray_packet(&error) => {
            return tracing::debug!(%from, "ignored a late or damaged handshake packet");
        }
        // The dialer has another cluster's key, or none.
        Ok(Err(error)) => return reject(&error.to_string()),
        Err(_) => return reject("the handshake timed out"),
    };
    let (theirs, introduction, send) = match hello::receive_hello(&connection).await {
        Ok(hello) => hello,
        Err(error) => return reject(&error.to_string()),
    };
    let version_check = core.check_version(&theirs);
    let own = core.local_hello_message();
    let validation = version_check.and_then(|()| core.state_machine().validate_hello(&theirs));
    let meeting = validation.map(|()| core.meet_dialer(&theirs, introduction));
    if let Ok((own_introduction, false)) = &meeting {
        // The dialer comes to the same conclusion.
        let _ = hello::respond_to_hello(send, Ok((&own, own_introduction))).await;
        return connection.close(0_u32.into(), b"apart");
    }
    let id = core.next_link_id();
    // Register the link before the state machine can emit actions for it.
    core.add_link(id, Link::Inbound(connection.clone()));
    let accepted = meeting.and_then(|(own_introduction, _)| {
        core.update_state_machine(|node, now| node.on_inbound_hello(id, theirs.clone(), now))?;
        Ok(own_introduction)
    });
    let own_introduction = match accepted {
        Ok(own_introduction) => own_introduction,
        Err(refused) => {
            core.remove_link(id);
            // A probe expects to be rejected.
            let is_unexpected = refused != crate::proto::LinkRejection::SelfDial
                && theirs.protocol_version != PROBE_PROTOCOL_VERSION;
            if is_unexpected {
                let (name, address) = (&theirs.node_name, theirs.address);
                // The version check has a log entry of its own, which does not repeat.
                if version_check.is_ok() {
                    tracing::warn!(%name, %address, why = %refused, "a node was refused");
                }
                core.metrics.rejected_connections.fetch_add(1, Relaxed);
            }
            let _ = hello::respond_to_hello(send, Err(&refused)).await;
            // Dropping would not close it, because its idle timer holds a handle.
            return connection.close(0_u32.into(), b"");
        }
    };
    let why = tokio::select! {
        result = hello::respond_to_hello(send, Ok((&own, &own_introduction))) => match result {
            Ok(()) => read_link_until_lost(&core, id, &theirs, &connection).await.to_string(),
            Err(error) => error.to_string(),
        },
        () = core.shutdown_token.cancelled() => "this node is shutting down".to_owned(),
    };
    tracing::debug!(peer = %theirs.node_name, why, "inbound link closed");
    core.remove_link(id);
    core.update_state_machine(|node, now| node.on_inbound_link_down(id, now));
    connection.close(0_u32.into(), b"");
}

/// Returns whether the dialer gave up a handshake of its own accord, as it does when it stops.
fn is_handshake_cancelled(error: &quinn::ConnectionError) -> bool {
    matches!(
        error,
        quinn::ConnectionError::ConnectionClosed(close)
            if close.error_code == quinn::TransportErrorCode::APPLICATION_ERROR
    )
}

/// Returns whether a handshake failed because its first packet could not be decrypted. That says
/// nothing about the sender's key: a late packet of a closed connection fails in this way, and a new
/// relay resends such packets.
fn is_stray_packet(error: &quinn::ConnectionError) -> bool {
    matches!(
        error,
        quinn::ConnectionError::TransportError(error)
            if error.code == quinn::TransportErrorCode::PROTOCOL_VIOLATION
                && error.reason == "authentication failed"
    )
}

/// Reads a link until it is lost.
async fn read_link_until_lost(
    core: &Arc<ClusterCore>,
    id: LinkId,
    theirs: &Hello,
    connection: &Connection,
) -> quinn::ConnectionError {
    let peer = Peer {
        name: theirs.node_name.clone(),
        generation: theirs.generation,
    };
    let theirs = Arc::new(theirs.clone());
    let tasks = tokio_util::task::TaskTracker::new();
    let gate = Arc::new(FrameGate::new(connection.clone()));
    let mut streams = INITIAL_BI_STREAMS;
    let error = loop {
        // Both are cancel-safe.
        tokio::select! {
            stream = connection.accept_uni() => match stream {
                Ok(stream) => {
                    let (core, theirs, peer) = (core.clone(), theirs.clone(), peer.clone());
                    let (connection, gate) = (connection.clone(), gate.clone());
                    tasks.spawn(async move {
                        if let Err(error) = read_uni_stream(&core, id, &theirs, peer, &gate, stream).await
                            && error.kind() == io::ErrorKind::InvalidData
                        {
                            tracing::warn!(peer = %theirs.node_name, %error, "a peer violated the link protocol; closing its link");
                            connection.close(PROTOCOL_ERROR_CODE.into(), b"broken");
                        }
                    });
                }
                Err(error) => break error,
            },
            stream = connection.accept_bi() => match stream {
                Ok((send, receive)) => {
                    let (core, peer, gate) = (core.clone(), peer.clone(), gate.clone());
                    tasks.spawn(handle_bi_stream(core, peer, gate, send, receive));
                    if tasks.len() > streams as usize / 2 && streams < MAX_BI_STREAMS {
                        streams *= 2;
                        connection.set_max_concurrent_bi_streams(streams.into());
                    }
                }
                Err(error) => break error,
            },
        }
    };
    // The streams ended with the connection. Data already read from them is still applied.
    tasks.close();
    tasks.wait().await;
    error
}

async fn read_uni_stream(
    core: &ClusterCore,
    id: LinkId,
    theirs: &Hello,
    peer: Peer,
    gate: &FrameGate,
    mut stream: RecvStream,
) -> io::Result<()> {
    match read_stream_kind(&mut stream).await? {
        CONTROL_STREAM_KIND => read_control_stream(core, id, stream).await,
        EXTENSION_STREAM_KIND if !gate.wait(core, &peer).await => Ok(()),
        GOSSIP_STREAM_KIND => {
            core.deliver_gossip(theirs, read_gossip(stream).await?)
                .await
        }
        COMPRESSED_GOSSIP_STREAM_KIND => {
            let message = compression::decompress(&read_gossip(stream).await?, MAX_GOSSIP_BYTES)?;
            core.deliver_gossip(theirs, message).await
        }
        EXTENSION_STREAM_KIND => extension::read_extension_stream(core, &peer.name, stream).await,
        RELAY_STREAM_KIND => relay::read_relay_stream(core, id, &peer.name, stream).await,
        // A stream kind of a later version.
        _ => Ok(()),
    }
}

async fn read_control_stream(
    core: &ClusterCore,
    id: LinkId,
    mut stream: RecvStream,
) -> io::Result<()> {
    let mut decoder = FrameDecoder::default();
    while let Some(frames) = decoder.read_frames(&mut stream).await? {
        for frame in frames {
            let Some(frame) = ControlFrame::decode(frame).map_err(invalid_data_error)? else {
                continue;
            };
            let is_counter_frame = matches!(
                frame,
                ControlFrame::CounterReport { .. } | ControlFrame::RemoteCounts { .. }
            );
            core.update_state_machine(|node, now| node.on_control_frame(id, frame, now))
                .map_err(invalid_data_error)?;
            if is_counter_frame {
                core.request_tick();
            }
        }
    }
    Ok(())
}

async fn read_gossip(mut stream: RecvStream) -> io::Result<Vec<u8>> {
    let message = stream.read_to_end(MAX_GOSSIP_BYTES).await;
    message.map_err(invalid_data_error)
}

async fn handle_bi_stream(
    core: Arc<ClusterCore>,
    peer: Peer,
    gate: Arc<FrameGate>,
    mut send_stream: SendStream,
    mut recv_stream: RecvStream,
) {
    match read_stream_kind(&mut recv_stream).await {
        Ok(RESUMABLE_FRAMES_STREAM_KIND) if gate.wait_for_forwards(&core, &peer).await => {
            forward_stream::read_resumable_frames(&core, &peer, send_stream, recv_stream).await;
        }
        Ok(kind @ (REQUEST_STREAM_KIND | BULK_REQUEST_STREAM_KIND)) => {
            if kind == BULK_REQUEST_STREAM_KIND {
                let _ = send_stream.set_priority(BULK_STREAM_PRIORITY);
            }
            let Ok(request) = recv_stream.read_to_end(MAX_REQUEST_BYTES).await else {
                return;
            };
            // Cancelled when the requester stops waiting.
            let reply = tokio::select! {
                reply = core.app_callbacks.handle_request(&peer, Bytes::from(request)) => reply,
                _ = send_stream.stopped() => return,
            };
            if send_stream.write_chunk(reply).await.is_ok() {
                let _ = send_stream.finish();
            }
        }
        Ok(TUNNEL_STREAM_KIND) => {
            let mut tunnel = ClientTunnel {
                send_stream,
                recv_stream,
                proxied_client_permit: None,
            };
            if let Ok(head) = tunnel.recv_header().await {
                core.app_callbacks
                    .serve_tunneled_client(&peer, head, tunnel)
                    .await;
            }
        }
        _ => {}
    }
}

async fn read_stream_kind(stream: &mut RecvStream) -> io::Result<u8> {
    let mut stream_kind = [0];
    let result = stream.read_exact(&mut stream_kind).await;
    result.map_err(|_| io::Error::from(io::ErrorKind::UnexpectedEof))?;
    Ok(stream_kind[0])
}

pub(super) fn invalid_data_error(error: impl ToString) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error.to_string())
}

#[cfg(test)]
mod tests {
    use quinn::{ConnectionClose, ConnectionError, TransportErrorCode};

    use super::*;
    use crate::{
        identity::{CLUSTER_SERVER_NAME, TlsIdentity},
        key::ClusterKey,
        net::endpoint::open_quic_endpoint,
    };

    fn open_endpoint_with_new_key() -> quinn::Endpoint {
        let key = ClusterKey::parse(&ClusterKey::generate().unwrap()).unwrap();
        let identity = TlsIdentity::new(key, "a").unwrap();
        let address = ([127, 0, 0, 1], 0).into();
        open_quic_endpoint(address, &identity).unwrap().0
    }

    /// RFC 9001, 5.3: a packet ends with its authentication tag. With a damaged tag it fails to
    /// decrypt, as does a late packet whose keys derive from another connection id (5.2).
    #[tokio::test]
    async fn stray_packet_is_told_from_wrong_key() {
        let (client, server) = (open_endpoint_with_new_key(), open_endpoint_with_new_key());
        let address = server.local_addr().unwrap();
        let next_error = async || {
            let handshake = async { server.accept().await.unwrap().await };
            let result = tokio::time::timeout(Duration::from_secs(15), handshake).await;
            result.unwrap().unwrap_err()
        };

        let socket = tokio::net::UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let _captured = client.connect(socket.local_addr().unwrap(), CLUSTER_SERVER_NAME);
        let mut packet = [0; 1500];
        let len = socket.recv(&mut packet).await.unwrap();
        packet[len - 1] ^= 1;
        socket.send_to(&packet[..len], address).await.unwrap();
        let error = next_error().await;
        assert!(is_stray_packet(&error), "{error}");

        let _connecting = client.connect(address, CLUSTER_SERVER_NAME);
        let error = next_error().await;
        assert!(!is_stray_packet(&error), "{error}");
    }

    /// RFC 9000, 10.2.3: an application's close is sent as APPLICATION_ERROR during the handshake.
    #[test]
    fn cancelled_handshake_is_told_from_rejected_certificate() {
        const TLS_ALERT_UNKNOWN_CA: u8 = 48;
        let closed_with = |error_code| {
            ConnectionError::ConnectionClosed(ConnectionClose {
                error_code,
                frame_type: None,
                reason: bytes::Bytes::new(),
            })
        };
        let cancelled = closed_with(TransportErrorCode::APPLICATION_ERROR);
        assert!(is_handshake_cancelled(&cancelled));
        let rejected = closed_with(TransportErrorCode::crypto(TLS_ALERT_UNKNOWN_CA));
        assert!(!is_handshake_cancelled(&rejected));
    }
}
