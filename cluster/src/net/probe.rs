//! Reachability probe for diagnostics.
//!
//! The probe connects and sends a hello that is always rejected, so neither side keeps any state.

use std::{io, net::SocketAddr, sync::Arc, time::Duration};

use quinn::{ConnectionError, TransportErrorCode};
use rustls::{AlertDescription, pki_types::CertificateDer};

use super::{
    endpoint,
    hello::{self, HelloError},
};
use crate::{
    ClusterKey, StartError,
    address::{connect_udp_socket, wildcard_address_for},
    contacts::Introduction,
    founding::Standing,
    identity::{CLUSTER_SERVER_NAME, TlsIdentity},
    proto::{Hello, LinkRejection, PROBE_PROTOCOL_VERSION},
};

/// Timeout of the QUIC handshake. A running node responds within milliseconds.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// UDP payload that every path must carry for QUIC (RFC 9000, section 14).
const MIN_UDP_PAYLOAD: u32 = 1200;

/// Node name in the probe's hello and certificate.
const PROBE_NODE_NAME: &str = "doctor";

/// Response of a node that has the same cluster key and cluster name.
#[derive(Clone, Debug)]
pub struct ProbeResponse {
    /// The node's protocol version; see [`crate::proto::PROTOCOL_VERSION`].
    pub protocol_version: u32,
    /// The node's certificate in DER. Its validity starts one hour before its issue time, by the
    /// node's clock.
    pub certificate: Option<Vec<u8>>,
}

/// Reason why a probe failed.
#[derive(Debug, thiserror::Error)]
pub enum ProbeError {
    /// The local endpoint could not be opened.
    #[error(transparent)]
    EndpointStartFailed(#[from] StartError),
    /// The probed address cannot be dialed.
    #[error("cannot dial the address: {0}")]
    InvalidAddress(String),
    /// This node's socket cannot send to the target's address family (IPv4 or IPv6).
    #[error("its address family (IPv4 or IPv6) is not that of cluster.listen")]
    WrongAddressFamily,
    /// There is no route to the address.
    #[error("no route: {0}")]
    NoRoute(io::Error),
    /// The path cannot carry the packets of a handshake.
    #[error("the MTU of the path is {path_mtu} bytes, and QUIC needs {required_mtu}")]
    MtuTooSmall {
        /// The path's MTU, as far as the kernel knows it.
        path_mtu: u32,
        /// The smallest MTU that QUIC needs, including IP and UDP headers.
        required_mtu: u32,
    },
    /// The node did not respond in time.
    #[error("no answer within {} s", CONNECT_TIMEOUT.as_secs())]
    Timeout,
    /// The handshake was interrupted, or the cluster keys differ.
    #[error("the handshake failed: {0}")]
    HandshakeFailed(String),
    /// One side's certificate is not valid at the other side's time.
    #[error("the handshake failed: its clock differs from this one by more than an hour")]
    ClockSkew,
    /// The node belongs to another cluster.
    #[error("it belongs to another cluster")]
    WrongCluster,
}

impl ProbeError {
    /// Returns what an operator should check.
    pub fn troubleshooting_hint(&self) -> &'static str {
        match self {
            Self::EndpointStartFailed(_) | Self::InvalidAddress(_) => "see cluster.seeds",
            Self::WrongAddressFamily => "leave cluster.listen at its default, which serves both",
            Self::NoRoute(_) => {
                "see ip route, and whether this host has an address of that family (IPv4 or IPv6)"
            }
            Self::MtuTooSmall { .. } => "raise the MTU of the interface or tunnel to 1280 or more",
            Self::Timeout => {
                "is a node running there? UDP must pass both ways, with an MTU of 1280 or more: \
                 see firewalls, cluster.listen there"
            }
            Self::HandshakeFailed(_) => {
                "all nodes need the same cluster.key, and clocks that differ by less than an hour"
            }
            Self::ClockSkew => {
                "synchronize the clocks of all nodes: timedatectl set-ntp true, or chrony"
            }
            Self::WrongCluster => {
                "cluster.name must be the same on all nodes, as must cluster.label"
            }
        }
    }
}

/// Checks that the kernel has a route to `target` whose MTU is large enough.
fn check_route(target: SocketAddr) -> Result<(), ProbeError> {
    let socket = connect_udp_socket(target).map_err(ProbeError::NoRoute)?;
    let headers = if target.is_ipv4() { 28 } else { 48 };
    let required_mtu = MIN_UDP_PAYLOAD + headers;
    match tidings_util::os::path_mtu(&socket) {
        Some(path_mtu) if path_mtu < required_mtu => Err(ProbeError::MtuTooSmall {
            path_mtu,
            required_mtu,
        }),
        _ => Ok(()),
    }
}

/// Returns whether either side rejected a certificate as expired or not yet valid. TLS has one
/// alert for both.
fn is_caused_by_clock_skew(error: &ConnectionError) -> bool {
    let expired = TransportErrorCode::crypto(AlertDescription::CertificateExpired.into());
    match error {
        ConnectionError::TransportError(error) => error.code == expired,
        ConnectionError::ConnectionClosed(close) => close.error_code == expired,
        _ => false,
    }
}

/// Checks whether a node of `cluster` is reachable at `target`.
pub async fn probe_cluster_node(
    key: &ClusterKey,
    cluster: &str,
    label: &str,
    target: SocketAddr,
) -> Result<ProbeResponse, ProbeError> {
    let identity = TlsIdentity::new(key.clone(), PROBE_NODE_NAME).map_err(StartError::from)?;
    check_route(target)?;
    let any = wildcard_address_for(target);
    let (endpoint, _) = endpoint::open_quic_endpoint(any, &identity)?;
    let connecting = endpoint
        .connect(target, CLUSTER_SERVER_NAME)
        .map_err(|error| ProbeError::InvalidAddress(error.to_string()))?;
    let connection = tokio::time::timeout(CONNECT_TIMEOUT, connecting)
        .await
        // A router may have reported a smaller MTU meanwhile.
        .map_err(|_| check_route(target).err().unwrap_or(ProbeError::Timeout))?
        .map_err(|error| match is_caused_by_clock_skew(&error) {
            true => ProbeError::ClockSkew,
            false => ProbeError::HandshakeFailed(error.to_string()),
        })?;
    let own = Hello {
        cluster_name: cluster.to_owned(),
        cluster_label: label.to_owned(),
        protocol_version: PROBE_PROTOCOL_VERSION,
        node_name: Arc::from(PROBE_NODE_NAME),
        generation: 0,
        address: any,
        program_version: None,
    };
    let introduction = Introduction::new(Standing::Undecided);
    let response = hello::exchange_hellos(&connection, &own, &introduction).await;
    if connection
        .close_reason()
        .is_some_and(|error| is_caused_by_clock_skew(&error))
    {
        return Err(ProbeError::ClockSkew);
    }
    let chain = connection.peer_identity();
    let chain = chain.and_then(|it| it.downcast::<Vec<CertificateDer<'static>>>().ok());
    connection.close(0_u32.into(), b"");
    match response {
        Err(HelloError::Rejected(LinkRejection::VersionMismatch {
            rejecting_node_version,
            ..
        })) => Ok(ProbeResponse {
            protocol_version: rejecting_node_version,
            certificate: chain.and_then(|chain| chain.first().map(|it| it.to_vec())),
        }),
        Err(HelloError::Rejected(LinkRejection::WrongCluster)) => Err(ProbeError::WrongCluster),
        Err(error) => Err(ProbeError::HandshakeFailed(error.to_string())),
        Ok(_) => Err(ProbeError::HandshakeFailed(
            "the node unexpectedly accepted the probe's protocol version".to_owned(),
        )),
    }
}
