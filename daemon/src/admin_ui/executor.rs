//! Executes the commands of this node's Admin UIs, in order.

use futures_util::{FutureExt, StreamExt, future::OptionFuture, stream::FuturesUnordered};
use tidings_dataplane::{
    handler::BoxFuture,
    ingress::{relay::LocalNodeHandle, sender::OrderedSender},
};
use tokio::sync::mpsc;

use super::command::AdminCommand;

/// Number of commands that can wait. Further ones are dropped with a warning.
const QUEUE_CAPACITY: usize = 1024;

/// Starts a task that runs until the returned sender is dropped.
pub(super) fn spawn(node: LocalNodeHandle) -> mpsc::Sender<AdminCommand> {
    let (command_tx, mut command_rx) = mpsc::channel(QUEUE_CAPACITY);
    let work = async move {
        // The node owns the channel, so the task must not hold the node while it is idle.
        while let Some(first) = command_rx.recv().await
            && let Some(node) = node.upgrade()
        {
            let mut sender = OrderedSender::with_node_retries(node);
            let mut results = FuturesUnordered::from_iter([submit(&mut sender, first).await]);
            while !results.is_empty() {
                // Both branches are cancel-safe.
                tokio::select! {
                    Some(command) = command_rx.recv() => {
                        let result = submit(&mut sender, command).await;
                        results.push(result);
                    }
                    _ = results.next() => {}
                }
            }
        }
    };
    tokio::spawn(tidings_common::vital::supervise(
        "Admin UI commands",
        || true,
        work,
    ));
    command_tx
}

/// Submits a command, and returns a future for its end.
async fn submit(sender: &mut OrderedSender, command: AdminCommand) -> BoxFuture<()> {
    let emit = match command {
        AdminCommand::Emit(request) => sender.emit(request).await,
        AdminCommand::SocketAction(target, action) => {
            let confirmed = sender.apply_action(target, action).await.ok();
            return OptionFuture::from(confirmed).map(drop).boxed();
        }
    };
    Box::pin(async {
        if let Err(error) = async { emit?.wait_for_commit().await }.await {
            tracing::warn!(%error, "an admin UI's emit failed");
        }
    })
}
