//! Frees memory by closing the clients that are furthest behind, across all shards.

use std::sync::Arc;

use futures_util::future::join_all;
use tidings_common::memory::MemoryUse;
use tokio::sync::oneshot;

use super::Hub;
use crate::{
    memory_budget::{MemoryBudget, ShedAction},
    shard::{command::Command, state::ShardState},
};

/// Fraction of the budget that clients' queues may always take. Closing clients for less would not
/// cure a shortage that has another cause.
const RESERVED_QUEUE_FRACTION: usize = 20;

impl Hub {
    /// Closes clients until memory is below the level that requires it, or none is behind.
    pub async fn shed_clients(&self, budget: &MemoryBudget) {
        let queue_bytes = || MemoryUse::ClientQueues.bytes() + MemoryUse::RequestBodies.bytes();
        let reserved_bytes = budget.limit_bytes() / RESERVED_QUEUE_FRACTION;
        let excess_bytes = || {
            let spare = queue_bytes().saturating_sub(reserved_bytes);
            budget.excess_bytes(ShedAction::ClearCaches).min(spare)
        };
        if excess_bytes() == 0 {
            return;
        }
        let mut clients = self
            .run_urgently(|state| {
                let budget = &state.data_plane.memory_budget;
                state
                    .sockets
                    .clients_behind(state.connections(), budget, state.index)
            })
            .await
            .concat();
        clients.sort_unstable();
        // A shared frame is freed only with its last recipient, so the effect of closing a client
        // is a guess, and a round that falls short is followed by a bolder one.
        let mut boldness = 1.0;
        while !clients.is_empty() && budget.requires(ShedAction::CloseClient) && excess_bytes() > 0
        {
            let total: usize = clients.iter().map(|it| it.bytes).sum();
            let mut wanted = total as f64 * boldness * excess_bytes() as f64 / queue_bytes() as f64;
            // Clients that still read get a round of their own.
            let first_stalled = clients.iter().position(|it| it.is_stalled);
            if first_stalled.is_none() && total < reserved_bytes {
                return;
            }
            let last = clients
                .iter()
                .rposition(|client| {
                    wanted -= client.bytes as f64;
                    wanted <= 0.0
                })
                .max(first_stalled);
            let victims: Arc<[_]> = clients.split_off(last.unwrap_or(0)).into();
            self.run_urgently(move |state| state.shed_clients(&victims))
                .await;
            boldness *= 2.0;
        }
    }

    /// Like `query_shards`, but ahead of the emits in the mailboxes, which would fill memory first.
    async fn run_urgently<T: Send + 'static>(
        &self,
        act: impl Fn(&mut ShardState) -> T + Clone + Send + 'static,
    ) -> Vec<T> {
        let responses = self.shards.iter().map(|shard| {
            let ((result_tx, result_rx), act) = (oneshot::channel(), act.clone());
            shard.send_urgent(Command::from_closure(move |state| {
                drop(result_tx.send(act(state)))
            }));
            result_rx
        });
        join_all(responses).await.into_iter().flatten().collect()
    }
}
