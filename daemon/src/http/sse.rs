//! The endpoint for Server-Sent Events: connects and subscribes as a Socket.IO client would, and
//! then hands the TCP stream to the connection.
//!
//! **Invariant:** the response starts only when every subscription is acknowledged, and so is in
//! the recovery record. Each id therefore restores the whole stream, and a failure has a status.

mod credentials;
mod query;
mod response;

use std::{collections::BTreeMap, time::Duration};

use bytes::Bytes;
use http_body_util::Full;
use hyper::{
    HeaderMap, Method, Request, Response, StatusCode, Version,
    body::{Body as _, Incoming},
    header::{COOKIE, HeaderValue, TRANSFER_ENCODING},
};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::{Value, json, value::RawValue};
use tidings_common::clock::now_ms;
use tidings_common::rejection_log::{Cause, log_rejection};
use tidings_dataplane::{
    shard::{connections::HandshakeLimitStatus, sse::SseClient},
    transport::{
        sse::{EventId, MAX_ID_BYTES, SseEncoder, SseFormat, SseResponse},
        websocket::DetachedWebSocket,
    },
};
use tidings_protocol::{client_library::ClientLibrary, reason::Reason};

use self::{
    query::StreamQuery,
    response::{Refusal, event_stream_response, permanent_error_response, random_retry_delay},
};
use super::{
    engine,
    first_request::encode_response_head,
    public::{ClientInfo, method_not_allowed_response},
    public_state::PublicConnectionContext,
};
use crate::{json::to_json_text, node::NodePhase};

/// Time allowed for connecting and subscribing. Proxies answer with 504 after a minute.
const OPEN_TIMEOUT: Duration = Duration::from_secs(50);

/// A stream that only lacks its TCP connection.
pub(super) struct AcceptedStream {
    client: SseClient,
    details: ConnectDetails,
    needs_reload: bool,
    encoder: SseEncoder,
    is_chunked: bool,
}

/// A valid request for a stream.
struct StreamRequest {
    query: StreamQuery,
    /// The id at which the stream is to start.
    id: EventId,
    /// Whether the client has presented an id, even if it was another stream's.
    has_id: bool,
    /// Whether the id is from a logout, which ends the stream unless the client has a new login.
    follows_logout: bool,
}

/// The argument of a stream's first event.
#[derive(Default, Serialize)]
struct ConnectDetails {
    recovered: bool,
    sid: String,
    /// The acknowledgement of each channel, unless a recovery has left it nothing to join.
    subscriptions: BTreeMap<String, Box<RawValue>>,
}

#[derive(Deserialize)]
struct ConnectReply {
    sid: String,
    pid: Option<String>,
}

#[derive(Deserialize)]
struct SubscribeReply {
    ok: bool,
    error: Option<Value>,
    #[serde(default)]
    joined: Vec<String>,
}

/// Handles a request from an allowed origin. With a stream, the response is only its head.
pub(super) async fn handle_request(
    ctx: &PublicConnectionContext,
    client: &ClientInfo,
    mut request: Request<Incoming>,
) -> (Response<Full<Bytes>>, Option<Box<AcceptedStream>>) {
    // The response says more, but may quote the request.
    let log_invalid = |what: &str| {
        log_rejection(Cause::InvalidRequest, || {
            format!("{what} from {}", client.ip)
        });
    };
    if !matches!(*request.method(), Method::GET | Method::HEAD) {
        log_invalid("an event stream without GET");
        let message = "an event stream is read-only";
        return (method_not_allowed_response("GET, HEAD", message), None);
    }
    let wanted = match StreamRequest::parse(ctx, &request) {
        Ok(wanted) => wanted,
        Err(message) => {
            log_invalid("an event stream with an invalid query or id");
            return (permanent_error_response("bad_request", &message), None);
        }
    };
    let mut head = event_stream_response(Vec::new());
    if wanted.id.is_final() {
        *head.status_mut() = StatusCode::NO_CONTENT;
    }
    if wanted.id.is_final() || request.method() == Method::HEAD {
        return (head, None);
    }
    if credentials::is_from_unchecked_origin(request.headers()) {
        request.headers_mut().remove(COOKIE);
    }
    let opened = tokio::time::timeout(OPEN_TIMEOUT, wanted.open(ctx, client, &request)).await;
    match opened.unwrap_or_else(|_| Err(Reason::Unavailable.into())) {
        Ok(stream) => (head, Some(Box::new(stream))),
        Err(refusal) if wanted.follows_logout && refusal.is_unauthorized() => {
            *head.status_mut() = StatusCode::NO_CONTENT;
            (head, None)
        }
        Err(refusal) => (
            refusal.into_response(wanted.query.format, wanted.id, wanted.has_id),
            None,
        ),
    }
}

impl StreamRequest {
    fn parse(ctx: &PublicConnectionContext, request: &Request<Incoming>) -> Result<Self, String> {
        if !request.body().is_end_stream() {
            return Err("the request must have no body".into());
        }
        let query = StreamQuery::parse(request.uri().query().unwrap_or_default())?;
        let (handler, namespace) = (&ctx.listener_state.node.client_handler, &query.namespace);
        if handler.is_namespace_linked(namespace) {
            return Err(format!(
                "the namespace {namespace:?} is linked, and has no event streams"
            ));
        }
        if handler.namespace_rules(namespace).is_none() {
            return Err(format!("there is no namespace {namespace:?}"));
        }
        let (presented, initial) = (presented_id(request.headers(), &query)?, query.initial_id());
        let has_id = presented.is_some();
        let own_id = presented.filter(|it| it.has_scope_of(&initial));
        let follows_logout = own_id.as_ref().is_some_and(EventId::is_logged_out);
        Ok(Self {
            id: own_id.filter(|_| !follows_logout).unwrap_or(initial),
            has_id,
            follows_logout,
            query,
        })
    }

    /// Opens a connection, and recovers the socket of `id` if that is possible.
    async fn connect(
        &self,
        ctx: &PublicConnectionContext,
        info: &ClientInfo,
        request: &Request<Incoming>,
        id: &EventId,
    ) -> Result<(SseClient, ConnectReply), Refusal> {
        if ctx.listener_state.node.phase() == NodePhase::Starting {
            return Err(Reason::Unavailable.into());
        }
        let limit_status = engine::check_connection_limits(ctx, info, ClientLibrary::other())?;
        let handshake = engine::build_sse_handshake(ctx, info, request);
        let namespace = self.query.namespace.clone();
        let mut client = SseClient::open(ctx.shard.clone(), namespace, handshake, limit_status);
        let auth = credentials::auth_payload(request.headers(), &self.query, id);
        let reply = client.connect(&auth).await.map_err(Refusal::from);
        let is_stale_retry = reply.as_ref().is_err_and(|it| {
            self.has_id && it.is_login_expired() || self.follows_logout && it.is_unauthorized()
        });
        if is_stale_retry && limit_status == HandshakeLimitStatus::Counted {
            refund_stale_retry(ctx, info);
        }
        Ok((client, parse_reply(&reply?)?))
    }

    async fn open(
        &self,
        ctx: &PublicConnectionContext,
        info: &ClientInfo,
        request: &Request<Incoming>,
    ) -> Result<AcceptedStream, Refusal> {
        let mut id = self.id.clone();
        let (mut client, mut reply) = self.connect(ctx, info, request, &id).await?;
        let has_missed_gains = reply.recovers(&id) && client.gain_count() != id.gain_count();
        if has_missed_gains && self.query.format == SseFormat::Json {
            // Only new subscriptions can repeat the lost snapshots and earlier events.
            client.mark_socket_as_new();
            drop(client);
            id.restart(None);
            (client, reply) = self.connect(ctx, info, request, &id).await?;
        }
        let recovered = reply.recovers(&id);
        let ConnectReply { sid, pid } = reply;
        let mut details = ConnectDetails {
            recovered,
            sid,
            ..Default::default()
        };
        if !recovered {
            id.restart(pid.as_deref());
            client.mark_socket_as_new();
        }
        let outcome = self.subscribe(&mut client, &mut details).await;
        match outcome.and_then(|()| Ok(client.check_socket()?)) {
            Ok(()) => {}
            // The stream delivers the backend's last events, and then ends.
            Err(Refusal::Disconnected) if client.is_open() => {}
            Err(refusal) => {
                if matches!(&refusal, Refusal::Transient { reason, .. } if reason == "unavailable")
                {
                    // This takes the attempt off the address's limit.
                    client.close(Reason::Unavailable);
                }
                return Err(refusal);
            }
        }
        id.set_gain_count(client.gain_count());
        Ok(AcceptedStream {
            needs_reload: !recovered
                || has_missed_gains
                || !details.subscriptions.is_empty()
                || client.listens_to_unrecoverable_room(),
            client,
            details,
            encoder: SseEncoder::new(
                self.query.format,
                id,
                &self.query.until,
                random_retry_delay(),
            ),
            is_chunked: request.version() != Version::HTTP_10,
        })
    }

    /// Subscribes to one channel at a time, so that a retry adds at most one refused event.
    /// A recovered socket only gains rooms, and goes on with those that it has if it is refused.
    async fn subscribe(
        &self,
        client: &mut SseClient,
        details: &mut ConnectDetails,
    ) -> Result<(), Refusal> {
        for (channel, [params, history]) in &self.query.subscriptions {
            let event = json!([format!("subscribe:{channel}"), params, history]).to_string();
            let [ack]: [Box<RawValue>; 1] = parse_reply(&client.call(&event).await?)?;
            let SubscribeReply { ok, error, joined } = parse_reply(ack.get())?;
            if !ok && !details.recovered {
                return Err(Refusal::from_subscription_error(
                    channel,
                    &error.unwrap_or_default(),
                    self.has_id,
                ));
            } else if ok && details.recovered && joined.is_empty() {
                continue;
            }
            details.subscriptions.insert(channel.clone(), ack);
        }
        Ok(())
    }
}

impl ConnectReply {
    fn recovers(&self, id: &EventId) -> bool {
        self.pid.is_some() && self.pid.as_deref() == id.pid()
    }
}

impl AcceptedStream {
    /// Starts the response on the connection that hyper has given up.
    pub(super) fn start<B>(self, mut head: Response<B>, stream: DetachedWebSocket) {
        if self.is_chunked {
            head.headers_mut()
                .insert(TRANSFER_ENCODING, HeaderValue::from_static("chunked"));
        }
        let response = SseResponse {
            head: encode_response_head(&head),
            is_chunked: self.is_chunked,
            connect_details: to_json_text(&self.details),
            needs_reload: self.needs_reload,
            encoder: self.encoder,
        };
        self.client.start(stream, response);
    }
}

/// Takes a retry with an ended login off its address's limit, once per lost connection.
/// `EventSource` repeats its URL by itself, which must not lock out the address's other users.
fn refund_stale_retry(ctx: &PublicConnectionContext, client: &ClientInfo) {
    let node = &ctx.listener_state.node;
    let exemptions = node.recovery_service.reconnect_limit_exemptions();
    if exemptions.try_use_exemption(client.ip) {
        node.limits.refund_handshake(client.ip, now_ms());
    }
}

/// Returns the client's id. The header wins, because `EventSource` keeps its first URL.
fn presented_id(headers: &HeaderMap, query: &StreamQuery) -> Result<Option<EventId>, String> {
    let header = headers.get("last-event-id").filter(|it| !it.is_empty());
    let header = header.map(|it| it.to_str().unwrap_or_default());
    let malformed = || {
        let names = "Last-Event-ID, lastEventId and resume";
        format!("{names} must be an event's id, of at most {MAX_ID_BYTES} bytes")
    };
    let text = header.or(query.resume.as_deref());
    text.map(|it| EventId::parse(it).ok_or_else(malformed))
        .transpose()
}

fn parse_reply<T: DeserializeOwned>(json: &str) -> Result<T, Refusal> {
    serde_json::from_str(json).map_err(|_| Reason::Unavailable.into())
}
