//! One connection: commands are read, done in their order, and answered.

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

/// How long a client may take to show its password.
const AUTH_TIMEOUT: Duration = Duration::from_secs(10);

/// What may be said before that.
const UNAUTHENTICATED_LIMITS: CommandLimits = CommandLimits {
    max_args: 10,
    max_arg_bytes: 1 << 10,
    skip_oversized: false,
};

/// Words in a command: none that is known here has more.
const MAX_ARGS: usize = 16;

/// Commands that are begun before the first is answered.
const MAX_PIPELINED: usize = 1000;

/// Commands that are dealt with in one go.
const COMMANDS_PER_YIELD: usize = 16;

/// Long commands that are read at once, each of which has to be there within `TRANSFER`.
pub(super) const MAX_CONCURRENT_LARGE_COMMANDS: usize = 8;
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(30);

/// Bytes read at once.
const READ_CHUNK_BYTES: usize = 16 << 10;

/// How long events are tried that the node cannot take now, from when they were read: emitters do
/// not look at answers. The client for Python waits 5 s for one, and then publishes all of it
/// again.
const EMIT_RETRY_TIMEOUT: Duration = Duration::from_secs(4);

/// What is left of that at least for an event that had to wait for those before it.
const MIN_EMIT_RETRY_TIME: Duration = Duration::from_millis(500);

/// From one try to the next.
const EMIT_RETRY_DELAY: Duration = Duration::from_millis(50);

/// One connection.
pub(super) struct Client {
    server: Arc<RedisServer>,
    /// The password, once it was good.
    api_key: Option<String>,
    scopes: Scopes,
    resp3: bool,
    /// What it publishes has one order.
    order: EmitOrder,
    /// Until when what was read last is tried.
    retry_deadline: Instant,
}

/// An answer, or what it waits for.
enum Outcome {
    Ready(Reply),
    Pending(Box<RetryableEmit>),
    /// The last.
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

    /// Serves it to its end. Before it has shown a password it gives way to others.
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
        // What came with the password has waited: the greeting's end must not cut it short.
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
            // It has begun to say something long.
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

    /// Reads something and answers what can be answered; false at the end. What is not there in time is given
    /// up, and the connection goes on.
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

    /// Answers what was read; false at the end.
    async fn reply(&mut self, stream: &mut TcpStream, buffer: &mut resp::CommandBuffer) -> bool {
        let (replies, is_last) = self.pipeline(buffer).await;
        if buffer.bytes.is_empty() {
            // Else it would keep the memory of the longest command.
            buffer.bytes = BytesMut::new();
        }
        let mut bytes = Vec::new();
        for reply in replies {
            reply.write(self.resp3, &mut bytes);
        }
        let written = timeout(TRANSFER_TIMEOUT, stream.write_all(&bytes)).await;
        matches!(written, Ok(Ok(()))) && !is_last
    }

    /// Does all that was asked for so far, or up to the first good password; returns the answers, and whether the
    /// connection ends with them.
    async fn pipeline(&mut self, buffer: &mut resp::CommandBuffer) -> (Vec<Reply>, bool) {
        let mut replies = Vec::new();
        let was_unauthenticated = self.api_key.is_none();
        self.retry_deadline = Instant::now() + EMIT_RETRY_TIMEOUT;
        // It may have been revoked.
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
                    // Others have work, too.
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
                            // Redis would count servers.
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

    /// Of a command that was too long. Programs that end with an error go on with their next event.
    fn skipped_command(&self, skipped_command: &SkippedCommand) -> Reply {
        let RedisServer {
            max_event_bytes,
            error_log,
            ..
        } = &*self.server;
        let bytes = skipped_command.bytes;
        match (&*skipped_command.name, skipped_command.arg_count) {
            ("PUBLISH", 3) if skipped_command.timed_out => {
                let reason = format!("it was not there after {} s", TRANSFER_TIMEOUT.as_secs());
                error_log.report(&reason)
            }
            ("PUBLISH", 3) => error_log.report(&format!(
                "it has {bytes} bytes, and limits.api_body allows {max_event_bytes}"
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
            // Whoever writes pickle is a program of Python's, which shows the error.
            Err(reason) if !channel.contains('#') => {
                let reason =
                    format!("ERR what came on channel {channel:.80} is not understood: {reason}");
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
                report_failure("to act on sockets, the API key needs the scope `admin`, too")
            }
            EmitterAction::SocketAction(target, act) => {
                // Whoever is to leave gets the last words.
                local.hub.wait_for_delivery(&mut self.order).await;
                let found = relay.socket_action(local, target, act).await;
                if !found.unresponsive.is_empty() {
                    tracing::warn!(silent = ?found.unresponsive, "nodes did not do what an emitter asked for");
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

/// An event that was taken in, and is tried again until then if it cannot be kept.
struct RetryableEmit {
    pending: PendingEmit,
    request: EmitRequest,
    deadline: Instant,
}

/// Takes in an event, after all that came before it.
async fn begin_emit(
    local: &LocalNode,
    order: &mut EmitOrder,
    deadline: Instant,
    mut request: EmitRequest,
) -> Result<RetryableEmit, String> {
    // Tried again, it is sent once.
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

/// Waits until an event is kept, if it has to be.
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
    retryable.unwrap_or_else(|_| Err("it could not be kept in time".to_owned()))
}

/// An event as linked servers say it to one another.
fn encode_server_side_emit(namespace: &str, args: &[Box<RawValue>]) -> ServerMessage {
    /// What the adapter of Socket.IO calls it.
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
