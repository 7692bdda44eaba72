//! One connection to the Redis port: reads commands, executes them in order, and replies.

use std::{sync::Arc, time::Duration};

use bytes::{Bytes, BytesMut};
use serde_json::{json, value::RawValue};
use tidings_common::random;
use tidings_dataplane::{
    event::EmitRequest,
    hub::{EmitError, LocalNode, order::EmitOrderTracker, publish::PendingEmit},
    ingress::relay::linked_servers::InterServerMessage,
    linked_servers::application::ApplicationName,
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    time::{Instant, sleep, timeout, timeout_at},
};

use super::{
    RedisServer,
    commands::{self, Command, Port},
    emitter_message::{self, EmitterAction},
    resp::{self, ParsedCommand, Reply, SkippedCommand},
    session::{AUTH_TIMEOUT, Session},
};
use crate::{accept_limit::ConnectionPermit, auth::keys::Scope};

/// Maximum number of arguments in a command. No supported command has more.
const MAX_ARGS: usize = 16;

/// Maximum number of pipelined commands started before the first reply is awaited.
const MAX_PIPELINED_COMMANDS: usize = 1000;

/// Number of commands executed before yielding to other tasks.
const COMMANDS_PER_YIELD: usize = 16;

/// Maximum number of large commands being read at once. Each must arrive within
/// `READ_WRITE_TIMEOUT`.
pub(super) const MAX_CONCURRENT_LARGE_COMMANDS: usize = 8;
const READ_WRITE_TIMEOUT: Duration = Duration::from_secs(30);

/// Buffer space reserved for each read.
const READ_CHUNK_BYTES: usize = 16 << 10;

/// Time for which the reply to an emit waits for the node to join and for the commit, counted from
/// when it was read. Stays below the 5 s after which the Python client publishes everything again.
const EMIT_RETRY_TIMEOUT: Duration = Duration::from_secs(4);

/// Minimum retry time for an emit that had to wait for earlier ones.
const MIN_EMIT_RETRY_WINDOW: Duration = Duration::from_millis(500);

/// Delay between retries of an emit while the node is joining.
const EMIT_RETRY_DELAY: Duration = Duration::from_millis(50);

/// State of one connection to the Redis port.
pub(super) struct ClientConnection {
    server: Arc<RedisServer>,
    session: Session,
    /// Keeps this connection's emits in order.
    emit_order_tracker: EmitOrderTracker,
    /// Retry deadline for the most recently read commands.
    emit_retry_deadline: Instant,
}

/// Result of starting a command: a reply, or an emit that must be awaited.
enum CommandOutcome {
    ReplyReady(Reply),
    EmitPending(Box<RetryableEmit>),
    /// A final reply, after which the connection is closed.
    ReplyAndClose(Reply),
}

impl ClientConnection {
    pub(super) fn new(server: Arc<RedisServer>) -> Self {
        Self {
            session: Session::new(Port::Emitters, server.api_keys.clone()),
            server,
            emit_order_tracker: EmitOrderTracker::with_node_retries(),
            emit_retry_deadline: Instant::now(),
        }
    }

    /// Serves the connection until it ends. It can be evicted until it has authenticated.
    pub(super) async fn serve(mut self, mut stream: TcpStream, mut permit: ConnectionPermit) {
        let mut buffer = resp::CommandBuffer::default();
        let authenticated = timeout(AUTH_TIMEOUT, async {
            while !self.session.is_authenticated() {
                if !self.read_and_reply(&mut stream, &mut buffer, None).await {
                    return false;
                }
            }
            true
        });
        let authenticated = tokio::select! {
            authenticated = authenticated => authenticated == Ok(true),
            () = permit.wait_for_eviction() => false,
        };
        if !authenticated {
            return;
        }
        let _permit = permit.exempt_from_eviction();
        // Commands pipelined after AUTH run only now, so that the authentication timeout cannot
        // interrupt them.
        if !self.execute_and_reply(&mut stream, &mut buffer).await {
            return;
        }
        let server = self.server.clone();
        loop {
            if !buffer.holds_large_command() {
                if !self.read_and_reply(&mut stream, &mut buffer, None).await {
                    return;
                }
                continue;
            }
            // A large command is partly read.
            let Ok(_large_permit) = server.large_command_permits.acquire().await else {
                return;
            };
            let retry_deadline = Instant::now() + READ_WRITE_TIMEOUT;
            while buffer.holds_large_command() {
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
    /// A command that is still incomplete at `retry_deadline` is skipped, and the connection stays
    /// open.
    async fn read_and_reply(
        &mut self,
        stream: &mut TcpStream,
        buffer: &mut resp::CommandBuffer,
        retry_deadline: Option<Instant>,
    ) -> bool {
        buffer.unparsed_bytes.reserve(READ_CHUNK_BYTES);
        let read = stream.read_buf(&mut buffer.unparsed_bytes);
        let read = match retry_deadline {
            None => Ok(read.await),
            Some(retry_deadline) => timeout_at(retry_deadline, read).await,
        };
        match read {
            Ok(Ok(1..)) => {}
            Ok(_) => return false,
            Err(_) if buffer.skip_stalled_command() => {}
            Err(_) => return false,
        }
        self.execute_and_reply(stream, buffer).await
    }

    /// Executes the buffered commands and writes their replies. Returns `false` when the connection
    /// should close.
    async fn execute_and_reply(
        &mut self,
        stream: &mut TcpStream,
        buffer: &mut resp::CommandBuffer,
    ) -> bool {
        buffer.update_charge();
        let (replies, is_last) = self.execute_buffered_commands(buffer).await;
        buffer.update_charge();
        if buffer.unparsed_bytes.is_empty() {
            // Release the buffer, which would otherwise stay as large as the largest command.
            buffer.unparsed_bytes = BytesMut::new();
        }
        let mut bytes = Vec::new();
        for reply in replies {
            reply.encode_into(self.session.uses_resp3, &mut bytes);
        }
        let written = timeout(READ_WRITE_TIMEOUT, stream.write_all(&bytes)).await;
        matches!(written, Ok(Ok(()))) && !is_last
    }

    /// Executes the buffered commands, stopping early after a successful authentication. Returns
    /// the replies, and whether to close the connection after them.
    async fn execute_buffered_commands(
        &mut self,
        buffer: &mut resp::CommandBuffer,
    ) -> (Vec<Reply>, bool) {
        let mut replies = Vec::new();
        let was_unauthenticated = !self.session.is_authenticated();
        self.emit_retry_deadline = Instant::now() + EMIT_RETRY_TIMEOUT;
        // The key may have been revoked since the last read.
        if let Err(reply) = self.session.recheck_key().await {
            return (vec![reply], true);
        }
        loop {
            let mut pipeline = Vec::new();
            let mut has_more = true;
            while pipeline.len() < MAX_PIPELINED_COMMANDS && has_more {
                match buffer.next_command(
                    self.session
                        .command_limits(MAX_ARGS, self.server.max_event_bytes),
                ) {
                    Ok(Some(ParsedCommand::NameAndArgs(args))) if args.is_empty() => {}
                    Ok(Some(ParsedCommand::NameAndArgs(args))) => {
                        pipeline.push(self.execute_command(&args).await)
                    }
                    Ok(Some(ParsedCommand::Skipped(skipped))) => pipeline.push(
                        CommandOutcome::ReplyReady(self.reply_to_skipped_command(&skipped)),
                    ),
                    Ok(None) => has_more = false,
                    Err(error) => pipeline.push(CommandOutcome::ReplyAndClose(Reply::Error(
                        format!("ERR {error}"),
                    ))),
                }
                if matches!(pipeline.last(), Some(CommandOutcome::ReplyAndClose(_))) {
                    break;
                }
                if was_unauthenticated && self.session.is_authenticated() {
                    has_more = false;
                }
                if pipeline.len() % COMMANDS_PER_YIELD == 0 {
                    // Let other tasks run.
                    tokio::task::yield_now().await;
                }
            }
            for outcome in pipeline {
                match outcome {
                    CommandOutcome::ReplyReady(reply) => replies.push(reply),
                    CommandOutcome::EmitPending(pending) => {
                        let server = &self.server;
                        let committed = wait_for_commit(*pending).await;
                        replies.push(match committed {
                            // Redis would reply with the number of subscribed servers.
                            Ok(()) => Reply::Integer(1),
                            Err(reason) => server.publish_error_log.log_and_build_reply(&reason),
                        });
                    }
                    CommandOutcome::ReplyAndClose(reply) => {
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

    /// Returns the reply to a command that was skipped. A PUBLISH is only logged, so that emitters
    /// that crash on errors continue with their next event.
    fn reply_to_skipped_command(&self, skipped_command: &SkippedCommand) -> Reply {
        let RedisServer {
            max_event_bytes,
            publish_error_log,
            ..
        } = &*self.server;
        let bytes = skipped_command.total_bytes;
        match (&*skipped_command.name, skipped_command.arg_count) {
            ("PUBLISH", 3) if skipped_command.timed_out => {
                let reason = format!(
                    "the message did not arrive within {} s",
                    READ_WRITE_TIMEOUT.as_secs()
                );
                publish_error_log.log_and_build_reply(&reason)
            }
            ("PUBLISH", 3) => publish_error_log.log_and_build_reply(&format!(
                "the message has {bytes} bytes, but limits.api_body allows {max_event_bytes}"
            )),
            (name, args) => Reply::Error(commands::oversized_command_error(name, args, bytes)),
        }
    }

    async fn execute_command(&mut self, args: &[Bytes]) -> CommandOutcome {
        CommandOutcome::ReplyReady(
            match commands::parse(Port::Emitters, args, self.session.is_authenticated()) {
                Command::ImmediateReply(reply) => reply,
                Command::Quit => return CommandOutcome::ReplyAndClose(Reply::SimpleString("OK")),
                Command::Hello(hello) => self.session.hello(hello),
                Command::Auth {
                    password,
                    requested_protocol,
                } => self.session.auth(password, requested_protocol).await,
                Command::Publish { channel, message } => {
                    return self
                        .publish(&String::from_utf8_lossy(&channel), &message)
                        .await;
                }
            },
        )
    }

    async fn publish(&mut self, channel: &str, message: &Bytes) -> CommandOutcome {
        let RedisServer {
            local_node,
            cluster_relay,
            publish_error_log,
            ..
        } = &*self.server;
        let report_failure = |reason: &str| {
            CommandOutcome::ReplyReady(publish_error_log.log_and_build_reply(reason))
        };
        let action = match emitter_message::parse_emitter_message(channel, message) {
            Ok(action) => action,
            // Channels without `#` come from python-socketio, which displays the error.
            Err(reason) if !channel.contains('#') => {
                let reason =
                    format!("ERR cannot parse the message on channel {channel:.80}: {reason}");
                return CommandOutcome::ReplyReady(Reply::Error(reason));
            }
            Err(reason) => return report_failure(&reason),
        };
        let application = select_application(local_node, emitter_message::key_of_channel(channel));
        match action {
            EmitterAction::EmitToClients(mut request) => {
                if let Some(application) = application {
                    application.restrict(&mut request.rooms, &mut request.excluded_rooms);
                }
                match begin_emit(
                    local_node,
                    &mut self.emit_order_tracker,
                    self.emit_retry_deadline,
                    request,
                )
                .await
                {
                    Ok(pending) => CommandOutcome::EmitPending(Box::new(pending)),
                    Err(reason) => report_failure(&reason),
                }
            }
            EmitterAction::SocketAction(..) if !self.session.scopes.contains(Scope::Admin) => {
                report_failure("to act on sockets, the API key also needs the scope `admin`")
            }
            EmitterAction::SocketAction(mut target, mut act) => {
                if let Some(application) = application {
                    target.restrict(&mut act, application);
                }
                // Deliver earlier emits first, so that a client receives them before it is removed.
                cluster_relay
                    .wait_before_action(local_node, &mut self.emit_order_tracker, &act)
                    .await;
                let found = cluster_relay
                    .queries
                    .apply_socket_action(local_node, target, act)
                    .await;
                if !found.unresponsive_peers.is_empty() {
                    tracing::warn!(silent = ?found.unresponsive_peers, "some nodes did not confirm an emitter's socket action");
                }
                CommandOutcome::ReplyReady(Reply::Integer(
                    i64::try_from(found.merged_value).unwrap_or(i64::MAX),
                ))
            }
            EmitterAction::ServerSideEmit(namespace, args) => {
                cluster_relay.send_to_linked_servers(
                    local_node,
                    &encode_server_side_emit(application, &namespace, &args),
                );
                CommandOutcome::ReplyReady(Reply::Integer(1))
            }
        }
    }
}

/// Returns the application that an emitter's key selects. A default key selects none.
fn select_application<'a>(local: &LocalNode, key: &'a str) -> Option<ApplicationName<'a>> {
    const DEFAULT_KEYS: [&str; 3] = ["socket.io", "socketio", "flask-socketio"];
    let directory = &local.peers.server_directory;
    match ApplicationName::new(key) {
        Some(name) if directory.knows_application(key) => Some(name),
        _ if DEFAULT_KEYS.contains(&key) || !directory.knows_named_application() => None,
        _ => Some(ApplicationName::UNNAMED),
    }
}

/// An accepted emit, whose reply is due at `retry_deadline`.
struct RetryableEmit {
    pending_emit: PendingEmit,
    retry_deadline: Instant,
}

/// Starts an emit, ordered after the connection's earlier ones.
async fn begin_emit(
    local: &LocalNode,
    order: &mut EmitOrderTracker,
    deadline: Instant,
    mut request: EmitRequest,
) -> Result<RetryableEmit, String> {
    // The id deduplicates retries.
    request.idempotency_key = Some(format!("redis:{}", random::base62_string(16)));
    let retry_deadline = deadline.max(Instant::now() + MIN_EMIT_RETRY_WINDOW);
    loop {
        match local
            .hub
            .publish_ordered(local, order, request.clone())
            .await
        {
            Ok(pending_emit) => {
                return Ok(RetryableEmit {
                    pending_emit,
                    retry_deadline,
                });
            }
            Err(EmitError::NodeJoiningCluster) if Instant::now() < retry_deadline => {
                sleep(EMIT_RETRY_DELAY).await
            }
            Err(error) => return Err(error.to_string()),
        }
    }
}

/// Waits until an emit to recoverable rooms is committed. If that takes too long, the history
/// goes on trying.
async fn wait_for_commit(emit: RetryableEmit) -> Result<(), String> {
    match timeout_at(emit.retry_deadline, emit.pending_emit.wait_for_commit()).await {
        Ok(commit) => commit.map(drop).map_err(|error| error.to_string()),
        Err(_) => Err("timed out committing the event; the node retries".to_owned()),
    }
}

/// Encodes a `serverSideEmit` in the format that linked servers use among themselves.
fn encode_server_side_emit(
    application: Option<ApplicationName<'_>>,
    namespace: &str,
    args: &[Box<RawValue>],
) -> InterServerMessage {
    /// Message type in Socket.IO's cluster adapter.
    const SERVER_SIDE_EMIT_MESSAGE_TYPE: u8 = 9;
    const SENDER_ID: &str = "redis";
    let message = json!({
        "uid": SENDER_ID, "nsp": namespace, "type": SERVER_SIDE_EMIT_MESSAGE_TYPE, "data": { "packet": args },
        "application": application.map_or("", ApplicationName::as_str),
    });
    InterServerMessage {
        sender_id: SENDER_ID.to_owned(),
        recipient_id: None,
        body: rmp_serde::to_vec_named(&message).ok().map(Bytes::from),
    }
}
