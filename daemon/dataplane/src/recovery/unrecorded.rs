//! Stores the joins and removals that a socket's record lacked when its connection ended.

use std::sync::Arc;

use tidings_storage::{ReplicatedRecord, StoreError};

use super::{
    commands::{SocketChange, SocketCommand, StoredCommand, Subject},
    service::RecoveryService,
};
use crate::handler::BoxFuture;

/// Pushes commands to the peers. If it is given a socket id, it then closes that socket's transport, so
/// that the next recovery applies the commands.
pub(crate) type CommandReplicator =
    Box<dyn Fn(Vec<ReplicatedRecord>, Option<Arc<str>>) -> BoxFuture<()> + Send + Sync>;

/// The changes that a closed socket's record may lack.
pub(crate) struct UnrecordedChanges {
    pub(crate) namespace: Option<String>,
    pub(crate) socket_id: Arc<str>,
    /// Each change, with its time in Unix milliseconds.
    pub(crate) changes: Vec<(SocketChange, u64)>,
    /// Whether another connection may have taken the record over.
    pub(crate) may_be_replaced: bool,
}

impl RecoveryService {
    /// Sets the way in which commands reach peers ahead of anti-entropy. Later calls do nothing.
    pub(crate) fn set_command_replicator(&self, replicator: CommandReplicator) {
        let _ = self.command_replicator.set(replicator);
    }

    /// Keeps a socket from recovering as if the changes had not happened. A failure is logged.
    pub(crate) async fn store_unrecorded_changes(
        &self,
        socket: UnrecordedChanges,
    ) -> Result<(), StoreError> {
        let commands: Vec<_> = socket
            .changes
            .into_iter()
            .map(|(change, at_ms)| {
                StoredCommand::Sockets(SocketCommand {
                    subjects: vec![Subject::Member(socket.socket_id.to_string())],
                    namespace: socket.namespace.clone(),
                    except: Vec::new(),
                    change,
                    period: self.command_period(at_ms),
                })
            })
            .collect();
        let records = commands
            .iter()
            .flat_map(StoredCommand::to_records)
            .collect();
        let storing = self.store_commands(commands);
        if let Some(push) = self.command_replicator.get() {
            push(records, socket.may_be_replaced.then_some(socket.socket_id)).await;
        }
        storing.await
    }
}
