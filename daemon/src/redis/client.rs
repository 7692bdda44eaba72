//! One connection to the Redis port: reads commands, executes them in order, and replies.

use std::{sync::Arc, time::Duration};

use bytes::{Bytes, BytesMut};
use serde_json::{json, value::RawValue};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    time::{Instant, sleep, timeout, timeout_at},
};

use super::{
    RedisServer,
    commands::{self, Command, Hello},
    emitter_message::{self, EmitterAction},
    resp::{self, CommandLimits, ParsedCommand, Reply, SkippedCommand},
};
use crate::{
    accept_limit::ConnectionPermit,
    app::keys::{Scope, Scopes},
    clock::now_ms,
    event::EmitRequest,
    hub::{EmitError, LocalNode, order::EmitOrder, publish::PendingEmit},
    random,
    relay::linked_servers::ServerMessage,
};

/// Time that a client has to authenticate.
const AUTH_TIMEOUT: Duration = Duration::from_secs(10);

/// Limits on commands before authentication.
const UNAUTHENTICATED_LIMITS: CommandLimits = CommandLimits {
    max_args: 10,
    max_arg_bytes: 1 << 10,
    skip_oversized: false,
};

/// Maximum number of arguments in a command. No supported command has more.
const MAX_ARGS: usize = 16;

/// Maximum number of pipelined commands started before the first reply is awaited.
const MAX_PIPELINED: usize = 1000;

/// Number of commands executed before yielding to other tasks.
const COMMANDS_PER_YIELD: usize = 16;

/// Maximum number of large commands being read at once. Each must arrive within `TRANSFER_TIMEOUT`.
pub(super) const MAX_CONCURRENT_LARGE_COMMANDS: usize = 8;
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(30);

/// Buffer space reserved for each read.
const READ_CHUNK_BYTES: usize = 16 << 10;

/// Time for which a failing emit is retried, counted from when it was read. The node must retry
/// because emitters ignore replies. Stays below the 5 s after which the Python client publishes
/// everything again.
const EMIT_RETRY_TIMEOUT: Duration = Duration::from_secs(4);

/// Minimum retry time for an emit that had to wait for earlier ones.
const MIN_EMIT_RETRY_TIME: Duration = Duration::from_millis(500);

/// Delay between retries of an emit.
const EMIT_RETRY_DELAY: Duration = Duration::from_millis(50);

/// State of one connection to the Redis port.
pub(super) struct Client {
    server: Arc<RedisServer>,
    /// The API key, once the client has authenticated.
    api_key: Option<String>,
    scopes: Scopes,
    resp3: bool,
    /// Keeps this connection's emits in order.
    order: EmitOrder,
    /// Retry deadline for the most recently read commands.
    retry_deadline: Instant,
}

/// Result of starting a command: a reply, or an emit that must be awaited.
enum Outcome {
    Ready(Reply),
    Pending(Box<RetryableEmit>),
    /// A final reply, after which the connection is closed.
    Close(Reply),
}

impl Client {
    pub(super) fn new(server: Arc<RedisServer>) -> Self {
        Self {
            server,
            api_key: None,
            scopes: Scopes::NONE,
            resp3: false,
            order: EmitOrder::default(),
            retry_deadline: Instant::now(),
        }
    }

    /// Serves the connection until it ends. It can be evicted until it has authenticated.
    pub(super) async fn serve(mut self, mut stream: TcpStream, mut permit: ConnectionPermit) {
        let mut buffer = resp::CommandBuffer::default();
        let authenticated = timeout(AUTH_TIMEOUT, async {
            while self.api_key.is_none() {
                if !self.read_and_reply(&mut stream, &mut buffer, None).await {
                    return false;
                }
            }
            true
        });
        let authenticated = tokio::select! {
            authenticated = authenticated => authenticated == Ok(true),
            () = permit.evicted() => false,
        };
        if !authenticated {
            return;
        }
        let _permit = permit.into_permanent();
        // Commands pipelined after AUTH run only now, so that the authentication timeout cannot
        // interrupt them.
        if !self.reply(&mut stream, &mut buffer).await {
            return;
        }
        let server = self.server.clone();
        loop {
            if !buffer.is_large() {
                if !self.read_and_reply(&mut stream, &mut buffer, None).await {
                    return;
                }
                continue;
            }
            // A large command is partly read.
            let Ok(_large_permit) = server.large_command_permits.acquire().await else {
                return;
            };
            let retry_deadline = Instant::now() + TRANSFER_TIMEOUT;
            while buffer.is_large() {
                if !self
                    .read_and_reply(&mut stream, &mut buffer, Some(retry_deadline))
                    .await
                {
                    return;
                }
            }
        }
    }

    /// Reads once, then executes and replies to all complete commands. Returns `false` when the
    /// connection should close.
    ///
    /// A command that is still incomplete at `deadline` is skipped, and the connection stays open.
    async fn read_and_reply(
        &mut self,
        stream: &mut TcpStream,
        buffer: &mut resp::CommandBuffer,
        retry_deadline: Option<Instant>,
    ) -> bool {
        buffer.bytes.reserve(READ_CHUNK_BYTES);
        let read = stream.read_buf(&mut buffer.bytes);
        let read = match retry_deadline {
            None => Ok(read.await),
            Some(retry_deadline) => timeout_at(retry_deadline, read).await,
        };
        match read {
            Ok(Ok(1..)) => {}
            Ok(_) => return false,
            Err(_) if buffer.skip_stalled() => {}
            Err(_) => return false,
        }
        self.reply(stream, buffer).await
    }

    /// Executes the buffered commands and writes their replies. Returns `false` when the connection
    /// should close.
    async fn reply(&mut self, stream: &mut TcpStream, buffer: &mut resp::CommandBuffer) -> bool {
        let (replies, is_last) = self.pipeline(buffer).await;
        if buffer.bytes.is_empty() {
            // Release the buffer, which would otherwise stay as large as the largest command.
            buffer.bytes = BytesMut::new();
        }
        let mut bytes = Vec::new();
        for reply in replies {
            reply.write(self.resp3, &mut bytes);
        }
        let written = timeout(TRANSFER_TIMEOUT, stream.write_all(&bytes)).await;
        matches!(written, Ok(Ok(()))) && !is_last
    }

    /// Executes the buffered commands, stopping early after a successful authentication. Returns
    /// the replies, and whether to close the connection after them.
    async fn pipeline(&mut self, buffer: &mut resp::CommandBuffer) -> (Vec<Reply>, bool) {
        let mut replies = Vec::new();
        let was_unauthenticated = self.api_key.is_none();
        self.retry_deadline = Instant::now() + EMIT_RETRY_TIMEOUT;
        // The key may have been revoked since the last read.
        if let Some(api_key) = self.api_key.clone()
            && let Err(reason) = self.authenticate(api_key).await
        {
            return (vec![Reply::Error(reason)], true);
        }
        loop {
            let mut pipeline = Vec::new();
            let mut has_more = true;
            while pipeline.len() < MAX_PIPELINED && has_more {
                match buffer.next_command(self.limits()) {
                    Ok(Some(ParsedCommand::Args(args))) if args.is_empty() => {}
                    Ok(Some(ParsedCommand::Args(args))) => pipeline.push(self.execute(&args).await),
                    Ok(Some(ParsedCommand::Skipped(skipped))) => {
                        pipeline.push(Outcome::Ready(self.skipped_command(&skipped)))
                    }
                    Ok(None) => has_more = false,
                    Err(error) => {
                        pipeline.push(Outcome::Close(Reply::Error(format!("ERR {error}"))))
                    }
                }
                if matches!(pipeline.last(), Some(Outcome::Close(_))) {
                    break;
                }
                if was_unauthenticated && self.api_key.is_some() {
                    has_more = false;
                }
                if pipeline.len() % COMMANDS_PER_YIELD == 0 {
                    // Let other tasks run.
                    tokio::task::yield_now().await;
                }
            }
            for outcome in pipeline {
                match outcome {
                    Outcome::Ready(reply) => replies.push(reply),
                    Outcome::Pending(pending) => {
                        let server = &self.server;
                        let committed = commit(&server.local, *pending).await;
                        replies.push(match committed {
                            // Redis would reply with the number of subscribed servers.
                            Ok(()) => Reply::Integer(1),
                            Err(reason) => server.error_log.report(&reason),
                        });
                    }
                    Outcome::Close(reply) => {
                        replies.push(reply);
                        return (replies, true);
                    }
                }
            }
            if !has_more {
                return (replies, false);
            }
        }
    }

    fn limits(&self) -> CommandLimits {
        match self.api_key {
            None => UNAUTHENTICATED_LIMITS,
            Some(_) => CommandLimits {
                max_args: MAX_ARGS,
                max_arg_bytes: self.server.max_event_bytes,
                skip_oversized: true,
            },
        }
    }

    /// Returns the reply to a command that was skipped. A PUBLISH is only logged, so that emitters
    /// that crash on errors continue with their next event.
    fn skipped_command(&self, skipped_command: &SkippedCommand) -> Reply {
        let RedisServer {
            max_event_bytes,
            error_log,
            ..
        } = &*self.server;
        let bytes = skipped_command.bytes;
        match (&*skipped_command.name, skipped_command.arg_count) {
            ("PUBLISH", 3) if skipped_command.timed_out => {
                let reason = format!(
                    "the message did not arrive within {} s",
                    TRANSFER_TIMEOUT.as_secs()
                );
                error_log.report(&reason)
            }
            ("PUBLISH", 3) => error_log.report(&format!(
                "the message has {bytes} bytes, but limits.api_body allows {max_event_bytes}"
            )),
            (name, args) => Reply::Error(commands::oversized_error(name, args, bytes)),
        }
    }

    async fn execute(&mut self, args: &[Bytes]) -> Outcome {
        Outcome::Ready(match commands::parse(args, self.api_key.is_some()) {
            Command::Reply(reply) => reply,
            Command::Quit => return Outcome::Close(Reply::Simple("OK")),
            Command::Hello(hello) => self.hello(hello),
            Command::Auth { password, hello } => match (self.authenticate(password).await, hello) {
                (Err(reason), _) => Reply::Error(reason),
                (Ok(()), None) => Reply::Simple("OK"),
                (Ok(()), Some(hello)) => self.hello(hello),
            },
            Command::Publish { channel, message } => {
                return self.publish(&channel, &message).await;
            }
        })
    }

    fn hello(&mut self, Hello(resp3): Hello) -> Reply {
        self.resp3 = resp3.unwrap_or(self.resp3);
        commands::hello_reply(self.resp3)
    }

    async fn authenticate(&mut self, password: String) -> Result<(), String> {
        let caller = self.server.keys.verify(&password, now_ms()).await;
        let caller = caller.map_err(|reason| format!("WRONGPASS {reason}"))?;
        caller
            .require(Scope::Emit)
            .map_err(|reason| format!("NOPERM {reason}"))?;
        (self.api_key, self.scopes) = (Some(password), caller.scopes);
        Ok(())
    }

    async fn publish(&mut self, channel: &str, message: &Bytes) -> Outcome {
        let RedisServer {
            local,
            relay,
            error_log,
            ..
        } = &*self.server;
        let report_failure = |reason: &str| Outcome::Ready(error_log.report(reason));
        let action = match emitter_message::parse(channel, message) {
            Ok(action) => action,
            // Channels without `#` come from python-socketio, which displays the error.
            Err(reason) if !channel.contains('#') => {
                let reason =
                    format!("ERR cannot parse the message on channel {channel:.80}: {reason}");
                return Outcome::Ready(Reply::Error(reason));
            }
            Err(reason) => return report_failure(&reason),
        };
        match action {
            EmitterAction::Emit(request) => {
                match begin_emit(local, &mut self.order, self.retry_deadline, request).await {
                    Ok(pending) => Outcome::Pending(Box::new(pending)),
                    Err(reason) => report_failure(&reason),
                }
            }
            EmitterAction::SocketAction(..) if !self.scopes.contains(Scope::Admin) => {
                report_failure("to act on sockets, the API key also needs the scope `admin`")
            }
            EmitterAction::SocketAction(target, act) => {
                // Deliver earlier emits first, so that a client receives them before it is removed.
                local.hub.wait_for_delivery(&mut self.order).await;
                let found = relay.socket_action(local, target, act).await;
                if !found.unresponsive.is_empty() {
                    tracing::warn!(silent = ?found.unresponsive, "some nodes did not confirm an emitter's socket action");
                }
                Outcome::Ready(Reply::Integer(
                    i64::try_from(found.value).unwrap_or(i64::MAX),
                ))
            }
            EmitterAction::ServerEvent(namespace, args) => {
                relay.send_to_servers(local, &encode_server_side_emit(&namespace, &args));
                Outcome::Ready(Reply::Integer(1))
            }
        }
    }
}

/// An accepted emit, with the request for retrying it until `deadline` if it cannot be committed.
struct RetryableEmit {
    pending: PendingEmit,
    request: EmitRequest,
    deadline: Instant,
}

/// Starts an emit, ordered after the connection's earlier ones.
async fn begin_emit(
    local: &LocalNode,
    order: &mut EmitOrder,
    deadline: Instant,
    mut request: EmitRequest,
) -> Result<RetryableEmit, String> {
    // The id deduplicates retries.
    request.id = Some(format!("redis:{}", random::base62(16)));
    let deadline = deadline.max(Instant::now() + MIN_EMIT_RETRY_TIME);
    loop {
        match local
            .hub
            .publish_ordered(local, order, request.clone())
            .await
        {
            Ok(pending) => {
                return Ok(RetryableEmit {
                    pending,
                    request,
                    deadline,
                });
            }
            Err(EmitError::Joining) if Instant::now() < deadline => sleep(EMIT_RETRY_DELAY).await,
            Err(error) => return Err(error.to_string()),
        }
    }
}

/// Waits until an emit to recoverable rooms is committed, retrying until its deadline.
async fn commit(local: &LocalNode, retryable: RetryableEmit) -> Result<(), String> {
    let RetryableEmit {
        pending,
        request,
        deadline,
    } = retryable;
    let retry = async {
        let mut commit = pending.committed().await;
        while matches!(commit, Err(EmitError::History(_))) {
            sleep(EMIT_RETRY_DELAY).await;
            commit = local.hub.emit(local, request.clone()).await;
        }
        commit.map(drop).map_err(|error| error.to_string())
    };
    let retryable = timeout_at(deadline, retry).await;
    retryable.unwrap_or_else(|_| Err("timed out committing the event".to_owned()))
}

/// Encodes a `serverSideEmit` in the format that linked servers use among themselves.
fn encode_server_side_emit(namespace: &str, args: &[Box<RawValue>]) -> ServerMessage {
    /// Message type in Socket.IO's cluster adapter.
    const SERVER_SIDE_EMIT: u8 = 9;
    const SENDER_ID: &str = "redis";
    let message = json!({
        "uid": SENDER_ID, "nsp": namespace, "type": SERVER_SIDE_EMIT, "data": { "packet": args },
    });
    ServerMessage {
        from: SENDER_ID.to_owned(),
        to: None,
        body: rmp_serde::to_vec_named(&message).ok().map(Bytes::from),
    }
}
