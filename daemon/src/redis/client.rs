//! One connection to the Redis port: reads commands, executes them in order, and replies.

use std::{sync::Arc, time::Duration};

use bytes::{Bytes, BytesMut};
use serde_json::{json, value::RawValue};
use tidings_common::random;
use tidings_dataplane::{
    event::EmitRequest,
    handler::BoxFuture,
    hub::tail,
    hub::{EmitError, LocalNode, availability, publish::PendingEmit},
    ingress::{
        pubsub::Message,
        relay::linked_servers::InterServerMessage,
        sender::{OrderedSender, Submitted},
    },
    linked_servers::application::ApplicationName,
    shard::context::NodePhase,
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    time::{Instant, sleep, timeout, timeout_at},
};

use super::{
    RedisServer,
    commands::{self, Command, NOT_IN_TRANSACTION, Port},
    emitter_message::{self, EmitterAction},
    replies::{PendingReplies, PendingReply},
    resp::{self, ParsedCommand, Reply, SkippedCommand},
    session::{AUTH_TIMEOUT, Session},
    transaction::Operation,
};
use crate::{accept_limit::ConnectionPermit, auth::keys::Scope};

/// Maximum number of arguments in a command. No supported command has more.
const MAX_ARGS: usize = 16;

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

/// The reply to a successful PUBLISH. Redis would give the number of subscribed servers.
const PUBLISHED: Reply = Reply::Integer(1);

/// State of one connection to the Redis port.
pub(super) struct ClientConnection {
    server: Arc<RedisServer>,
    session: Session,
    sender: OrderedSender,
    replies: PendingReplies,
    /// Retry deadline for the most recently read commands.
    emit_retry_deadline: Instant,
    /// Whether the first authentication is over. RESET does not undo that.
    is_admitted: bool,
}

/// Result of starting a command: a reply, or the wait for one.
enum CommandOutcome {
    ReplyReady(Reply),
    Pending(BoxFuture<Reply>),
    /// A final reply, after which the connection is closed.
    ReplyAndClose(Reply),
}

impl ClientConnection {
    pub(super) fn new(server: Arc<RedisServer>) -> Self {
        Self {
            session: Session::new(
                Port::Emitters,
                server.api_keys.clone(),
                server.refused_commands.clone(),
            ),
            sender: OrderedSender::with_node_retries(server.local_node.clone()),
            server,
            replies: PendingReplies::default(),
            emit_retry_deadline: Instant::now(),
            is_admitted: false,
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
        self.is_admitted = true;
        // Commands pipelined after AUTH run only now, so that the authentication timeout cannot
        // interrupt them.
        if !self.execute_and_reply(&mut stream, &mut buffer).await {
            return;
        }
        let server = self.server.clone();
        loop {
            if !buffer.holds_large_command() {
                let is_reset = !self.session.is_authenticated();
                let deadline = is_reset.then(|| Instant::now() + AUTH_TIMEOUT);
                if !self
                    .read_and_reply(&mut stream, &mut buffer, deadline)
                    .await
                {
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

    /// Reads once and executes all complete commands, or writes replies that have become ready.
    /// Returns `false` when the connection should close.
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
        let read = async {
            match retry_deadline {
                None => Ok(read.await),
                Some(retry_deadline) => timeout_at(retry_deadline, read).await,
            }
        };
        // Both are cancel-safe.
        let read = tokio::select! {
            read = read => read,
            () = self.replies.wait_for_oldest(), if !self.replies.is_empty() => {
                return self.write_ready_replies(stream).await;
            }
        };
        match read {
            Ok(Ok(1..)) => {}
            Ok(_) => {
                self.write_replies_while(stream, |it| !it.is_empty()).await;
                return false;
            }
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
        let is_open = self.execute_buffered_commands(stream, buffer).await;
        buffer.update_charge();
        if buffer.unparsed_bytes.is_empty() {
            // Release the buffer, which would otherwise stay as large as the largest command.
            buffer.unparsed_bytes = BytesMut::new();
        }
        if !is_open {
            self.write_replies_while(stream, |it| !it.is_empty()).await;
        }
        is_open && self.write_ready_replies(stream).await
    }

    /// Returns `false` if the connection has failed or must close.
    async fn write_ready_replies(&mut self, stream: &mut TcpStream) -> bool {
        let bytes = self.replies.encode_ready(self.session.uses_resp3);
        // A closed node rejects emits. Emitters ignore that reply, but without one, their Redis
        // client resends the command or reports an error.
        if self.server.local_node.phase() == NodePhase::Closed {
            return false;
        }
        matches!(
            timeout(READ_WRITE_TIMEOUT, stream.write_all(&bytes)).await,
            Ok(Ok(()))
        )
    }

    /// Like `write_ready_replies`, but waits for replies for as long as `condition` holds.
    async fn write_replies_while(
        &mut self,
        stream: &mut TcpStream,
        condition: fn(&PendingReplies) -> bool,
    ) -> bool {
        while condition(&self.replies) {
            self.replies.wait_for_oldest().await;
            if !self.write_ready_replies(stream).await {
                return false;
            }
        }
        true
    }

    /// Executes the buffered commands, stopping early after the first authentication. Returns
    /// `false` if the connection should close after their replies.
    async fn execute_buffered_commands(
        &mut self,
        stream: &mut TcpStream,
        buffer: &mut resp::CommandBuffer,
    ) -> bool {
        self.emit_retry_deadline = Instant::now() + EMIT_RETRY_TIMEOUT;
        // The key may have been revoked since the last read.
        if let Err(reply) = self.session.recheck_key().await {
            self.replies.push(PendingReply::Done(reply));
            return false;
        }
        for count in 1_usize.. {
            let limits = self
                .session
                .command_limits(MAX_ARGS, self.server.max_event_bytes);
            let outcome = match buffer.next_command(limits) {
                Ok(Some(ParsedCommand::NameAndArgs(args))) if args.is_empty() => continue,
                Ok(Some(ParsedCommand::NameAndArgs(args))) => {
                    // Earlier replies must be encoded in the protocol version of their time.
                    let may_switch_protocol = [b"hello", b"reset"]
                        .iter()
                        .any(|name| args[0].eq_ignore_ascii_case(*name));
                    if may_switch_protocol
                        && !self.write_replies_while(stream, |it| !it.is_empty()).await
                    {
                        return false;
                    }
                    self.execute_command(&args).await.unwrap_or_else(|error| {
                        CommandOutcome::ReplyReady(self.session.refuse(&args, error))
                    })
                }
                Ok(Some(ParsedCommand::Skipped(skipped))) => {
                    CommandOutcome::ReplyReady(self.reply_to_skipped_command(&skipped))
                }
                Ok(None) => break,
                Err(error) => CommandOutcome::ReplyAndClose(Reply::Error(format!("ERR {error}"))),
            };
            let is_last = matches!(outcome, CommandOutcome::ReplyAndClose(_));
            self.replies.push(match outcome {
                CommandOutcome::ReplyReady(reply) | CommandOutcome::ReplyAndClose(reply) => {
                    PendingReply::Done(reply)
                }
                CommandOutcome::Pending(reply) => PendingReply::Future(reply),
            });
            if is_last
                || !self
                    .write_replies_while(stream, PendingReplies::is_full)
                    .await
            {
                return false;
            }
            if !self.is_admitted && self.session.is_authenticated() {
                break;
            }
            if count.is_multiple_of(COMMANDS_PER_YIELD) {
                tokio::task::yield_now().await;
            }
        }
        true
    }

    /// Returns the reply to a command that was skipped. A PUBLISH is only logged, so that emitters
    /// that crash on errors continue with their next event.
    fn reply_to_skipped_command(&mut self, skipped_command: &SkippedCommand) -> Reply {
        let RedisServer {
            max_event_bytes,
            publish_error_log,
            ..
        } = &*self.server;
        let bytes = skipped_command.total_bytes;
        let command = [Bytes::from(skipped_command.name.clone())];
        match (&*skipped_command.name, skipped_command.arg_count) {
            ("PUBLISH", 3) if self.session.transaction.is_open() => {
                let error = "ERR the message exceeds limits.api_body, or arrived too slowly";
                self.session.refuse(&command, error.into())
            }
            ("PUBLISH", 3) if skipped_command.timed_out => {
                let reason = format!(
                    "the message did not arrive within {} s",
                    READ_WRITE_TIMEOUT.as_secs()
                );
                publish_error_log.log_and_build_reply(&reason)
            }
            ("PUBLISH", 3) => {
                self.server
                    .refused_commands
                    .record(Port::Emitters, &command);
                publish_error_log.log_and_build_reply(&format!(
                    "the message has {bytes} bytes, but limits.api_body allows {max_event_bytes}"
                ))
            }
            (name, args) => self.session.refuse(
                &command,
                commands::oversized_command_error(name, args, bytes),
            ),
        }
    }

    /// Starts or queues a command, or returns the error with which to refuse it.
    async fn execute_command(&mut self, args: &[Bytes]) -> Result<CommandOutcome, String> {
        let command = commands::parse(Port::Emitters, args, self.session.is_authenticated());
        let transaction = &mut self.session.transaction;
        let budget = &self.server.local_node.memory_budget;
        Ok(CommandOutcome::ReplyReady(match command {
            Command::ImmediateReply(Reply::Error(error)) => return Err(error),
            Command::Quit => return Ok(CommandOutcome::ReplyAndClose(Reply::SimpleString("OK"))),
            Command::Reset => self.session.reset(),
            Command::Multi => transaction.begin(),
            Command::Discard => transaction.discard(),
            Command::Exec => return Ok(self.execute_transaction().await),
            Command::ImmediateReply(reply) if transaction.is_open() => {
                transaction.queue(Operation::Reply(reply), budget)?
            }
            Command::Publish(message) if transaction.is_open() => {
                // An error from EXEC would come after other messages have been delivered.
                parse_message(&message).map_err(|reason| parse_error(&message, &reason))?;
                transaction.queue(Operation::Publish(message), budget)?
            }
            _ if transaction.is_open() => return Err(NOT_IN_TRANSACTION.into()),
            Command::ImmediateReply(reply) => reply,
            Command::Hello(hello) => self.session.hello(hello),
            Command::Auth {
                password,
                requested_protocol,
            } => self.session.auth(password, requested_protocol).await,
            Command::Publish(message) => return Ok(self.publish(&message).await),
        }))
    }

    async fn execute_transaction(&mut self) -> CommandOutcome {
        let (operations, charge) = match self.session.transaction.commit() {
            Ok(queued) => queued,
            Err(reply) => return CommandOutcome::ReplyReady(reply),
        };
        let mut outcomes = Vec::with_capacity(operations.len());
        for operation in operations {
            outcomes.push(match operation {
                Operation::Publish(message) => self.publish(&message).await,
                Operation::Reply(reply) => CommandOutcome::ReplyReady(reply),
            });
            if outcomes.len().is_multiple_of(COMMANDS_PER_YIELD) {
                tokio::task::yield_now().await;
            }
        }
        CommandOutcome::Pending(Box::pin(async move {
            let mut replies = Vec::with_capacity(outcomes.len());
            for outcome in outcomes {
                replies.push(match outcome {
                    CommandOutcome::Pending(reply) => reply.await,
                    CommandOutcome::ReplyReady(reply) | CommandOutcome::ReplyAndClose(reply) => {
                        reply
                    }
                });
            }
            drop(charge);
            Reply::Array(replies)
        }))
    }

    async fn publish(&mut self, message: &Message) -> CommandOutcome {
        let channel = &*String::from_utf8_lossy(&message.channel);
        let RedisServer {
            local_node,
            publish_error_log,
            ..
        } = &*self.server;
        let report_failure = |reason: &str| {
            CommandOutcome::ReplyReady(publish_error_log.log_and_build_reply(reason))
        };
        let action = match parse_message(message) {
            Ok(action) => action,
            // Channels without `#` come from python-socketio, which displays the error.
            Err(reason) if !channel.contains('#') => {
                let error = parse_error(message, &reason);
                return CommandOutcome::ReplyReady(self.session.refuse(&["PUBLISH".into()], error));
            }
            Err(reason) => return report_failure(&reason),
        };
        let application = select_application(local_node, emitter_message::key_of_channel(channel));
        match action {
            EmitterAction::EmitToClients(mut request) => {
                if let Some(application) = application {
                    application.restrict(&mut request.rooms, &mut request.excluded_rooms);
                }
                let deadline = self
                    .emit_retry_deadline
                    .max(Instant::now() + MIN_EMIT_RETRY_WINDOW);
                match submit_emit(&mut self.sender, deadline, request).await {
                    Ok(emit) if emit.is_complete() => CommandOutcome::ReplyReady(PUBLISHED),
                    Ok(emit) => CommandOutcome::Pending(Box::pin(reply_after_commit(
                        self.server.clone(),
                        emit,
                        deadline,
                    ))),
                    Err(error) => report_failure(&error.to_string()),
                }
            }
            EmitterAction::SocketAction(..) if !self.session.scopes.contains(Scope::Admin) => {
                report_failure("to act on sockets, the API key also needs the scope `admin`")
            }
            EmitterAction::SocketAction(mut target, mut act) => {
                let mut namespaces = target.namespace.iter();
                if let Err(error) = availability::check(local_node)
                    .and_then(|()| namespaces.try_for_each(|it| local_node.require_namespace(it)))
                {
                    return report_failure(&error.to_string());
                }
                if let Some(application) = application {
                    target.restrict(&mut act, application);
                }
                let confirmed = match self.sender.apply_action(target, act).await {
                    Ok(confirmed) => confirmed,
                    Err(error) => return report_failure(&error.to_string()),
                };
                CommandOutcome::Pending(Box::pin(async {
                    Reply::Integer(confirmed.await.merged_value.try_into().unwrap_or(i64::MAX))
                }))
            }
            EmitterAction::ServerSideEmit(namespace, args) => {
                self.sender
                    .send_to_servers(encode_server_side_emit(application, &namespace, &args))
                    .await;
                CommandOutcome::ReplyReady(PUBLISHED)
            }
        }
    }
}

fn parse_message(message: &Message) -> Result<EmitterAction, String> {
    let channel = String::from_utf8_lossy(&message.channel);
    emitter_message::parse_emitter_message(&channel, &message.payload)
        .inspect_err(|it| tail::report_malformed("Redis message", it))
}

fn parse_error(message: &Message, reason: &str) -> String {
    let channel = String::from_utf8_lossy(&message.channel);
    format!("ERR cannot parse the message on channel {channel:.80}: {reason}")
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

/// Submits an emit, retrying until `deadline` while the node joins its cluster.
async fn submit_emit(
    sender: &mut OrderedSender,
    deadline: Instant,
    mut request: EmitRequest,
) -> Result<Submitted<PendingEmit>, EmitError> {
    // The id deduplicates retries.
    request.idempotency_key = Some(format!("redis:{}", random::base62_string(16)));
    loop {
        match sender.emit(request.clone()).await {
            Err(EmitError::NodeJoiningCluster) if Instant::now() < deadline => {
                sleep(EMIT_RETRY_DELAY).await
            }
            result => return result,
        }
    }
}

/// Waits until an emit is committed. If that takes too long, the history goes on trying.
async fn reply_after_commit(
    server: Arc<RedisServer>,
    emit: Submitted<PendingEmit>,
    deadline: Instant,
) -> Reply {
    let reason = match timeout_at(deadline, emit.wait_for_commit()).await {
        Ok(Ok(_)) => return PUBLISHED,
        Ok(Err(error)) => error.to_string(),
        Err(_) => "timed out committing the event; the node retries".to_owned(),
    };
    server.publish_error_log.log_and_build_reply(&reason)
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
