//! A fake Socket.IO server with an HTTP emit endpoint and fault injection. It implements only what
//! the load generator uses.

use std::{
    net::{Shutdown, SocketAddr, TcpListener, TcpStream},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    thread,
};

use parking_lot::Mutex;
use serde_json::Value;

use super::wire::{BufferedStream, send_text_frame};

/// Zero-based index of the event at which a fault is injected.
const FAULT_EVENT_INDEX: u64 = 6;

/// Fault to inject. Affects the first client unless stated otherwise.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Fault {
    None,
    /// Sends an event twice.
    DuplicateEvent,
    /// Swaps two events.
    SwapEvents,
    /// Closes the connection.
    CloseConnection,
    /// Drops one event.
    DropEvent,
    /// Drops all further events.
    StopDelivering,
    /// Sends an event to the second client instead.
    SendEventToWrongClient,
    /// Delivers only the newest event per room of each request.
    DeliverOnlyNewest,
    /// Rejects this many connections, starting with the first, with CONNECT_ERROR.
    RejectConnects(u64),
    /// Responds to an emit with 500, or with an error line in streaming mode.
    FailEmit,
    /// Acknowledges every probe with `ok: false`.
    RejectProbes,
    /// Never acknowledges probes.
    IgnoreProbes,
    /// Never acknowledges the first client's subscribe.
    IgnoreSubscribe,
}

/// A subscribed client.
struct Subscriber {
    stream: TcpStream,
    /// JSON array of the client's room names.
    rooms: Value,
    /// Number of events addressed to the client so far.
    event_count: u64,
    /// Packet held back until after the next one.
    delayed_packet: Option<String>,
}

pub(crate) struct FakeServer {
    fault: Fault,
    subscribers: Mutex<Vec<Subscriber>>,
    connection_count: AtomicU64,
    open_count: AtomicU64,
}

impl FakeServer {
    pub(crate) fn start(fault: Fault) -> SocketAddr {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let server = Arc::new(Self {
            fault,
            subscribers: Mutex::default(),
            connection_count: AtomicU64::new(0),
            open_count: AtomicU64::new(0),
        });
        thread::spawn(move || {
            for stream in listener.incoming().map_while(Result::ok) {
                let server = server.clone();
                server.open_count.fetch_add(1, Ordering::SeqCst);
                thread::spawn(move || {
                    server.serve_connection(stream);
                    // The server outlives its test, and must not keep the clients' descriptors.
                    let mut subscribers = server.subscribers.lock();
                    if server.open_count.fetch_sub(1, Ordering::SeqCst) == 1 {
                        subscribers.clear();
                    }
                });
            }
        });
        address
    }

    fn serve_connection(&self, stream: TcpStream) -> Option<()> {
        stream.set_nodelay(true).unwrap();
        let mut wire = BufferedStream::new(stream);
        let head = wire.read_request_head()?;
        if head.starts_with("POST ") {
            return self.serve_emits(head, wire);
        }
        let upgrade = "GET /live/?EIO=4&transport=websocket HTTP/1.1\r\n";
        assert!(head.starts_with(upgrade), "{head}");
        wire.write("HTTP/1.1 101 Switching Protocols\r\n\r\n")?;
        send_text_frame(&wire.stream, r#"0{"sid":"e"}"#);
        let connection_index = self.connection_count.fetch_add(1, Ordering::Relaxed);
        loop {
            let packet = wire.read_packet()?;
            if let Some(reply) = self.reply_to_packet(&wire.stream, connection_index, &packet) {
                send_text_frame(&wire.stream, &reply);
            }
        }
    }

    fn reply_to_packet(
        &self,
        stream: &TcpStream,
        connection_index: u64,
        packet: &str,
    ) -> Option<String> {
        if let Some(auth) = packet.strip_prefix("40") {
            let auth: Value = serde_json::from_str(auth).unwrap();
            assert!(auth["userId"].as_str().unwrap().starts_with('u'), "{auth}");
            return Some(match self.fault {
                Fault::RejectConnects(count) if connection_index < count => {
                    r#"44{"message":"no room"}"#.to_owned()
                }
                _ => r#"40{"sid":"s"}"#.to_owned(),
            });
        }
        let (id, event) = packet.strip_prefix("42")?.split_once('[')?;
        let event: Value = serde_json::from_str(&format!("[{event}")).unwrap();
        let is_subscribing = event[0] == "subscribe:bench";
        if is_subscribing {
            self.subscribers.lock().push(Subscriber {
                stream: stream.try_clone().unwrap(),
                rooms: event[1].clone(),
                event_count: 0,
                delayed_packet: None,
            });
        }
        match self.fault {
            Fault::RejectProbes if !is_subscribing => Some(format!(r#"43{id}[{{"ok":false}}]"#)),
            Fault::IgnoreProbes if !is_subscribing => None,
            Fault::IgnoreSubscribe if connection_index == 0 => None,
            _ => Some(format!(r#"43{id}[{{"ok":true}}]"#)),
        }
    }

    /// Serves emit requests, or the lines of a streaming request.
    fn serve_emits(&self, mut head: String, mut wire: BufferedStream) -> Option<()> {
        assert!(head.contains("\r\nX-Key: k\r\n"), "{head}");
        if head.starts_with("POST /stream ") {
            assert!(
                head.contains("\r\nTransfer-Encoding: chunked\r\n"),
                "{head}"
            );
            wire.write("HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n")?;
            loop {
                for item in wire.read_chunk()?.lines() {
                    let line = match self.deliver_emits(&[serde_json::from_str(item).unwrap()]) {
                        true => "{\"id\":\"x\"}\n",
                        false => "{\"error\":{}}\n",
                    };
                    wire.write(&format!("{:x}\r\n{line}\r\n", line.len()))?;
                }
            }
        }
        loop {
            let length = head.rsplit_once("Content-Length: ").unwrap().1;
            let body = wire.read_exact(length.trim().parse().unwrap())?;
            let items = match serde_json::from_str(&body).unwrap() {
                Value::Array(items) => items,
                one => vec![one],
            };
            let status = match self.deliver_emits(&items) {
                true => "202 Accepted",
                false => "500 Internal Server Error",
            };
            wire.write(&format!(
                "HTTP/1.1 {status}\r\nContent-Length: 2\r\n\r\n{{}}"
            ))?;
            head = wire.read_request_head()?;
        }
    }

    /// Delivers the emits, and returns whether to report success to the caller.
    fn deliver_emits(&self, items: &[Value]) -> bool {
        let mut subscribers = self.subscribers.lock();
        let mut is_accepted = true;
        for (position, item) in items.iter().enumerate() {
            let room = &item["symbol"];
            let is_newest = items[position + 1..]
                .iter()
                .all(|later| later["symbol"] != *room);
            if self.fault == Fault::DeliverOnlyNewest && !is_newest {
                continue;
            }
            let packet = format!("42[\"quote\",{item}]");
            for index in 0..subscribers.len() {
                if subscribers[index].rooms.as_array().unwrap().contains(room) {
                    is_accepted &= self.deliver_to_subscriber(&mut subscribers, index, &packet);
                }
            }
        }
        is_accepted
    }

    fn deliver_to_subscriber(
        &self,
        subscribers: &mut [Subscriber],
        index: usize,
        packet: &str,
    ) -> bool {
        let subscriber = &mut subscribers[index];
        let number = subscriber.event_count;
        subscriber.event_count += 1;
        let is_faulty = index == 0 && number == FAULT_EVENT_INDEX;
        match self.fault {
            Fault::CloseConnection if is_faulty => {
                subscriber.stream.shutdown(Shutdown::Both).unwrap()
            }
            Fault::SwapEvents if is_faulty => {
                subscriber.delayed_packet = Some(packet.to_owned());
                return true;
            }
            Fault::DuplicateEvent if is_faulty => send_text_frame(&subscriber.stream, packet),
            Fault::DropEvent if is_faulty => return true,
            Fault::StopDelivering if index == 0 && number >= FAULT_EVENT_INDEX => return true,
            Fault::SendEventToWrongClient if is_faulty => {
                send_text_frame(&subscribers[1].stream, packet);
                return true;
            }
            Fault::FailEmit if is_faulty => return false,
            _ => {}
        }
        send_text_frame(&subscriber.stream, packet);
        if let Some(packet) = subscriber.delayed_packet.take() {
            send_text_frame(&subscriber.stream, &packet);
        }
        true
    }
}
