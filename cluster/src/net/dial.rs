//! One outbound connection attempt.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use super::{
    Core, Link,
    hello::{self, HelloError},
    outbound::{self, OutboundLink},
};
use crate::identity::CLUSTER_SERVER_NAME;

/// Timeout of the QUIC handshake. A running peer responds within milliseconds.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Dials `address`, exchanges hellos, and runs the link until it is lost.
pub(super) async fn run(core: Arc<Core>, address: SocketAddr) {
    let random = super::random();
    let connected = tokio::select! {
        connected = connect(&core, address) => connected,
        () = core.stop.cancelled() => return,
    };
    match connected {
        Ok((link, gossip)) => {
            // Register the link before the state machine can emit actions for it.
            core.add_link(link.id, Link::Outbound(link.clone()));
            core.set_address(address, link.clone());
            core.set_address(link.peer.address, link.clone());
            core.update(|node, now| {
                node.on_outbound_up(link.id, address, link.peer.clone(), now);
            });
            core.linked.notify_one();
            outbound::run(core, link, gossip).await;
        }
        Err(DialError::Hello(HelloError::Refused(refused))) => {
            core.update(|node, now| node.on_dial_rejected(address, refused, now, random));
        }
        Err(error) => {
            let first = core.update(|node, now| node.on_dial_failed(address, now, random));
            let has_departed = core.departed().recent_addresses().any(|it| it == address);
            if first && !has_departed {
                tracing::info!(%address, %error, "cannot reach a node; retrying");
            }
        }
    }
}

#[derive(Debug, thiserror::Error)]
enum DialError {
    #[error(transparent)]
    Connect(#[from] quinn::ConnectError),
    #[error(transparent)]
    Connection(#[from] quinn::ConnectionError),
    #[error("no answer within {} s", CONNECT_TIMEOUT.as_secs())]
    Timeout,
    #[error(transparent)]
    Hello(#[from] HelloError),
}

async fn connect(
    core: &Core,
    address: SocketAddr,
) -> Result<(Arc<OutboundLink>, tokio::sync::mpsc::Receiver<bytes::Bytes>), DialError> {
    let connecting = core.endpoint.connect(address, CLUSTER_SERVER_NAME)?;
    let connection = tokio::time::timeout(CONNECT_TIMEOUT, connecting)
        .await
        .map_err(|_| DialError::Timeout)??;
    let theirs = hello::initiate(&connection, &core.hello()).await?;
    let limit = core.config.queue_bytes;
    Ok(OutboundLink::new(
        core.next_link_id(),
        theirs,
        connection,
        limit,
    ))
}
