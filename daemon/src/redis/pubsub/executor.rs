//! Executes the commands of one pub/sub connection, as <https://redis.io/docs/latest/develop/pubsub/>
//! and the pages of the commands describe them.

use std::{
    ops::ControlFlow::{self, Break, Continue},
    sync::Arc,
};

use bytes::Bytes;
use tidings_dataplane::ingress::pubsub::{
    MAX_CHANNEL_BYTES, MAX_PAYLOAD_BYTES, Message,
    SubscriptionKind::{self, Channel, Pattern, ShardChannel},
    Subscriptions,
};

use super::{
    COMMANDS_PER_YIELD, PubSubServer, ordered_replies::OrderedReplies, outbox::Outbox, queries,
};
use crate::redis::{
    commands::{self, Command, NOT_IN_TRANSACTION, Port},
    resp::{CommandBuffer, ParsedCommand, Reply},
    session::Session,
    transaction::Operation,
};

/// Maximum number of arguments. After a reconnect, clients repeat all subscriptions in one command.
const MAX_ARGS: usize = 250_000;

pub(super) struct CommandExecutor {
    server: Arc<PubSubServer>,
    session: Session,
    subscriptions: Subscriptions,
    outbox: Arc<Outbox>,
    pub(super) replies: OrderedReplies,
    /// The subscription that all nodes must know before the next publish, or 0.
    unconfirmed_seq: u64,
}

impl CommandExecutor {
    pub(super) fn new(server: Arc<PubSubServer>, outbox: Arc<Outbox>) -> Self {
        Self {
            session: Session::new(
                Port::PubSub,
                server.api_keys.clone(),
                server.refused_commands.clone(),
            ),
            subscriptions: Subscriptions::new(server.relay.pubsub.clone(), outbox.clone()),
            replies: OrderedReplies::new(outbox.clone()),
            unconfirmed_seq: 0,
            server,
            outbox,
        }
    }

    pub(super) fn is_authenticated(&self) -> bool {
        self.session.is_authenticated()
    }

    /// Executes the first buffered command, and returns whether there was one. `Break` means that
    /// the connection must close.
    pub(super) async fn execute_next(
        &mut self,
        buffer: &mut CommandBuffer,
    ) -> ControlFlow<(), bool> {
        self.replies.wait_for_space().await;
        match buffer.next_command(self.session.command_limits(MAX_ARGS, MAX_PAYLOAD_BYTES)) {
            Ok(None) => return Continue(false),
            Ok(Some(ParsedCommand::NameAndArgs(args))) => match self.execute(&args).await {
                Ok(flow) => flow?,
                Err(error) => self.refuse(&args, error),
            },
            Ok(Some(ParsedCommand::Skipped(skipped))) => {
                let limits = format!("{MAX_PAYLOAD_BYTES} bytes and {MAX_ARGS} arguments");
                self.refuse(
                    &[skipped.name.into()],
                    format!("ERR a command may have at most {limits}"),
                );
            }
            Err(error) => self.close_with(&Reply::Error(format!("ERR {error}")))?,
        }
        Continue(true)
    }

    pub(super) async fn recheck_key(&mut self) -> ControlFlow<()> {
        match self.session.recheck_key().await {
            Ok(()) => Continue(()),
            // Clients fail on a reply that they have not asked for. Their next AUTH gets the reason.
            Err(_) => Break(()),
        }
    }

    pub(super) fn close_with(&mut self, reply: &Reply) -> ControlFlow<()> {
        self.subscriptions.clear();
        self.reply(reply);
        Break(())
    }

    /// Ends the subscriptions, and sends the replies that are still owed.
    pub(super) async fn finish(mut self) {
        self.subscriptions.clear();
        self.replies.send_all().await;
    }

    /// Executes or queues a command, or returns the error with which to refuse it.
    async fn execute(&mut self, command: &[Bytes]) -> Result<ControlFlow<()>, String> {
        let [name, args @ ..] = command else {
            return Ok(Continue(()));
        };
        let name = &*String::from_utf8_lossy(name).to_ascii_lowercase();
        // In RESP2, a client could not tell other replies from messages.
        let is_restricted = !self.session.uses_resp3 && !self.subscriptions.is_empty();
        match (name, args) {
            _ if matches!(name, "quit" | "reset") || !self.is_authenticated() => {
                return self.execute_common(command).await;
            }
            _ if self.session.transaction.is_open()
                && (name.ends_with("subscribe") || name == "pubsub") =>
            {
                return Err(NOT_IN_TRANSACTION.into());
            }
            ("subscribe", [_, ..]) => self.subscribe("subscribe", Channel, args).await?,
            ("psubscribe", [_, ..]) => self.subscribe("psubscribe", Pattern, args).await?,
            ("ssubscribe", [_, ..]) => self.subscribe("ssubscribe", ShardChannel, args).await?,
            ("unsubscribe", _) => self.unsubscribe("unsubscribe", Channel, args),
            ("punsubscribe", _) => self.unsubscribe("punsubscribe", Pattern, args),
            ("sunsubscribe", _) => self.unsubscribe("sunsubscribe", ShardChannel, args),
            ("subscribe" | "psubscribe" | "ssubscribe" | "pubsub", []) => {
                return Err(format!(
                    "ERR wrong number of arguments for '{name}' command"
                ));
            }
            ("ping", _) if is_restricted => {
                let fields = ["pong".into(), args.first().cloned().unwrap_or_default()];
                self.reply(&Reply::Array(fields.map(Reply::BulkString).into()));
            }
            _ if is_restricted => {
                return Err(format!(
                    "ERR Can't execute '{name:.40}' on a subscribed RESP2 connection; use another \
                     connection"
                ));
            }
            ("pubsub", [subcommand, args @ ..]) => {
                let query = queries::start(self.server.relay.clone(), subcommand, args)?;
                let bytes = size_of_val(args) + args.iter().map(Bytes::len).sum::<usize>();
                self.replies
                    .push_query(query, bytes, self.session.uses_resp3);
            }
            _ => return self.execute_common(command).await,
        }
        Ok(Continue(()))
    }

    async fn execute_common(&mut self, command: &[Bytes]) -> Result<ControlFlow<()>, String> {
        let command = commands::parse(Port::PubSub, command, self.is_authenticated());
        if matches!(command, Command::Publish(_)) && !self.wait_for_subscriptions().await {
            return Ok(Break(()));
        }
        let (transaction, budget) = (&mut self.session.transaction, &self.server.memory_budget);
        let reply = match command {
            Command::ImmediateReply(Reply::Error(error)) => return Err(error),
            Command::Publish(message) if message.channel.len() > MAX_CHANNEL_BYTES => {
                return Err(format!(
                    "ERR the channel is longer than {MAX_CHANNEL_BYTES} bytes"
                ));
            }
            Command::Quit => return Ok(self.close_with(&Reply::SimpleString("OK"))),
            Command::Reset => {
                self.subscriptions.clear();
                let reply = self.session.reset();
                self.apply_session_change().await;
                reply
            }
            Command::Multi => transaction.begin(),
            Command::Discard => transaction.discard(),
            Command::Exec => self.execute_transaction().await,
            Command::ImmediateReply(reply) if transaction.is_open() => {
                transaction.queue(Operation::Reply(reply), budget)?
            }
            Command::Publish(message) if transaction.is_open() => {
                transaction.queue(Operation::Publish(message), budget)?
            }
            _ if transaction.is_open() => return Err(NOT_IN_TRANSACTION.into()),
            Command::ImmediateReply(reply) => reply,
            Command::Publish(message) => self.publish(message).await,
            Command::Hello(protocol) => {
                let reply = self.session.hello(protocol);
                self.apply_session_change().await;
                reply
            }
            Command::Auth {
                password,
                requested_protocol,
            } => {
                let reply = self.session.auth(password, requested_protocol).await;
                self.apply_session_change().await;
                reply
            }
        };
        self.reply(&reply);
        Ok(Continue(()))
    }

    async fn execute_transaction(&mut self) -> Reply {
        let (operations, _charge) = match self.session.transaction.commit() {
            Ok(queued) => queued,
            Err(reply) => return reply,
        };
        let mut replies = Vec::with_capacity(operations.len());
        for operation in operations {
            replies.push(match operation {
                Operation::Publish(message) => self.publish(message).await,
                Operation::Reply(reply) => reply,
            });
            if replies.len().is_multiple_of(COMMANDS_PER_YIELD) {
                tokio::task::yield_now().await;
            }
        }
        Reply::Array(replies)
    }

    async fn apply_session_change(&mut self) {
        self.replies.send_all().await;
        let max_bytes = if self.is_authenticated() {
            self.server.max_backlog_bytes
        } else {
            0
        };
        self.outbox.configure(self.session.uses_resp3, max_bytes);
    }

    async fn subscribe(
        &mut self,
        command: &'static str,
        kind: SubscriptionKind,
        names: &[Bytes],
    ) -> Result<(), String> {
        // Otherwise a message could overtake its subscription's confirmation.
        self.replies.send_all().await;
        self.subscriptions
            .check_limits(kind, names)
            .map_err(|error| format!("ERR {error}"))?;
        for name in names {
            // The reply comes first, because a message can follow at once. It is not written before
            // this function returns, since the writer is in the same task.
            let is_new = !self.subscriptions.names(kind).contains(&name[..]);
            self.confirm(
                command,
                Reply::BulkString(name.clone()),
                self.count(kind) + usize::from(is_new),
            );
            let interest_seq = self.subscriptions.add(kind, name);
            self.outbox.hold_until_confirmed(interest_seq);
            self.unconfirmed_seq = self.unconfirmed_seq.max(interest_seq);
        }
        Ok(())
    }

    /// Waits until all nodes know the connection's subscriptions, so that it gets the response to a
    /// request that it publishes. Returns `false` on timeout.
    async fn wait_for_subscriptions(&mut self) -> bool {
        let seq = std::mem::take(&mut self.unconfirmed_seq);
        seq == 0 || self.server.relay.pubsub.wait_until_confirmed(seq).await
    }

    fn unsubscribe(&mut self, command: &'static str, kind: SubscriptionKind, names: &[Bytes]) {
        let names = match names {
            [] => self
                .subscriptions
                .names(kind)
                .iter()
                .map(|it| Bytes::copy_from_slice(it))
                .collect(),
            names => names.to_vec(),
        };
        if names.is_empty() {
            self.confirm(command, Reply::Null, self.count(kind));
        }
        for name in names {
            self.subscriptions.remove(kind, &name);
            self.confirm(command, Reply::BulkString(name), self.count(kind));
        }
    }

    /// Returns the number of subscriptions that a confirmation of this kind reports.
    fn count(&self, kind: SubscriptionKind) -> usize {
        let count = |kind| self.subscriptions.names(kind).len();
        match kind {
            ShardChannel => count(ShardChannel),
            Channel | Pattern => count(Channel) + count(Pattern),
        }
    }

    fn confirm(&mut self, command: &'static str, name: Reply, count: usize) {
        let fields = vec![
            Reply::BulkString(command.into()),
            name,
            Reply::Integer(count as i64),
        ];
        self.reply(&Reply::Push(fields));
    }

    async fn publish(&self, message: Message) -> Reply {
        Reply::Integer(self.server.relay.pubsub.publish(message).await as i64)
    }

    fn refuse(&mut self, command: &[Bytes], error: String) {
        let reply = self.session.refuse(command, error);
        self.reply(&reply);
    }

    fn reply(&mut self, reply: &Reply) {
        self.replies.push(reply, self.session.uses_resp3);
    }
}
