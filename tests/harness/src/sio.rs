//! A small Socket.IO client over WebSocket. It joins one namespace and answers pings in the
//! background.

mod connector;
mod wire;

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use serde_json::{Value, json};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;
use tokio::time::timeout;

pub use connector::{ConnectFailure, RecoveryToken, SioClientBuilder};
use wire::{
    OutgoingMessage, Packet, build_event_payload, into_json_array, namespace_prefix, parse_json,
    run_connection, strip_namespace,
};

use crate::DEFAULT_TIMEOUT;
use crate::engine_ws::{EngineWsClient, IncomingMessage};

/// Capacity of the packet queues between the connection task and the test.
const PACKET_QUEUE_CAPACITY: usize = 65_536;

/// A connected Socket.IO client.
pub struct SioClient {
    namespace: String,
    /// Socket id.
    sid: String,
    /// Private session id (`pid`) that the server assigns if connection state recovery is enabled.
    recovery_id: Option<String>,
    /// Private session id (`pid`) that this client sent in its CONNECT to resume an earlier
    /// connection, if any.
    presented_recovery_id: Option<String>,
    /// Recovery offset. Like the JavaScript client, this takes the last argument of any event that
    /// ends in a string.
    recovery_offset: Option<String>,
    /// Id for the next acknowledgement request.
    next_ack_id: u64,
    /// Packets for the connection task to write.
    outgoing_tx: mpsc::Sender<OutgoingMessage>,
    /// Messages read by the connection task.
    incoming_rx: mpsc::Receiver<IncomingMessage>,
    /// Packets that arrived while the test was waiting for a different one, kept in order for later
    /// reads.
    buffered_packets: VecDeque<Packet>,
    /// Task that owns the connection. Aborting it drops the connection.
    connection_task: JoinHandle<()>,
}

/// An event received from the server.
#[derive(Debug, Clone, PartialEq)]
pub struct SioEvent {
    /// Event name.
    pub name: String,
    /// Arguments, including the recovery offset if one was sent.
    pub args: Vec<Value>,
    /// Binary attachments that the placeholders in `args` refer to.
    pub attachments: Vec<Bytes>,
    /// Ack id, if the server requested an acknowledgement.
    pub ack_id: Option<u64>,
}

impl SioEvent {
    /// Returns the first argument. Panics if there is none.
    pub fn first_arg(&self) -> &Value {
        self.args
            .first()
            .unwrap_or_else(|| panic!("event {:?} has no argument", self.name))
    }
}

/// The way in which a socket was disconnected.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DisconnectKind {
    /// The server sent DISCONNECT (41). Real clients do not reconnect after this.
    ServerDisconnect,
    /// The transport closed, with this close frame if any. Real clients reconnect after this.
    TransportClosed(Option<(u16, String)>),
}

impl SioClient {
    /// Returns the socket id.
    pub fn sid(&self) -> &str {
        &self.sid
    }

    /// Returns the private session id (`pid`), if connection state recovery is enabled.
    pub fn recovery_id(&self) -> Option<&str> {
        self.recovery_id.as_deref()
    }

    /// Returns the recovery offset that the JavaScript client would send if it reconnected now.
    pub fn recovery_offset(&self) -> Option<&str> {
        self.recovery_offset.as_deref()
    }

    /// Returns whether this connection resumed an earlier one. As in the JavaScript client, that is
    /// when the server replies with the private id that the client sent.
    pub fn is_recovered(&self) -> bool {
        self.recovery_id.is_some() && self.recovery_id == self.presented_recovery_id
    }

    /// Returns the pid and offset to recover with. Panics if recovery is disabled.
    pub fn recovery_token(&self) -> RecoveryToken {
        let recovery_id = self
            .recovery_id
            .clone()
            .expect("recovery is disabled in this namespace");
        RecoveryToken {
            recovery_id,
            last_event_offset: self.recovery_offset.clone(),
        }
    }

    /// Drops the transport without a close handshake, and returns the pid and offset to recover
    /// with.
    pub fn drop_connection(self) -> RecoveryToken {
        self.recovery_token()
    }

    /// Sends an event; `args` is an array.
    pub async fn emit(&mut self, name: &str, args: Value) {
        self.send_raw_packet(format!(
            "42{}{}",
            namespace_prefix(&self.namespace),
            build_event_payload(name, args)
        ))
        .await;
    }

    /// Sends an event and returns the arguments of its acknowledgement.
    pub async fn emit_with_ack(&mut self, name: &str, args: Value) -> Vec<Value> {
        let id = self.next_ack_id;
        self.next_ack_id += 1;
        self.send_raw_packet(format!(
            "42{}{id}{}",
            namespace_prefix(&self.namespace),
            build_event_payload(name, args)
        ))
        .await;
        self.wait_for_ack(id, name).await
    }

    /// Like [`SioClient::emit_with_ack`], for the common case of one argument in each direction.
    pub async fn emit_and_await_reply(&mut self, name: &str, arg: Value) -> Value {
        let args = if arg.is_null() {
            json!([])
        } else {
            json!([arg])
        };
        let mut reply = self.emit_with_ack(name, args).await;
        assert_eq!(
            reply.len(),
            1,
            "expected one argument in the ack of {name}: {reply:?}"
        );
        reply.remove(0)
    }

    /// Subscribes to a channel, asserts success, and returns the reply.
    pub async fn subscribe(&mut self, channel: &str, params: Value) -> Value {
        let reply = self
            .emit_and_await_reply(&format!("subscribe:{channel}"), params)
            .await;
        assert_eq!(reply["ok"], true, "{channel}: {reply}");
        reply
    }

    /// Acknowledges an event from the server.
    pub async fn send_ack(&mut self, id: u64, args: Value) {
        self.send_raw_packet(format!("43{}{id}{args}", namespace_prefix(&self.namespace)))
            .await;
    }

    /// Sends a raw packet, starting with its Engine.IO type digit.
    pub async fn send_raw_packet(&mut self, packet: String) {
        // The next read reports a closed connection.
        let _ = self.outgoing_tx.send(OutgoingMessage::Text(packet)).await;
    }

    /// Sends a binary message.
    pub async fn send_binary(&mut self, bytes: impl Into<Bytes>) {
        let _ = self
            .outgoing_tx
            .send(OutgoingMessage::Binary(bytes.into()))
            .await;
    }

    /// Returns the next event of any name.
    pub async fn next_event(&mut self) -> SioEvent {
        let packet = self
            .take_packet_with_timeout(|packet| !matches!(packet, Packet::Ack { .. }))
            .await;
        match packet {
            Packet::Event(event) => event,
            other => panic!("expected an event, got {other:?}"),
        }
    }

    /// Waits for the next event without a timeout. Returns `None` once the socket is disconnected.
    pub async fn next_event_or_disconnect(&mut self) -> Option<SioEvent> {
        let any = |packet: &Packet| !matches!(packet, Packet::Ack { .. });
        match self.take_packet_or_disconnect(any).await {
            Packet::Event(event) => Some(event),
            _ => None,
        }
    }

    /// Returns the next event, and asserts that it is called `name`.
    pub async fn expect_event(&mut self, name: &str) -> SioEvent {
        let event = self.next_event().await;
        assert_eq!(event.name, name, "{event:?}");
        event
    }

    /// Asserts that no event arrives for `duration`.
    pub async fn assert_no_event_for(&mut self, duration: Duration) {
        let any = |packet: &Packet| !matches!(packet, Packet::Ack { .. });
        if let Ok(packet) = timeout(duration, self.take_matching_packet(any)).await {
            panic!("expected silence for {duration:?}, got {packet:?}");
        }
    }

    /// Waits until the socket is disconnected, skipping any events.
    pub async fn wait_for_disconnect(&mut self) -> DisconnectKind {
        match self
            .take_packet_with_timeout(|packet| matches!(packet, Packet::Disconnected(_)))
            .await
        {
            Packet::Disconnected(end) => end,
            _ => unreachable!("the predicate matches only `Packet::End`"),
        }
    }

    /// Sends DISCONNECT and closes the connection.
    pub async fn disconnect(mut self) {
        self.send_raw_packet(format!("41{}", namespace_prefix(&self.namespace)))
            .await;
        // Close the queue: the task writes the remaining packets, then exits.
        let (closed, _) = mpsc::channel(1);
        self.outgoing_tx = closed;
        let _ = timeout(DEFAULT_TIMEOUT, &mut self.connection_task).await;
    }

    fn from_engine_connection(
        ws: EngineWsClient,
        namespace: &str,
        presented_recovery_id: Option<String>,
    ) -> SioClient {
        let (outgoing_tx, to_write) = mpsc::channel(PACKET_QUEUE_CAPACITY);
        let (read, incoming_rx) = mpsc::channel(PACKET_QUEUE_CAPACITY);
        SioClient {
            namespace: namespace.to_owned(),
            sid: String::new(),
            recovery_id: None,
            presented_recovery_id,
            recovery_offset: None,
            next_ack_id: 0,
            outgoing_tx,
            incoming_rx,
            buffered_packets: VecDeque::new(),
            connection_task: tokio::spawn(run_connection(ws, to_write, read)),
        }
    }

    async fn wait_for_connect_reply(&mut self) -> Result<(), ConnectFailure> {
        loop {
            match self.next_incoming_message().await {
                IncomingMessage::Closed(frame) => {
                    return Err(ConnectFailure::TransportClosed(frame));
                }
                IncomingMessage::Binary(bytes) => panic!("stray binary before CONNECT: {bytes:?}"),
                IncomingMessage::Text(text) => {
                    if let Some(json) = text.strip_prefix("44") {
                        return Err(ConnectFailure::ConnectError(parse_json(strip_namespace(
                            json,
                        ))));
                    }
                    if let Some(json) = text.strip_prefix("40") {
                        let connected = parse_json(strip_namespace(json));
                        self.sid = connected["sid"].as_str().expect("a sid").to_owned();
                        self.recovery_id = connected["pid"].as_str().map(str::to_owned);
                        return Ok(());
                    }
                    // The reference implementation replays missed events before its CONNECT reply.
                    let packet = self.parse_packet(&text).await;
                    self.buffered_packets.push_back(packet);
                }
            }
        }
    }

    async fn wait_for_ack(&mut self, ack_id: u64, name: &str) -> Vec<Value> {
        let is_match = |packet: &Packet| match packet {
            Packet::Ack { id, .. } => *id == ack_id,
            Packet::Disconnected(_) => true,
            Packet::Event(_) => false,
        };
        match self.take_packet_with_timeout(is_match).await {
            Packet::Ack { args, .. } => args,
            other => panic!("expected the ack of {name}, got {other:?}"),
        }
    }

    async fn take_packet_with_timeout(&mut self, predicate: impl Fn(&Packet) -> bool) -> Packet {
        match timeout(DEFAULT_TIMEOUT, self.take_matching_packet(predicate)).await {
            Ok(packet) => packet,
            Err(_) => panic!(
                "no matching packet within {DEFAULT_TIMEOUT:?}; buffered: {:?}",
                self.buffered_packets
            ),
        }
    }

    /// Returns the first buffered or incoming packet that matches. Other packets stay buffered in
    /// order.
    async fn take_matching_packet(&mut self, predicate: impl Fn(&Packet) -> bool) -> Packet {
        let found = self.take_packet_or_disconnect(&predicate).await;
        assert!(
            predicate(&found),
            "socket ended before a matching packet; buffered: {:?}",
            self.buffered_packets
        );
        found
    }

    async fn take_packet_or_disconnect(&mut self, predicate: impl Fn(&Packet) -> bool) -> Packet {
        if let Some(at) = self.buffered_packets.iter().position(&predicate) {
            return self
                .buffered_packets
                .remove(at)
                .expect("index was just found");
        }
        loop {
            let packet = self.read_packet().await;
            if predicate(&packet) {
                return packet;
            }
            if matches!(packet, Packet::Disconnected(_)) {
                return packet;
            }
            self.buffered_packets.push_back(packet);
        }
    }

    async fn read_packet(&mut self) -> Packet {
        match self.incoming_rx.recv().await {
            None | Some(IncomingMessage::Closed(None)) => {
                Packet::Disconnected(DisconnectKind::TransportClosed(None))
            }
            Some(IncomingMessage::Closed(frame)) => {
                Packet::Disconnected(DisconnectKind::TransportClosed(frame))
            }
            Some(IncomingMessage::Binary(bytes)) => panic!("stray binary: {bytes:?}"),
            Some(IncomingMessage::Text(text)) => self.parse_packet(&text).await,
        }
    }

    async fn next_incoming_message(&mut self) -> IncomingMessage {
        match timeout(DEFAULT_TIMEOUT, self.incoming_rx.recv()).await {
            Ok(incoming) => incoming.unwrap_or(IncomingMessage::Closed(None)),
            Err(_) => panic!("nothing received within {DEFAULT_TIMEOUT:?}"),
        }
    }

    /// Parses a text packet and reads its binary attachments.
    async fn parse_packet(&mut self, text: &str) -> Packet {
        let kind = text
            .get(..2)
            .unwrap_or_else(|| panic!("packet is too short: {text:?}"));
        let mut body = &text[2..];
        let mut attachments = Vec::new();
        if matches!(kind, "45" | "46") {
            let (count, rest) = body
                .split_once('-')
                .expect("binary packet has no attachment count");
            body = rest;
            for _ in 0..count.parse::<usize>().expect("invalid attachment count") {
                match self.next_incoming_message().await {
                    IncomingMessage::Binary(bytes) => attachments.push(bytes),
                    other => panic!("expected an attachment, got {other:?}"),
                }
            }
        }
        let body = strip_namespace(body);
        let digits = body
            .find(|c: char| !c.is_ascii_digit())
            .unwrap_or(body.len());
        let id = body[..digits].parse().ok();
        match kind {
            "41" => Packet::Disconnected(DisconnectKind::ServerDisconnect),
            "42" | "45" => Packet::Event(self.decode_event_and_track_offset(
                parse_json(&body[digits..]),
                attachments,
                id,
            )),
            "43" | "46" => {
                let args = into_json_array(parse_json(&body[digits..]));
                Packet::Ack {
                    id: id.expect("an ACK has an id"),
                    args,
                }
            }
            _ => panic!("unexpected packet: {text:?}"),
        }
    }

    fn decode_event_and_track_offset(
        &mut self,
        data: Value,
        attachments: Vec<Bytes>,
        ack_id: Option<u64>,
    ) -> SioEvent {
        let mut args = into_json_array(data);
        if let (Some(_), Some(offset)) = (&self.recovery_id, args.last().and_then(Value::as_str)) {
            self.recovery_offset = Some(offset.to_owned());
        }
        let name = match args.remove(0) {
            Value::String(name) => name,
            other => other.to_string(),
        };
        SioEvent {
            name,
            args,
            attachments,
            ack_id,
        }
    }
}

impl Drop for SioClient {
    fn drop(&mut self) {
        self.connection_task.abort();
    }
}
