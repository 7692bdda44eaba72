//! Handlers for single and batch emits.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::{StreamExt, stream::FuturesOrdered};
use serde::Serialize;
use serde_json::value::RawValue;
use tokio::time::Instant;

use super::{
    Api,
    emit_command::EmitCommand,
    error::ApiError,
    fields,
    idempotency::{Claim, ClaimGuard, ResponseWaiter},
    response::JsonResponse,
    trading_routes,
};
use crate::{
    event::inline_attachments,
    handler::BoxFuture,
    hub::{AckResponses, EmitReceipt, order::EmitOrder, publish::PendingEmit},
    relay::PendingClusterAcks,
};

/// Maximum number of emits in one batch.
const MAX_BATCH_EMITS: usize = 1000;

/// Result of an API handler.
pub(super) type ApiResult = Result<JsonResponse, ApiError>;

/// An accepted emit that is waiting for its commit or its acknowledgements.
enum InFlightEmit {
    Plain(PendingEmit),
    WithAck(PendingClusterAcks),
}

/// State of an emit after it has been started.
enum EmitStage {
    /// The result is already known.
    Done(ApiResult),
    /// The emit is in flight, and holds its idempotency key, if any.
    InFlight(InFlightEmit, Option<ClaimGuard>),
    /// The emit is waiting for an in-flight one with the same idempotency key.
    Duplicate(Box<EmitCommand>, ResponseWaiter),
}

/// Response body of an emit without acknowledgements.
#[derive(Serialize)]
struct AcceptedBody {
    id: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    offset: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    copies: Option<u8>,
    #[serde(skip_serializing_if = "Option::is_none")]
    kept: Option<bool>,
}

/// Response body of an emit with acknowledgements.
#[derive(Serialize)]
struct AcksBody<'a> {
    responses: Vec<Box<RawValue>>,
    missing: Vec<Arc<str>>,
    /// Nodes that did not report their clients' acknowledgements.
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    unreachable: &'a [Arc<str>],
}

/// Derives the idempotency key of an item in a batch or stream from the request's key.
pub(super) fn item_idempotency_key(key: Option<&str>, index: usize) -> Option<String> {
    key.map(|key| format!("{key}#{index}"))
}

/// Handles one emit. `key` is its idempotency key, unless the body has an `id`.
pub(super) async fn emit_one(api: &Arc<Api>, key: Option<String>, body: &[u8]) -> ApiResult {
    let stage = parse_and_start(api, &mut EmitOrder::default(), key, body).await;
    final_result(api.clone(), stage).await
}

/// Handles a list of emits in order. A failed emit does not stop the others.
pub(super) async fn emit_batch(api: &Arc<Api>, key: Option<&str>, body: &[u8]) -> ApiResult {
    let text = fields::body_as_str(body)?;
    let items: Vec<&RawValue> = match serde_json::from_str(text) {
        Ok(items) => items,
        Err(error) if error.is_data() => {
            return Err(ApiError::invalid_params("the body must be a list of emits"));
        }
        Err(error) => return Err(fields::invalid_json(&error)),
    };
    if items.len() > MAX_BATCH_EMITS {
        let len = items.len();
        let message = format!("the list has {len} emits; at most {MAX_BATCH_EMITS} are allowed");
        return Err(ApiError::invalid_params(message));
    }
    let mut pending = FuturesOrdered::new();
    let mut order = EmitOrder::default();
    for (index, item) in items.into_iter().enumerate() {
        pending.push_back(
            begin(
                api,
                &mut order,
                item_idempotency_key(key, index),
                item.get().as_bytes(),
            )
            .await,
        );
    }
    let mut results = Vec::with_capacity(pending.len());
    while let Some(outcome) = pending.next().await {
        results.push(result_json(outcome));
    }
    let mut body = br#"{"results":["#.to_vec();
    body.extend(results.join(&b","[..]));
    body.extend(b"]}");
    Ok(JsonResponse::new(hyper::StatusCode::ACCEPTED, body))
}

/// Serializes a result as one item of a batch or stream response.
pub(super) fn result_json(outcome: ApiResult) -> Bytes {
    match outcome {
        Ok(response) => response.body,
        Err(error) => error.to_json().to_string().into(),
    }
}

/// Starts an emit, ordered before later ones with the same `order`. The returned future yields the
/// result; dropping it does not cancel the emit.
pub(super) async fn begin(
    api: &Arc<Api>,
    order: &mut EmitOrder,
    key: Option<String>,
    body: &[u8],
) -> BoxFuture<ApiResult> {
    let stage = parse_and_start(api, order, key, body).await;
    Box::pin(final_result(api.clone(), stage))
}

async fn parse_and_start(
    api: &Api,
    order: &mut EmitOrder,
    key: Option<String>,
    body: &[u8],
) -> EmitStage {
    let by_path = |path: &str, body: &[u8]| trading_routes::parse_by_path(api, path, body);
    match EmitCommand::parse(body, by_path) {
        Ok(mut command) => {
            command.request.id = command.request.id.or(key);
            start(api, order, command).await
        }
        Err(error) => EmitStage::Done(Err(error)),
    }
}

/// Executes an emit that has already been parsed.
pub(super) async fn execute(api: &Arc<Api>, command: EmitCommand) -> ApiResult {
    let stage = start(api, &mut EmitOrder::default(), command).await;
    final_result(api.clone(), stage).await
}

async fn start(api: &Api, order: &mut EmitOrder, command: EmitCommand) -> EmitStage {
    let guard = match claim_idempotency_key(api, &command) {
        None => None,
        Some(Claim::New(guard)) => Some(guard),
        Some(Claim::Cached(response)) => return EmitStage::Done(Ok(response)),
        Some(Claim::InFlight(first)) => return EmitStage::Duplicate(Box::new(command), first),
    };
    match send(api, order, command).await {
        Ok(in_flight) => EmitStage::InFlight(in_flight, guard),
        Err(error) => EmitStage::Done(Err(error)),
    }
}

async fn final_result(api: Arc<Api>, stage: EmitStage) -> ApiResult {
    let outcome = match stage {
        EmitStage::Done(outcome) => outcome,
        EmitStage::InFlight(in_flight, guard) => finish(in_flight, guard).await,
        // Boxed because this future is large and rarely needed.
        EmitStage::Duplicate(command, first) => {
            Box::pin(resolve_duplicate(&api, *command, first)).await
        }
    };
    api.metrics.record_emit(&outcome);
    outcome
}

/// Waits for the in-flight emit with the same idempotency key. If that one fails, sends this one
/// instead.
async fn resolve_duplicate(
    api: &Api,
    command: EmitCommand,
    mut first: ResponseWaiter,
) -> ApiResult {
    // Use a new order, since the caller's later emits have not waited for this one.
    let mut order = EmitOrder::default();
    loop {
        if let Some(response) = first.wait().await {
            return Ok(response);
        }
        match claim_idempotency_key(api, &command) {
            Some(Claim::Cached(response)) => return Ok(response),
            Some(Claim::InFlight(other)) => first = other,
            Some(Claim::New(guard)) => {
                return finish(send(api, &mut order, command).await?, Some(guard)).await;
            }
            None => return finish(send(api, &mut order, command).await?, None).await,
        }
    }
}

fn claim_idempotency_key(api: &Api, command: &EmitCommand) -> Option<Claim> {
    let id = command.request.id.as_deref()?;
    Some(api.idempotency.claim(id, Instant::now()))
}

async fn send(
    api: &Api,
    order: &mut EmitOrder,
    command: EmitCommand,
) -> Result<InFlightEmit, ApiError> {
    let node = &*api.node;
    Ok(match command.ack_timeout {
        None => InFlightEmit::Plain(
            node.hub()
                .publish_ordered(node, order, command.request)
                .await?,
        ),
        Some(timeout) => {
            let acks = node
                .relay()
                .emit_with_ack(node, order, command.request, timeout);
            InFlightEmit::WithAck(acks.await?)
        }
    })
}

async fn finish(in_flight: InFlightEmit, guard: Option<ClaimGuard>) -> ApiResult {
    let response = match in_flight {
        InFlightEmit::Plain(pending) => accepted_response(pending.committed().await?),
        InFlightEmit::WithAck(acks) => {
            let (responses, unreachable) = acks.collect().await;
            acks_response(responses, &unreachable)
        }
    };
    if let Some(guard) = guard {
        guard.complete(response.clone(), Instant::now());
    }
    Ok(response)
}

fn accepted_response(accepted: EmitReceipt) -> JsonResponse {
    let EmitReceipt { id, history } = accepted;
    let offset = history.and_then(|commit| commit.offset);
    JsonResponse::accepted(&AcceptedBody {
        id,
        offset: offset.map(|offset| offset.encode()),
        copies: history.map(|commit| commit.copies),
        kept: history.map(|commit| commit.quorum_committed),
    })
}

fn acks_response(responses: AckResponses, unreachable: &[Arc<str>]) -> JsonResponse {
    let AckResponses { responses, missing } = responses;
    let responses = responses
        .iter()
        .map(|(_, args, attachments)| first_ack_arg(args, attachments))
        .collect();
    JsonResponse::ok(&AcksBody {
        responses,
        missing,
        unreachable,
    })
}

/// Returns the first argument of an acknowledgement, like `emitWithAck`, or `null` if there is
/// none.
fn first_ack_arg(args: &str, attachments: &[Bytes]) -> Box<RawValue> {
    let args: Vec<&RawValue> = serde_json::from_str(args).unwrap_or_default();
    let first = args.first().copied().unwrap_or(RawValue::NULL);
    let rendered = inline_attachments([first.to_owned()], attachments);
    rendered
        .into_iter()
        .next()
        .expect("one argument yields one value")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn returns_first_ack_argument() {
        let first_ack_arg =
            |args: &str, attachments: &[Bytes]| first_ack_arg(args, attachments).get().to_owned();
        assert_eq!(first_ack_arg("[]", &[]), "null");
        let first = r#"{"a" :1,"b":["\ud83d",1e999,0.10]}"#;
        assert_eq!(first_ack_arg(&format!("[{first},2]"), &[]), first);
        let args = r#"[[{"_placeholder":true,"num":1},{"a":{"_placeholder":true,"num":0}},"x"]]"#;
        let attachments = [Bytes::from_static(b"zero"), Bytes::from_static(b"one")];
        let expected = r#"[{"base64":"b25l"},{"a":{"base64":"emVybw=="}},"x"]"#;
        assert_eq!(first_ack_arg(args, &attachments), expected);
    }
}
