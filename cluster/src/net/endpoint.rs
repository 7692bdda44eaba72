//! The QUIC endpoint and its transport settings.
//!
//! One socket both listens and dials, so peers see a node at the address that it listens on.

use std::{io, net::SocketAddr, sync::Arc, time::Duration};

use quinn::{
    AckFrequencyConfig, ClientConfig, Endpoint, EndpointConfig, IdleTimeout, ServerConfig,
    TransportConfig, VarInt,
    congestion::CubicConfig,
    crypto::rustls::{QuicClientConfig, QuicServerConfig},
};
use socket2::Socket;

use super::udp_socket::QuicSocket;
use crate::{StartError, identity::TlsIdentity, key::KeyError};

/// Time without traffic after which a link is closed. Gossip detects a dead peer sooner.
pub(super) const IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// Interval of keep-alive packets on an idle link. QUIC retransmits a lost one.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(4);
/// Maximum unidirectional streams per peer: one for each gossip message, plus a few long-lived ones.
const MAX_UNI_STREAMS: VarInt = VarInt::from_u32(256);
/// Initial limit of bidirectional streams (requests and tunnels) per peer. It grows on demand up to
/// `MAX_BI_STREAMS`, because every allowed stream costs some memory.
pub(super) const INITIAL_BI_STREAMS: u32 = 1024;
pub(super) const MAX_BI_STREAMS: u32 = 64 << 10;
/// Maximum bytes in flight on one stream.
const STREAM_WINDOW_BYTES: VarInt = VarInt::from_u32(4 << 20);
/// Maximum bytes in flight on one link.
const CONNECTION_WINDOW_BYTES: VarInt = VarInt::from_u32(16 << 20);
/// Socket buffer size requested from the kernel, which may grant less.
pub const SOCKET_BUFFER_BYTES: usize = 4 << 20;

/// Opens the endpoint at `address`. Returns it with its socket.
pub(crate) fn open_quic_endpoint(
    address: SocketAddr,
    identity: &Arc<TlsIdentity>,
) -> Result<(Endpoint, Arc<QuicSocket>), StartError> {
    let socket = bind_udp_socket(address).map_err(|source| StartError::Bind { address, source })?;
    let transport = Arc::new(transport_config());
    let server = QuicServerConfig::try_from(identity.server_config()?);
    let server = Arc::new(server.map_err(KeyError::from_certificate_error)?);
    let mut server = ServerConfig::with_crypto(server);
    server.transport_config(transport.clone());
    let client = QuicClientConfig::try_from(identity.client_config()?);
    let client = Arc::new(client.map_err(KeyError::from_certificate_error)?);
    let mut client = ClientConfig::new(client);
    client.transport_config(transport);
    let runtime = Arc::new(quinn::TokioRuntime);
    let config = EndpointConfig::default();
    let failed = |source| StartError::Bind { address, source };
    let socket = QuicSocket::new(socket.into()).map_err(failed)?;
    let endpoint =
        Endpoint::new_with_abstract_socket(config, Some(server), socket.clone(), runtime);
    let mut endpoint = endpoint.map_err(failed)?;
    endpoint.set_default_client_config(client);
    Ok((endpoint, socket))
}

/// Asks peers to acknowledge less often. With one ACK for every two packets, ACKs would be a third
/// of a node's packets under light traffic.
fn ack_frequency_config() -> AckFrequencyConfig {
    let mut config = AckFrequencyConfig::default();
    config.ack_eliciting_threshold(VarInt::from_u32(10));
    config
}

fn bind_udp_socket(address: SocketAddr) -> io::Result<Socket> {
    let socket = Socket::from(tidings_util::sockets::bind_udp(address)?);
    // Smaller buffers only reduce throughput.
    let _ = socket.set_recv_buffer_size(SOCKET_BUFFER_BYTES);
    let _ = socket.set_send_buffer_size(SOCKET_BUFFER_BYTES);
    Ok(socket)
}

fn transport_config() -> TransportConfig {
    let idle_timeout = IdleTimeout::try_from(IDLE_TIMEOUT).expect("the timeout fits in a VarInt");
    let mut transport = TransportConfig::default();
    transport
        .max_idle_timeout(Some(idle_timeout))
        .keep_alive_interval(Some(KEEP_ALIVE_INTERVAL))
        .max_concurrent_uni_streams(MAX_UNI_STREAMS)
        .max_concurrent_bidi_streams(VarInt::from_u32(INITIAL_BI_STREAMS))
        .stream_receive_window(STREAM_WINDOW_BYTES)
        .receive_window(CONNECTION_WINDOW_BYTES)
        .send_window(u64::from(CONNECTION_WINDOW_BYTES))
        .datagram_receive_buffer_size(None)
        // Under loss, quinn's BBR is faster only at first, and it and NewReno recover from an
        // overload more slowly than Cubic.
        .congestion_controller_factory(Arc::new(CubicConfig::default()))
        .ack_frequency_config(Some(ack_frequency_config()));
    transport
}
