//! Keeps the directory of linked servers up to date: exchanges it with peers, stores the names of
//! applications, and moves the servers away when this node stops.

use std::{
    collections::BTreeSet,
    sync::Arc,
    time::{Duration, Instant},
};

use tidings_cluster::Peer;
use tidings_storage::{Store, StoreError};
use tokio::time::{sleep, timeout, timeout_at};

use super::{
    ClusterRelay,
    rpc::{PeerRequest, encode_json, request_peer},
};
use crate::{
    hub::LocalNode,
    peers::{
        Peers,
        server_directory::{DirectoryState, ServerList},
    },
};

const APPLICATIONS_STORE_KEY: &str = "applications";

/// Delay after a failed exchange. Most fail at once, because there is no link yet.
const RETRY_DELAY: Duration = Duration::from_millis(50);

const EXPIRY_INTERVAL: Duration = Duration::from_secs(1);

/// Time that a stopping node waits for its peers to confirm its last list.
const FINAL_LIST_TIMEOUT: Duration = Duration::from_millis(500);

impl ClusterRelay {
    /// Loads the known applications. Returns the task that maintains the directory.
    pub async fn start_server_directory(
        &self,
        store: Store,
        cluster_size: usize,
    ) -> Result<impl Future<Output = ()> + use<>, StoreError> {
        let row = store.get_metadata(APPLICATIONS_STORE_KEY).await?;
        let names = row.map_or(Ok(Vec::new()), |row| serde_json::from_slice(&row));
        let names = names.unwrap_or_else(|error| {
            tracing::warn!(%error, "failed to decode the names of known applications");
            Vec::new()
        });
        self.peers
            .server_directory
            .update(|it| it.start(cluster_size, &names, Instant::now()));
        Ok(maintain_directory(
            self.peers.clone(),
            store,
            names.into_iter().collect(),
        ))
    }

    /// Asks the linked servers to move to other nodes, and waits until they have.
    pub async fn hand_over_linked_servers(
        &self,
        local: &LocalNode,
        deadline: tokio::time::Instant,
    ) {
        let servers = &local.linked_servers;
        servers.handover_started.cancel();
        servers.handover_blockers.close();
        if timeout_at(deadline, servers.handover_blockers.wait())
            .await
            .is_err()
        {
            tracing::warn!(
                "timed out waiting for linked servers to move; they may miss events or acknowledgements"
            );
        }
        self.peers
            .server_directory
            .update(DirectoryState::close_links);
        let _ = timeout(FINAL_LIST_TIMEOUT, self.wait_until_peers_know_servers()).await;
    }

    pub(crate) async fn wait_until_peers_know_servers(&self) {
        let mut directory = self.peers.server_directory.watch();
        let version = directory.borrow().local_list().version;
        let _ = directory
            .wait_for(|it| it.active_peers().all(|(_, confirmed)| confirmed >= version))
            .await;
    }

    /// Applies a peer's list, and returns this node's.
    pub(super) fn exchange_server_lists(&self, from: &Peer, list: ServerList) -> ServerList {
        let directory = &self.peers.server_directory;
        directory.update(|it| it.apply_peer_list(from, list, Instant::now()));
        directory.read().local_list().clone()
    }
}

/// Sends this node's list to a peer, at first and after each change.
pub(super) async fn run_list_exchange(peers: Arc<Peers>, peer: Peer) {
    let directory = &peers.server_directory;
    let mut changes = directory.watch();
    loop {
        let list = directory.read().local_list().clone();
        let version = list.version;
        let request = PeerRequest::ExchangeServerLists(list);
        let response = async { request_peer(peers.cluster()?, &peer.name, &request).await };
        let Some(list) = response.await else {
            sleep(RETRY_DELAY).await;
            continue;
        };
        directory.update(|it| {
            it.apply_peer_list(&peer, list, Instant::now());
            it.confirm(&peer, version);
        });
        let _ = changes
            .wait_for(|it| it.local_list().version != version)
            .await;
    }
}

async fn maintain_directory(peers: Arc<Peers>, store: Store, mut stored: BTreeSet<String>) {
    let directory = &peers.server_directory;
    let mut changes = directory.watch();
    loop {
        if directory.read().has_deadline() {
            directory.update(|it| it.expire(Instant::now()));
        }
        let names = changes.borrow_and_update().applications().to_vec();
        if names.iter().any(|name| !stored.contains(name)) {
            if let Err(error) = store
                .put_metadata(APPLICATIONS_STORE_KEY, encode_json(&names).into())
                .await
            {
                tracing::warn!(%error, "failed to store the names of known applications");
            }
            stored = names.into_iter().collect();
        }
        let has_deadline = directory.read().has_deadline();
        // Both branches are cancel-safe.
        tokio::select! {
            _ = changes.changed() => {}
            () = sleep(EXPIRY_INTERVAL), if has_deadline => {}
        }
    }
}
