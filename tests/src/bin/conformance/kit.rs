//! The `kit` profile: three kinds of namespaces and a control API, for black-box client drivers.
//!
//! Every non-volatile event is recoverable: the namespace and each socket id are rooms.

use std::{
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use bytes::Bytes;
use http_body_util::Full;
use hyper::{Response, StatusCode, header::CONTENT_TYPE};
use parking_lot::Mutex;
use serde_json::{Map, Value, json, value::RawValue};
use tidings::{
    event::{EmitRequest, Event, RoomClass},
    handler::{
        AdmittedClient, ApplicationHandler, BoxFuture, ClientEvent, ConnectError, ConnectRequest,
        Effect, NamespaceRules, SocketContext, SocketView,
    },
    http::public::{AppRoutes, PublicRequest},
    hub::query::{SocketAction, SocketInfo, SocketSelector},
    node::Node,
    shard::connections::state_machine::Reason,
};

const CONTROL_PATH_PREFIX: &str = "/__kit/";

/// Maximum number of disconnects, and of server events, that are recorded.
const MAX_RECORDED_ENTRIES: usize = 10_000;

/// Default timeout of the `ask` operation.
const DEFAULT_ACK_TIMEOUT: Duration = Duration::from_secs(5);

/// The test handler and its control API.
#[derive(Default)]
pub(crate) struct ControlApiHandler {
    recorded_events: Arc<RecordedEvents>,
}

/// Events recorded on this node, for drivers to query later.
#[derive(Default)]
struct RecordedEvents {
    /// Sockets that have disconnected.
    disconnects: Mutex<Vec<Value>>,
    /// Server-side events from other nodes that need no acknowledgement.
    server_events: Mutex<Vec<Value>>,
}

impl ApplicationHandler for ControlApiHandler {
    fn namespace_rules(&self, name: &str) -> Option<NamespaceRules> {
        let is_identifier = |rest: &str| {
            !rest.is_empty() && rest.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'_')
        };
        let known =
            matches!(name, "/" | "/kit") || name.strip_prefix("/dyn-").is_some_and(is_identifier);
        known.then_some(NamespaceRules {
            has_recoverable_rooms: true,
            is_configured_by_name: true,
        })
    }

    fn room_class(&self, _namespace: &str, _room: &str) -> RoomClass {
        RoomClass::Recoverable
    }

    fn authorize_connect(
        &self,
        request: ConnectRequest,
    ) -> BoxFuture<Result<AdmittedClient, ConnectError>> {
        Box::pin(async move {
            let auth: Option<Value> = request
                .auth_payload
                .and_then(|auth| serde_json::from_str(auth.get()).ok());
            let token = auth.as_ref().and_then(|auth| auth.get("token"));
            if &*request.namespace == "/kit" && token != Some(&json!("secret")) {
                let data = to_raw_json(&json!({ "code": 401, "content": "bad token" }));
                return Err(ConnectError::Permanent {
                    message: "not authorized".to_owned(),
                    data: Some(data),
                });
            }
            Ok(AdmittedClient::default())
        })
    }

    fn on_client_event(&self, context: &mut SocketContext<'_>, event: ClientEvent<'_>) {
        let args: Vec<Box<RawValue>> = event
            .event
            .args
            .iter()
            .map(|arg| (*arg).to_owned())
            .collect();
        let attachments = event.attachments.to_vec();
        match (&*event.event.name, event.ack_id) {
            ("echo", Some(id)) => context.push_effect(Effect::Ack {
                id,
                args,
                attachments,
            }),
            ("echo-back", _) => {
                let request = EmitRequest {
                    namespace: context.socket.namespace.to_string(),
                    rooms: vec![context.socket.id.to_string()],
                    excluded_rooms: Vec::new(),
                    event: Event {
                        name: "echo-back".to_owned(),
                        args,
                        attachments,
                    },
                    volatile: false,
                    idempotency_key: None,
                    local_only: false,
                };
                context.push_effect(Effect::Broadcast(Box::new(request.into()), None));
            }
            _ => {}
        }
    }

    fn on_event_from_peer(&self, event: &str, args: &[Box<RawValue>]) -> Option<Box<RawValue>> {
        let args: Vec<Value> = args
            .iter()
            .filter_map(|arg| serde_json::from_str(arg.get()).ok())
            .collect();
        if event == "hello-cluster" {
            return Some(to_raw_json(
                &json!({ "server": std::process::id(), "got": args }),
            ));
        }
        let mut events = self.recorded_events.server_events.lock();
        if events.len() < MAX_RECORDED_ENTRIES {
            events.push(json!({ "event": event, "args": args }));
        }
        None
    }

    fn on_disconnected(&self, socket: &SocketView<'_>, reason: Reason) {
        let at = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .unwrap_or_default();
        let mut disconnects = self.recorded_events.disconnects.lock();
        if disconnects.len() < MAX_RECORDED_ENTRIES {
            disconnects.push(json!({
                "nsp": &**socket.namespace,
                "id": &**socket.id,
                "reason": reason.name(),
                "at": at.as_millis() as u64,
            }));
        }
    }

    fn keeps_handshake(&self) -> bool {
        true
    }
}

impl AppRoutes for ControlApiHandler {
    fn has_path(&self, path: &str) -> bool {
        path.starts_with(CONTROL_PATH_PREFIX)
    }

    fn handle_request(
        &self,
        node: Arc<Node>,
        request: PublicRequest,
    ) -> BoxFuture<Response<Full<Bytes>>> {
        let recordings = self.recorded_events.clone();
        Box::pin(async move {
            let operation = request.path.trim_start_matches(CONTROL_PATH_PREFIX);
            let body = match request.body.is_empty() {
                true => Ok(json!({})),
                false => serde_json::from_slice(&request.body).map_err(|error| error.to_string()),
            };
            let outcome = match body {
                Ok(Value::Object(body)) => {
                    run_control_operation(&node, &recordings, operation, &body).await
                }
                Ok(_) => Err("the body must be an object".to_owned()),
                Err(error) => Err(error),
            };
            let (status, reply) = match outcome {
                Ok(reply) => (StatusCode::OK, reply),
                Err(message) => {
                    let error = json!({ "code": "invalid_request", "message": message });
                    (StatusCode::BAD_REQUEST, json!({ "error": error }))
                }
            };
            Response::builder()
                .status(status)
                .header(CONTENT_TYPE, "application/json")
                .body(Full::from(reply.to_string()))
                .expect("status and header are valid")
        })
    }
}

async fn run_control_operation(
    node: &Node,
    recordings: &RecordedEvents,
    operation: &str,
    body: &Map<String, Value>,
) -> Result<Value, String> {
    let namespace = match body.get("nsp") {
        None => "/".to_owned(),
        Some(nsp) => nsp.as_str().ok_or("nsp must be a string")?.to_owned(),
    };
    let target = parse_socket_selector(&namespace, body)?;
    let (hub, relay) = (node.hub(), node.relay());
    let act = async |act| {
        node.new_sender()
            .apply_action(target.clone(), act)
            .await
            .map_err(|error| error.to_string())?
            .await;
        Ok(json!({ "ok": true }))
    };
    match operation {
        "emit" => {
            hub.emit(node, parse_emit_request(&namespace, body)?)
                .await
                .map_err(|error| error.to_string())?;
            Ok(json!({ "ok": true }))
        }
        "ask" => emit_with_ack(node, &namespace, body).await,
        "join" => act(SocketAction::Join(parse_string_list(body, "join")?)).await,
        "leave" => act(SocketAction::Leave(parse_string_list(body, "leave")?)).await,
        "kick" => match body.get("mode").and_then(Value::as_str) {
            Some("namespace") => act(SocketAction::Disconnect { close: false }).await,
            Some("close") => act(SocketAction::Disconnect { close: true }).await,
            Some("engine") => act(SocketAction::CloseTransport).await,
            _ => Err("mode must be namespace, close or engine".to_owned()),
        },
        "sockets" => {
            let found = relay.queries.list_sockets(node, target).await;
            Ok(found.merged_value.iter().map(socket_details_json).collect())
        }
        "local" => Ok(hub
            .list_sockets(target)
            .await
            .iter()
            .map(local_socket_json)
            .collect()),
        "rooms" => {
            let rooms = relay
                .queries
                .room_member_counts(node, &namespace)
                .await
                .merged_value;
            let sockets = relay.queries.list_sockets(node, target).await.merged_value;
            let ids = sockets.iter().map(|socket| socket.id.to_string());
            Ok(rooms
                .keys()
                .map(|room| room.to_string())
                .chain(ids)
                .collect())
        }
        "count" => {
            let peers = relay
                .cluster()
                .map_or(0, |cluster| cluster.live_peer_names().len());
            Ok(json!(1 + peers))
        }
        "gone" => Ok(Value::Array(recordings.disconnects.lock().clone())),
        "server-side-emit" => emit_server_side_event(node, body).await,
        "server-side-got" => Ok(Value::Array(recordings.server_events.lock().clone())),
        other => Err(format!("unknown operation {other}")),
    }
}

/// Sends a server-side event to the other nodes. With `ack`, returns their responses.
async fn emit_server_side_event(node: &Node, body: &Map<String, Value>) -> Result<Value, String> {
    let event = body.get("event").and_then(Value::as_str);
    let event = event.ok_or("event must be a string")?;
    let args = body.get("args").and_then(Value::as_array);
    let args = args.into_iter().flatten().map(to_raw_json).collect();
    let found = node
        .relay()
        .queries
        .send_event_to_peer_handlers(event, args)
        .await;
    if body.get("ack") != Some(&json!(true)) {
        return Ok(json!({ "ok": true }));
    }
    let err = (!found.unresponsive_peers.is_empty()).then_some("operation has timed out");
    Ok(json!({ "err": err, "responses": found.merged_value }))
}

async fn emit_with_ack(
    node: &Node,
    namespace: &str,
    body: &Map<String, Value>,
) -> Result<Value, String> {
    let timeout = body
        .get("timeout")
        .and_then(Value::as_u64)
        .map(Duration::from_millis);
    let request = parse_emit_request(namespace, body)?;
    let timeout = timeout.unwrap_or(DEFAULT_ACK_TIMEOUT);
    let pending = async {
        node.new_sender()
            .emit_with_ack(request, timeout)
            .await?
            .wait_for_start()
            .await
    };
    let pending = pending.await.map_err(|error| error.to_string())?;
    let (collected, unreachable) = pending.collect(node).await;
    let err = (!collected.unacked_socket_ids.is_empty() || !unreachable.is_empty())
        .then_some("operation has timed out");
    let responses: Vec<Value> = collected
        .responses
        .iter()
        .filter_map(|(_, data, attachments)| {
            let args: Vec<Value> = serde_json::from_str(data).ok()?;
            Some(inline_attachments(
                args.into_iter().next().unwrap_or_default(),
                attachments,
            ))
        })
        .collect();
    Ok(json!({ "err": err, "responses": responses }))
}

fn parse_socket_selector(
    namespace: &str,
    body: &Map<String, Value>,
) -> Result<SocketSelector, String> {
    let rooms = parse_string_list(body, "rooms")?;
    Ok(SocketSelector {
        namespace: Some(namespace.to_owned()),
        everybody: rooms.is_empty(),
        rooms,
        except: parse_string_list(body, "except")?,
        users: Vec::new(),
    })
}

fn parse_emit_request(namespace: &str, body: &Map<String, Value>) -> Result<EmitRequest, String> {
    let flag = |name: &str| {
        body.get("flags")
            .and_then(|flags| flags.get(name))
            .and_then(Value::as_bool)
            == Some(true)
    };
    let name = body
        .get("event")
        .and_then(Value::as_str)
        .ok_or("event must be a string")?;
    let args = match body.get("args") {
        None => &[][..],
        Some(args) => args.as_array().ok_or("args must be a list")?,
    };
    let mut attachments = Vec::new();
    let args = args
        .iter()
        .map(|arg| to_raw_json(&extract_attachments(arg, &mut attachments)))
        .collect();
    Ok(EmitRequest {
        namespace: namespace.to_owned(),
        rooms: parse_string_list(body, "rooms")?,
        excluded_rooms: parse_string_list(body, "except")?,
        event: Event {
            name: name.to_owned(),
            args,
            attachments,
        },
        volatile: flag("volatile"),
        idempotency_key: None,
        local_only: flag("local"),
    })
}

fn parse_string_list(body: &Map<String, Value>, name: &str) -> Result<Vec<String>, String> {
    let type_error = || format!("{name} must be a string or a list of strings");
    match body.get(name) {
        None | Some(Value::Null) => Ok(Vec::new()),
        Some(Value::String(text)) => Ok(vec![text.clone()]),
        Some(Value::Array(string_list)) => string_list
            .iter()
            .map(|text| text.as_str().map(str::to_owned).ok_or_else(type_error))
            .collect(),
        Some(_) => Err(type_error()),
    }
}

fn local_socket_json(socket: &SocketInfo) -> Value {
    json!({
        "id": &*socket.id,
        "recovered": socket.recovered,
        "rooms": socket_room_names(socket),
        "transport": socket.transport(),
        "engine": &*socket.connection,
    })
}

fn socket_details_json(socket: &SocketInfo) -> Value {
    let url = socket.handshake.url.clone().unwrap_or_default();
    let query: Map<String, Value> = url
        .split_once('?')
        .map_or("", |(_, query)| query)
        .split('&')
        .filter_map(|pair| pair.split_once('='))
        .map(|(name, value)| (name.to_owned(), json!(value)))
        .collect();
    let headers: Map<String, Value> = socket
        .handshake
        .headers
        .iter()
        .flatten()
        .map(|(name, value)| (name.clone(), json!(value)))
        .collect();
    let auth: Value = socket
        .auth
        .as_ref()
        .and_then(|auth| serde_json::from_str(auth.get()).ok())
        .unwrap_or_else(|| json!({}));
    json!({
        "id": &*socket.id,
        "rooms": socket_room_names(socket),
        "data": {},
        "handshake": { "auth": auth, "query": query, "headers": headers, "url": url },
    })
}

/// Returns a socket's rooms, including the room named after its id.
fn socket_room_names(socket: &SocketInfo) -> Vec<&str> {
    std::iter::once(&*socket.id)
        .chain(socket.rooms.iter().map(|room| &**room))
        .collect()
}

/// Moves `{"$b64": …}` values into `attachments`, and replaces them with placeholders.
fn extract_attachments(value: &Value, attachments: &mut Vec<Bytes>) -> Value {
    match value {
        Value::Object(object) => {
            if let Some(Value::String(text)) = object.get("$b64")
                && let Ok(bytes) = BASE64_STANDARD.decode(text)
            {
                attachments.push(bytes.into());
                return json!({ "_placeholder": true, "num": attachments.len() - 1 });
            }
            let item = |(name, value): (&String, &Value)| {
                (name.clone(), extract_attachments(value, attachments))
            };
            Value::Object(object.iter().map(item).collect())
        }
        Value::Array(items) => items
            .iter()
            .map(|item| extract_attachments(item, attachments))
            .collect(),
        other => other.clone(),
    }
}

/// Replaces attachment placeholders with `{"$b64": …}` values.
fn inline_attachments(value: Value, attachments: &[Bytes]) -> Value {
    match value {
        Value::Object(object) if object.get("_placeholder") == Some(&Value::Bool(true)) => {
            let num = object
                .get("num")
                .and_then(Value::as_u64)
                .unwrap_or_default() as usize;
            let bytes = attachments.get(num).cloned().unwrap_or_default();
            json!({ "$b64": BASE64_STANDARD.encode(bytes) })
        }
        Value::Object(object) => Value::Object(
            object
                .into_iter()
                .map(|(name, item)| (name, inline_attachments(item, attachments)))
                .collect(),
        ),
        Value::Array(items) => items
            .into_iter()
            .map(|item| inline_attachments(item, attachments))
            .collect(),
        other => other,
    }
}

fn to_raw_json(value: &Value) -> Box<RawValue> {
    serde_json::value::to_raw_value(value).expect("a JSON value serializes")
}
