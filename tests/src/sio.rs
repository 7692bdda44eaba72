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

pub use connector::{ConnectFailure, Connector, RecoveryToken};
use wire::{
    Outgoing, Packet, event_payload, into_array, namespace_prefix, parse, run_connection,
    strip_namespace,
};

use crate::DEFAULT_TIMEOUT;
use crate::engine_ws::{EngineWs, Incoming};

/// Capacity of the packet queues between the connection task and the test.
const QUEUE_CAPACITY: usize = 65_536;

/// A connected Socket.IO client.
pub struct SioClient {
    namespace: String,
    /// Socket id.
    sid: String,
    /// Private id assigned by the server, if recovery is enabled.
    pid: Option<String>,
    /// Private id that this client presented at CONNECT, if any.
    presented_pid: Option<String>,
    /// Recovery offset. Like the JavaScript client, this takes the last argument of any event that
    /// ends in a string.
    offset: Option<String>,
    /// Id for the next acknowledgement request.
    next_ack: u64,
    /// Packets for the connection task to write.
    outgoing: mpsc::Sender<Outgoing>,
    /// Messages read by the connection task.
    incoming: mpsc::Receiver<Incoming>,
    /// Packets skipped while waiting for another one.
    buffered: VecDeque<Packet>,
    /// Task that owns the connection. Aborting it drops the connection.
    task: JoinHandle<()>,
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
    pub id: Option<u64>,
}

impl SioEvent {
    /// Returns the first argument. Panics if there is none.
    pub fn arg(&self) -> &Value {
        self.args
            .first()
            .unwrap_or_else(|| panic!("event {:?} has no argument", self.name))
    }
}

/// The way in which a socket was disconnected.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SocketEnd {
    /// The server sent DISCONNECT (41). Real clients do not reconnect after this.
    Disconnected,
    /// The transport closed, with this close frame if any. Real clients reconnect after this.
    Closed(Option<(u16, String)>),
}

impl SioClient {
    /// Returns the socket id.
    pub fn sid(&self) -> &str {
        &self.sid
    }

    /// Returns the private id, if recovery is enabled.
    pub fn pid(&self) -> Option<&str> {
        self.pid.as_deref()
    }

    /// Returns the offset that the JavaScript client would present now.
    pub fn offset(&self) -> Option<&str> {
        self.offset.as_deref()
    }

    /// Returns whether the session was recovered. As in the JavaScript client, that is when the
    /// server returns the presented pid.
    pub fn recovered(&self) -> bool {
        self.pid.is_some() && self.pid == self.presented_pid
    }

    /// Returns the pid and offset to recover with. Panics if recovery is disabled.
    pub fn recovery(&self) -> RecoveryToken {
        let pid = self
            .pid
            .clone()
            .expect("recovery is disabled in this namespace");
        RecoveryToken {
            pid,
            offset: self.offset.clone(),
        }
    }

    /// Drops the transport without a close handshake, and returns the pid and offset to recover
    /// with.
    pub fn drop_connection(self) -> RecoveryToken {
        self.recovery()
    }

    /// Sends an event; `args` is an array.
    pub async fn emit(&mut self, name: &str, args: Value) {
        self.send(format!(
            "42{}{}",
            namespace_prefix(&self.namespace),
            event_payload(name, args)
        ))
        .await;
    }

    /// Sends an event and returns the arguments of its acknowledgement.
    pub async fn emit_with_ack(&mut self, name: &str, args: Value) -> Vec<Value> {
        let id = self.next_ack;
        self.next_ack += 1;
        self.send(format!(
            "42{}{id}{}",
            namespace_prefix(&self.namespace),
            event_payload(name, args)
        ))
        .await;
        self.wait_for_ack(id, name).await
    }

    /// Like [`SioClient::emit_with_ack`], for the common case of one argument in each direction.
    pub async fn call(&mut self, name: &str, arg: Value) -> Value {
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
        let reply = self.call(&format!("subscribe:{channel}"), params).await;
        assert_eq!(reply["ok"], true, "{channel}: {reply}");
        reply
    }

    /// Acknowledges an event from the server.
    pub async fn ack(&mut self, id: u64, args: Value) {
        self.send(format!("43{}{id}{args}", namespace_prefix(&self.namespace)))
            .await;
    }

    /// Sends a raw packet, starting with its Engine.IO type digit.
    pub async fn send(&mut self, packet: String) {
        // The next read reports a closed connection.
        let _ = self.outgoing.send(Outgoing::Text(packet)).await;
    }

    /// Sends a binary message.
    pub async fn send_binary(&mut self, bytes: impl Into<Bytes>) {
        let _ = self.outgoing.send(Outgoing::Binary(bytes.into())).await;
    }

    /// Returns the next event of any name.
    pub async fn next_event(&mut self) -> SioEvent {
        let packet = self
            .find_with_timeout(|packet| !matches!(packet, Packet::Ack { .. }))
            .await;
        match packet {
            Packet::Event(event) => event,
            other => panic!("expected an event, got {other:?}"),
        }
    }

    /// Waits for the next event without a timeout. Returns `None` once the socket is disconnected.
    pub async fn next_event_or_end(&mut self) -> Option<SioEvent> {
        let any = |packet: &Packet| !matches!(packet, Packet::Ack { .. });
        match self.find_or_end(any).await {
            Packet::Event(event) => Some(event),
            _ => None,
        }
    }

    /// Returns the next event, and asserts that it is called `name`.
    pub async fn expect(&mut self, name: &str) -> SioEvent {
        let event = self.next_event().await;
        assert_eq!(event.name, name, "{event:?}");
        event
    }

    /// Asserts that no event arrives for `duration`.
    pub async fn assert_silent_for(&mut self, duration: Duration) {
        let any = |packet: &Packet| !matches!(packet, Packet::Ack { .. });
        if let Ok(packet) = timeout(duration, self.find(any)).await {
            panic!("expected silence for {duration:?}, got {packet:?}");
        }
    }

    /// Waits until the socket is disconnected, skipping any events.
    pub async fn wait_for_end(&mut self) -> SocketEnd {
        match self
            .find_with_timeout(|packet| matches!(packet, Packet::End(_)))
            .await
        {
            Packet::End(end) => end,
            _ => unreachable!("the predicate matches only `Packet::End`"),
        }
    }

    /// Sends DISCONNECT and closes the connection.
    pub async fn disconnect(mut self) {
        self.send(format!("41{}", namespace_prefix(&self.namespace)))
            .await;
        // Close the queue: the task writes the remaining packets, then exits.
        let (closed, _) = mpsc::channel(1);
        self.outgoing = closed;
        let _ = timeout(DEFAULT_TIMEOUT, &mut self.task).await;
    }

    fn from_engine(ws: EngineWs, namespace: &str, presented_pid: Option<String>) -> SioClient {
        let (outgoing, to_write) = mpsc::channel(QUEUE_CAPACITY);
        let (read, incoming) = mpsc::channel(QUEUE_CAPACITY);
        SioClient {
            namespace: namespace.to_owned(),
            sid: String::new(),
            pid: None,
            presented_pid,
            offset: None,
            next_ack: 0,
            outgoing,
            incoming,
            buffered: VecDeque::new(),
            task: tokio::spawn(run_connection(ws, to_write, read)),
        }
    }

    async fn await_connect(&mut self) -> Result<(), ConnectFailure> {
        loop {
            match self.next_incoming().await {
                Incoming::Closed(frame) => return Err(ConnectFailure::Closed(frame)),
                Incoming::Binary(bytes) => panic!("stray binary before CONNECT: {bytes:?}"),
                Incoming::Text(text) => {
                    if let Some(json) = text.strip_prefix("44") {
                        return Err(ConnectFailure::ConnectError(parse(strip_namespace(json))));
                    }
                    if let Some(json) = text.strip_prefix("40") {
                        let connected = parse(strip_namespace(json));
                        self.sid = connected["sid"].as_str().expect("a sid").to_owned();
                        self.pid = connected["pid"].as_str().map(str::to_owned);
                        return Ok(());
                    }
                    // The reference implementation replays missed events before its CONNECT reply.
                    let packet = self.parse_packet(&text).await;
                    self.buffered.push_back(packet);
                }
            }
        }
    }

    async fn wait_for_ack(&mut self, ack_id: u64, name: &str) -> Vec<Value> {
        let is_match = |packet: &Packet| match packet {
            Packet::Ack { id, .. } => *id == ack_id,
            Packet::End(_) => true,
            Packet::Event(_) => false,
        };
        match self.find_with_timeout(is_match).await {
            Packet::Ack { args, .. } => args,
            other => panic!("expected the ack of {name}, got {other:?}"),
        }
    }

    async fn find_with_timeout(&mut self, predicate: impl Fn(&Packet) -> bool) -> Packet {
        match timeout(DEFAULT_TIMEOUT, self.find(predicate)).await {
            Ok(packet) => packet,
            Err(_) => panic!(
                "no matching packet within {DEFAULT_TIMEOUT:?}; buffered: {:?}",
                self.buffered
            ),
        }
    }

    /// Returns the first buffered or incoming packet that matches. Other packets stay buffered in
    /// order.
    async fn find(&mut self, predicate: impl Fn(&Packet) -> bool) -> Packet {
        let found = self.find_or_end(&predicate).await;
        assert!(
            predicate(&found),
            "socket ended before a matching packet; buffered: {:?}",
            self.buffered
        );
        found
    }

    async fn find_or_end(&mut self, predicate: impl Fn(&Packet) -> bool) -> Packet {
        if let Some(at) = self.buffered.iter().position(&predicate) {
            return self.buffered.remove(at).expect("index was just found");
        }
        loop {
            let packet = self.read_packet().await;
            if predicate(&packet) {
                return packet;
            }
            if matches!(packet, Packet::End(_)) {
                return packet;
            }
            self.buffered.push_back(packet);
        }
    }

    async fn read_packet(&mut self) -> Packet {
        match self.incoming.recv().await {
            None | Some(Incoming::Closed(None)) => Packet::End(SocketEnd::Closed(None)),
            Some(Incoming::Closed(frame)) => Packet::End(SocketEnd::Closed(frame)),
            Some(Incoming::Binary(bytes)) => panic!("stray binary: {bytes:?}"),
            Some(Incoming::Text(text)) => self.parse_packet(&text).await,
        }
    }

    async fn next_incoming(&mut self) -> Incoming {
        match timeout(DEFAULT_TIMEOUT, self.incoming.recv()).await {
            Ok(incoming) => incoming.unwrap_or(Incoming::Closed(None)),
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
                match self.next_incoming().await {
                    Incoming::Binary(bytes) => attachments.push(bytes),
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
            "41" => Packet::End(SocketEnd::Disconnected),
            "42" | "45" => Packet::Event(self.event(parse(&body[digits..]), attachments, id)),
            "43" | "46" => {
                let args = into_array(parse(&body[digits..]));
                Packet::Ack {
                    id: id.expect("an ACK has an id"),
                    args,
                }
            }
            _ => panic!("unexpected packet: {text:?}"),
        }
    }

    fn event(&mut self, data: Value, attachments: Vec<Bytes>, id: Option<u64>) -> SioEvent {
        let mut args = into_array(data);
        if let (Some(_), Some(offset)) = (&self.pid, args.last().and_then(Value::as_str)) {
            self.offset = Some(offset.to_owned());
        }
        let name = match args.remove(0) {
            Value::String(name) => name,
            other => other.to_string(),
        };
        SioEvent {
            name,
            args,
            attachments,
            id,
        }
    }
}

impl Drop for SioClient {
    fn drop(&mut self) {
        self.task.abort();
    }
}
