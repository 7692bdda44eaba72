//! One outbound connection attempt.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use super::{
    ClusterCore, Link,
    hello::{self, HelloError},
    outbound::{self, OutboundLink},
};
use crate::identity::CLUSTER_SERVER_NAME;

/// Timeout of the QUIC handshake. A running peer responds within milliseconds.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Dials `address`, exchanges hellos, and runs the link until it is lost.
pub(super) async fn dial_and_run_link(core: Arc<ClusterCore>, address: SocketAddr) {
    let random = super::random_u64();
    let connected = tokio::select! {
        connected = connect(&core, address) => connected,
        () = core.shutdown_token.cancelled() => return,
    };
    match connected {
        Ok((link, _)) if core.check_version(&link.peer_hello).is_err() => {
            link.connection.close(0_u32.into(), b"too old");
            core.update_state_machine(|node, now| node.on_dial_failed(address, now, random));
        }
        Ok((link, gossip)) => {
            core.spawn_version_check(&link.peer_hello, &link.connection);
            // Register the link before the state machine can emit actions for it.
            core.add_link(link.id, Link::Outbound(link.clone()));
            core.update_state_machine(|node, now| {
                node.on_outbound_link_up(link.id, address, link.peer_hello.clone(), now);
            });
            core.link_up_tx.send_replace(());
            outbound::run_link_writers(core, link, gossip).await;
        }
        Err(DialError::HelloFailed(HelloError::Rejected(refused))) => {
            core.update_state_machine(|node, now| {
                node.on_dial_rejected(address, refused, now, random)
            });
        }
        Err(error) => {
            let first =
                core.update_state_machine(|node, now| node.on_dial_failed(address, now, random));
            let has_departed = core
                .departed_nodes()
                .recently_departed_addresses()
                .any(|it| it == address);
            if first && !has_departed {
                tracing::info!(%address, %error, "cannot reach a node; retrying");
            }
        }
    }
}

#[derive(Debug, thiserror::Error)]
enum DialError {
    #[error(transparent)]
    ConnectNotStarted(#[from] quinn::ConnectError),
    #[error(transparent)]
    ConnectionFailed(#[from] quinn::ConnectionError),
    #[error("no answer within {} s", CONNECT_TIMEOUT.as_secs())]
    Timeout,
    #[error(transparent)]
    HelloFailed(#[from] HelloError),
}

async fn connect(
    core: &ClusterCore,
    address: SocketAddr,
) -> Result<(Arc<OutboundLink>, tokio::sync::mpsc::Receiver<bytes::Bytes>), DialError> {
    let connecting = core.quic_endpoint.connect(address, CLUSTER_SERVER_NAME)?;
    let connection = tokio::time::timeout(CONNECT_TIMEOUT, connecting)
        .await
        .map_err(|_| DialError::Timeout)??;
    let theirs = hello::exchange_hellos(&connection, &core.local_hello_message()).await?;
    Ok(OutboundLink::new(core.next_link_id(), theirs, connection))
}
