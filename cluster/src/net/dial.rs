//! One outbound connection attempt.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use quinn::Connection;

use super::{
    ClusterCore, Link,
    hello::{self, HelloError},
    outbound::{self, OutboundLink},
    random_u64,
};
use crate::{contacts::Introduction, identity::CLUSTER_SERVER_NAME, proto::Hello};

/// Timeout of the QUIC handshake. A running peer responds within milliseconds.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Dials `address`, exchanges hellos, and runs the link until it is lost.
pub(super) async fn dial_and_run_link(core: Arc<ClusterCore>, address: SocketAddr) {
    let own = core.contacts.lock().own.clone();
    let connected = tokio::select! {
        connected = connect(&core, address, &own) => connected,
        () = core.shutdown_token.cancelled() => return,
    };
    let (connection, hello, theirs) = match connected {
        Ok(connected) => connected,
        Err(error) => return core.report_dial_error(address, &error),
    };
    if core.check_version(&hello).is_err() || !core.meet_dialed_node(&hello, theirs) {
        connection.close(0_u32.into(), b"refused");
        core.update_state_machine(|node, now| node.on_dial_failed(address, now, random_u64()));
        return;
    }
    let (link, gossip) = OutboundLink::new(core.next_link_id(), hello, connection);
    // Register the link before the state machine can emit actions for it.
    core.add_link(link.id, Link::Outbound(link.clone()));
    core.update_state_machine(|node, now| {
        node.on_outbound_link_up(link.id, address, link.peer_hello.clone(), now);
    });
    core.link_up_tx.send_replace(());
    outbound::run_link_writers(core, link, gossip).await;
}

impl ClusterCore {
    /// Tells the state machine of a failed dial, and logs the first of a series.
    pub(super) fn report_dial_error(&self, address: SocketAddr, error: &DialError) {
        let random = random_u64();
        if let DialError::HelloFailed(HelloError::Rejected(refused)) = error {
            self.update_state_machine(|node, now| {
                node.on_dial_rejected(address, *refused, now, random)
            });
            return;
        }
        let first =
            self.update_state_machine(|node, now| node.on_dial_failed(address, now, random));
        let has_departed = self
            .departed_nodes()
            .recently_departed_addresses()
            .any(|it| it == address);
        if first && !has_departed {
            tracing::info!(%address, %error, "cannot reach a node; retrying");
        }
    }
}

#[derive(Debug, thiserror::Error)]
pub(super) enum DialError {
    #[error(transparent)]
    ConnectNotStarted(#[from] quinn::ConnectError),
    #[error(transparent)]
    ConnectionFailed(#[from] quinn::ConnectionError),
    #[error("no answer within {} s", CONNECT_TIMEOUT.as_secs())]
    Timeout,
    #[error(transparent)]
    HelloFailed(#[from] HelloError),
}

/// Connects to `address`, and exchanges hellos.
pub(super) async fn connect(
    core: &ClusterCore,
    address: SocketAddr,
    own: &Introduction,
) -> Result<(Connection, Hello, Introduction), DialError> {
    let connecting = core.quic_endpoint.connect(address, CLUSTER_SERVER_NAME)?;
    let connection = tokio::time::timeout(CONNECT_TIMEOUT, connecting)
        .await
        .map_err(|_| DialError::Timeout)??;
    let (hello, theirs) =
        hello::exchange_hellos(&connection, &core.local_hello_message(), own).await?;
    Ok((connection, hello, theirs))
}
