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

use super::{PubSubServer, outbox::Outbox};
use crate::redis::{
    commands::{self, Command, Port},
    resp::{CommandBuffer, ParsedCommand, Reply},
    session::Session,
};

/// Maximum number of arguments. After a reconnect, clients repeat all subscriptions in one command.
const MAX_ARGS: usize = 250_000;

pub(super) struct CommandExecutor {
    server: Arc<PubSubServer>,
    session: Session,
    subscriptions: Subscriptions,
    outbox: Arc<Outbox>,
}

impl CommandExecutor {
    pub(super) fn new(server: Arc<PubSubServer>, outbox: Arc<Outbox>) -> Self {
        Self {
            session: Session::new(Port::PubSub, server.api_keys.clone()),
            subscriptions: Subscriptions::new(server.relay.pubsub.clone(), outbox.clone()),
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
        match buffer.next_command(self.session.command_limits(MAX_ARGS, MAX_PAYLOAD_BYTES)) {
            Ok(None) => return Continue(false),
            Ok(Some(ParsedCommand::NameAndArgs(args))) => self.execute(&args).await?,
            Ok(Some(ParsedCommand::Skipped(_))) => self.reply_error(format_args!(
                "a command may have at most {MAX_PAYLOAD_BYTES} bytes and {MAX_ARGS} arguments"
            )),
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
        self.outbox.reply(reply);
        Break(())
    }

    async fn execute(&mut self, command: &[Bytes]) -> ControlFlow<()> {
        let [name, args @ ..] = command else {
            return Continue(());
        };
        let name = &*String::from_utf8_lossy(name).to_ascii_lowercase();
        // In RESP2, a client could not tell other replies from messages.
        let is_restricted = !self.session.uses_resp3 && !self.subscriptions.is_empty();
        match (name, args) {
            _ if name == "quit" || !self.is_authenticated() => self.execute_common(command).await?,
            ("subscribe", [_, ..]) => self.subscribe("subscribe", Channel, args),
            ("psubscribe", [_, ..]) => self.subscribe("psubscribe", Pattern, args),
            ("ssubscribe", [_, ..]) => self.subscribe("ssubscribe", ShardChannel, args),
            ("unsubscribe", _) => self.unsubscribe("unsubscribe", Channel, args),
            ("punsubscribe", _) => self.unsubscribe("punsubscribe", Pattern, args),
            ("sunsubscribe", _) => self.unsubscribe("sunsubscribe", ShardChannel, args),
            ("subscribe" | "psubscribe" | "ssubscribe" | "pubsub", []) | ("spublish", [] | [_] | [_, _, _, ..]) => {
                self.reply_error(format_args!("wrong number of arguments for '{name}' command"));
            }
            ("reset", []) => {
                self.subscriptions.clear();
                self.session = Session::new(Port::PubSub, self.server.api_keys.clone());
                self.reply_to_session_change(&Reply::SimpleString("RESET"));
            }
            ("ping", _) if is_restricted => {
                let fields = ["pong".into(), args.first().cloned().unwrap_or_default()];
                self.outbox.reply(&Reply::Array(fields.map(Reply::BulkString).into()));
            }
            _ if is_restricted => self.reply_error(format_args!(
                "Can't execute '{name:.40}' on a subscribed RESP2 connection; use another connection"
            )),
            ("spublish", [channel, payload]) => self.publish(true, channel.clone(), payload.clone()).await,
            ("pubsub", [subcommand, channels @ ..]) => self.count_subscribers(subcommand, channels).await,
            _ => self.execute_common(command).await?,
        }
        Continue(())
    }

    async fn execute_common(&mut self, command: &[Bytes]) -> ControlFlow<()> {
        match commands::parse(Port::PubSub, command, self.is_authenticated()) {
            Command::ImmediateReply(reply) => self.outbox.reply(&reply),
            Command::Quit => return self.close_with(&Reply::SimpleString("OK")),
            Command::Publish { channel, message } => self.publish(false, channel, message).await,
            Command::Hello(protocol) => {
                let reply = self.session.hello(protocol);
                self.reply_to_session_change(&reply);
            }
            Command::Auth {
                password,
                requested_protocol,
            } => {
                let reply = self.session.auth(password, requested_protocol).await;
                self.reply_to_session_change(&reply);
            }
        }
        Continue(())
    }

    fn reply_to_session_change(&self, reply: &Reply) {
        let max_bytes = if self.is_authenticated() {
            self.server.max_backlog_bytes
        } else {
            0
        };
        self.outbox.configure(self.session.uses_resp3, max_bytes);
        self.outbox.reply(reply);
    }

    fn subscribe(&mut self, command: &'static str, kind: SubscriptionKind, names: &[Bytes]) {
        if let Err(error) = self.subscriptions.check_limits(kind, names) {
            return self.reply_error(error);
        }
        for name in names {
            // The reply comes first, because a message can follow at once. It is not written before
            // this function returns, since the writer is in the same task.
            let is_new = !self.subscriptions.names(kind).contains(&name[..]);
            self.confirm(
                command,
                Reply::BulkString(name.clone()),
                self.count(kind) + usize::from(is_new),
            );
            self.outbox
                .hold_until_confirmed(self.subscriptions.add(kind, name));
        }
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

    fn confirm(&self, command: &'static str, name: Reply, count: usize) {
        let fields = vec![
            Reply::BulkString(command.into()),
            name,
            Reply::Integer(count as i64),
        ];
        self.outbox.reply(&Reply::Push(fields));
    }

    async fn publish(&self, is_sharded: bool, channel: Bytes, payload: Bytes) {
        if channel.len() > MAX_CHANNEL_BYTES {
            return self.reply_error(format_args!(
                "the channel is longer than {MAX_CHANNEL_BYTES} bytes"
            ));
        }
        let count = self
            .server
            .relay
            .pubsub
            .publish(Message {
                is_sharded,
                channel,
                payload,
            })
            .await;
        self.outbox.reply(&Reply::Integer(count as i64));
    }

    async fn count_subscribers(&self, subcommand: &[u8], channels: &[Bytes]) {
        let is_sharded = match &*subcommand.to_ascii_lowercase() {
            b"numsub" => false,
            b"shardnumsub" => true,
            _ => {
                return self.reply_error(
                    "unknown subcommand: Tidings has only PUBSUB NUMSUB and SHARDNUMSUB",
                );
            }
        };
        let names = channels.iter().map(|it| it.to_vec()).collect();
        let counts = self
            .server
            .relay
            .count_pubsub_subscribers(is_sharded, names)
            .await;
        let pairs = channels.iter().zip(counts);
        let fields = pairs.flat_map(|(name, count)| {
            [
                Reply::BulkString(name.clone()),
                Reply::Integer(count as i64),
            ]
        });
        self.outbox.reply(&Reply::Array(fields.collect()));
    }

    fn reply_error(&self, reason: impl std::fmt::Display) {
        self.outbox.reply(&Reply::Error(format!("ERR {reason}")));
    }
}
