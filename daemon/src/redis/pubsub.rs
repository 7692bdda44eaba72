//! The listener `listen.pubsub`. `docs/pubsub.md` lists its commands and limits.
//!
//! | module | purpose |
//! |---|---|
//! | `executor` | executes the commands of one connection |
//! | `queries` | the subcommands of `PUBSUB` |
//! | `ordered_replies` | the replies that wait for a query |
//! | `outbox` | its unsent replies and messages |

mod executor;
mod ordered_replies;
mod outbox;
mod queries;

use std::{
    ops::ControlFlow,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use bytes::BytesMut;
use executor::CommandExecutor;
use outbox::Outbox;
use tidings_dataplane::{
    ingress::relay::ClusterRelay,
    memory_budget::{MemoryBudget, ShedAction},
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{
        TcpListener, TcpStream,
        tcp::{ReadHalf, WriteHalf},
    },
    time::{MissedTickBehavior, interval, sleep, timeout},
};
use tokio_util::sync::CancellationToken;

use super::{
    RefusedCommands,
    resp::{CommandBuffer, Reply},
    session::AUTH_TIMEOUT,
};
use crate::{
    accept_limit::{ConnectionPermit, accept_loop},
    auth::keys::ApiKeys,
};

/// Buffer space reserved for each read.
const READ_CHUNK_BYTES: usize = 16 << 10;

/// Number of commands after which the writers get their turn. They also do after a full read.
const COMMANDS_PER_YIELD: usize = 128;

/// Interval at which the API key is rechecked, so that revoking it also ends subscriptions.
const API_KEY_RECHECK_INTERVAL: Duration = Duration::from_secs(2);

/// Time allowed for the last output of a connection that is being closed.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// Time allowed for a client to close its side after the last output.
const LINGER_TIMEOUT: Duration = Duration::from_millis(200);

/// State shared by all connections to the listener.
pub(crate) struct PubSubServer {
    pub(crate) api_keys: ApiKeys,
    pub(crate) relay: Arc<ClusterRelay>,
    pub(crate) memory_budget: Arc<MemoryBudget>,
    pub(crate) refused_commands: Arc<RefusedCommands>,
    /// Unsent output above which a connection is closed.
    pub(crate) max_backlog_bytes: usize,
}

impl PubSubServer {
    /// Serves connections until `shutdown`.
    pub(crate) async fn serve(self: Arc<Self>, listener: TcpListener, shutdown: CancellationToken) {
        let serve = |stream, permit| {
            self.clone()
                .serve_connection(stream, permit, shutdown.clone())
        };
        accept_loop("pubsub", || super::accept(&listener), serve, &shutdown).await;
    }

    async fn serve_connection(
        self: Arc<Self>,
        mut stream: TcpStream,
        permit: ConnectionPermit,
        shutdown: CancellationToken,
    ) {
        let address = stream.peer_addr().ok().map(tracing::field::display);
        let outbox = Arc::new(Outbox::new(self.memory_budget.clone()));
        let mut executor = CommandExecutor::new(self.clone(), outbox.clone());
        let (mut input, output) = stream.split();
        let reading = async {
            shutdown
                .run_until_cancelled(self.read_commands(&mut input, &mut executor, permit))
                .await;
            executor.finish().await;
            outbox.close();
            sleep(CLOSE_TIMEOUT).await;
        };
        // Every branch ends the connection. In this order, a reply is written without another wakeup.
        tokio::select! {
            biased;
            () = outbox.wait_for_overflow() => {
                self.relay.pubsub.slow_subscriber_count.fetch_add(1, Relaxed);
                return tracing::warn!(address, "closed a pub/sub connection that reads too slowly for link.queue or limits.memory");
            }
            () = reading => return,
            _ = self.write_output(output, &outbox) => {}
        }
        // Closing with unread input would reset the connection, and lose the last replies.
        let _ = timeout(
            LINGER_TIMEOUT,
            tokio::io::copy(&mut input, &mut tokio::io::sink()),
        )
        .await;
    }

    /// Executes commands until the connection must close. It can be evicted until it has
    /// authenticated.
    async fn read_commands(
        &self,
        input: &mut ReadHalf<'_>,
        executor: &mut CommandExecutor,
        mut permit: ConnectionPermit,
    ) -> ControlFlow<()> {
        let mut buffer = CommandBuffer::default();
        let authenticate = async {
            while !executor.is_authenticated() {
                read_more(input, &mut buffer).await?;
                while !executor.is_authenticated() && executor.execute_next(&mut buffer).await? {}
            }
            ControlFlow::Continue(())
        };
        tokio::select! {
            result = timeout(AUTH_TIMEOUT, authenticate) => result.unwrap_or(ControlFlow::Break(()))?,
            () = permit.wait_for_eviction() => return ControlFlow::Break(()),
        }
        let _permit = permit.exempt_from_eviction();
        let mut rechecks = interval(API_KEY_RECHECK_INTERVAL);
        rechecks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let is_busy = buffer.unparsed_bytes.len() >= READ_CHUNK_BYTES;
            let mut command_count = 0;
            while executor.execute_next(&mut buffer).await? {
                command_count += 1;
                if command_count % COMMANDS_PER_YIELD == 0 {
                    tokio::task::yield_now().await;
                }
            }
            if is_busy {
                tokio::task::yield_now().await;
            }
            buffer.update_charge();
            if buffer.holds_large_command()
                && self.memory_budget.shed_if_required(ShedAction::RejectEmit)
            {
                return executor.close_with(&Reply::Error(
                    "OOM the node has reached limits.memory".into(),
                ));
            }
            // All branches are cancel-safe.
            tokio::select! {
                read = read_more(input, &mut buffer) => read?,
                () = executor.replies.send_oldest(), if executor.replies.is_waiting() => {}
                _ = rechecks.tick() => executor.recheck_key().await?,
            }
        }
    }

    async fn write_output(
        &self,
        mut output: WriteHalf<'_>,
        outbox: &Outbox,
    ) -> std::io::Result<()> {
        while let Some(chunk) = outbox.next_chunk().await {
            if chunk.interest_seq != 0
                && !self
                    .relay
                    .pubsub
                    .wait_until_confirmed(chunk.interest_seq)
                    .await
            {
                tracing::warn!(
                    "closed a pub/sub connection because a node has not confirmed its subscription"
                );
                break;
            }
            output.write_all(&chunk.bytes).await?;
            if let Some(payload) = &chunk.shared_payload {
                output.write_all(payload).await?;
            }
        }
        output.shutdown().await
    }
}

async fn read_more(input: &mut ReadHalf<'_>, buffer: &mut CommandBuffer) -> ControlFlow<()> {
    let bytes = &mut buffer.unparsed_bytes;
    if bytes.is_empty() && bytes.capacity() > READ_CHUNK_BYTES {
        *bytes = BytesMut::new();
    }
    bytes.reserve(READ_CHUNK_BYTES);
    match input.read_buf(bytes).await {
        Ok(1..) => ControlFlow::Continue(()),
        _ => ControlFlow::Break(()),
    }
}
