//! Handlers for single and batch emits.

use std::{pin::pin, sync::Arc};

use bytes::Bytes;
use futures_util::{
    StreamExt,
    stream::{self, FuturesOrdered},
};
use hyper::StatusCode;
use serde::Serialize;
use serde_json::value::RawValue;
use tidings_common::pacing::pace;
use tidings_dataplane::{
    event::inline_attachments,
    handler::BoxFuture,
    hub::tail,
    hub::{AckResponses, LocalNode, publish::PendingEmit},
    ingress::{
        relay::PendingClusterAcks,
        sender::{OrderedSender, Submitted},
    },
    memory_budget::ShedAction,
};
use tokio::time::Instant;

use super::{
    PrivateApi,
    emit_command::EmitCommand,
    emit_response::{EmitResponse, EmitResult, write_result_item},
    error::ApiError,
    fields,
    idempotency::{IdempotencyKeyGuard, KeyClaimOutcome, ResponseWaiter},
    response::JsonResponse,
    trading_routes,
};

/// Maximum number of emits in one batch.
const MAX_EMITS_PER_BATCH: usize = 1000;

/// Result of an API handler.
pub(super) type ApiResult = Result<JsonResponse, ApiError>;

/// An accepted emit that is waiting for its commit or its acknowledgements.
enum InFlightEmit {
    WithoutAck(Submitted<PendingEmit>),
    /// Boxed, because its future is large.
    WithAck(BoxFuture<ApiResult>),
}

/// State of an emit after it has been started.
enum EmitStage {
    /// The result is already known.
    Done(ApiResult),
    /// The emit is in flight, and holds the claim on its idempotency key, if it has one.
    InFlight(InFlightEmit, Option<IdempotencyKeyGuard>),
    /// The emit is waiting for an in-flight one with the same idempotency key.
    AwaitingEmitWithSameKey(Box<EmitCommand>, ResponseWaiter),
}

/// Response body of an emit with acknowledgements.
#[derive(Serialize)]
struct EmitAcksResponse {
    responses: Vec<Box<RawValue>>,
    #[serde(rename = "missing")]
    unacknowledged_sockets: Vec<Arc<str>>,
}

/// Derives the idempotency key of an item in a batch or stream from the request's key.
pub(super) fn derive_item_idempotency_key(key: Option<&str>, index: usize) -> Option<String> {
    key.map(|key| format!("{key}#{index}"))
}

/// Handles one emit. `key` is its idempotency key, unless the body has an `id`.
pub(super) async fn handle_single_emit(
    api: &Arc<PrivateApi>,
    key: Option<String>,
    body: &[u8],
) -> ApiResult {
    check_memory(api)?;
    let stage = parse_and_start_emit(api, &mut api.node.new_sender(), key, body).await;
    await_emit_result(api.clone(), stage).await.map(Into::into)
}

/// Handles a list of emits in order. An invalid emit does not stop the others.
pub(super) async fn handle_emit_batch(
    api: &Arc<PrivateApi>,
    key: Option<&str>,
    body: &[u8],
) -> ApiResult {
    check_memory(api)?;
    let items = split_batch(body).inspect_err(ApiError::report_malformed_emit)?;
    let mut pending = FuturesOrdered::new();
    let mut sender = OrderedSender::for_batch(api.node.local_node.clone());
    let mut results = Vec::new();
    for (index, item) in items.into_iter().enumerate() {
        let (key, body) = (
            derive_item_idempotency_key(key, index),
            item.get().as_bytes(),
        );
        let mut stage = parse_and_start_emit(api, &mut sender, key, body).await;
        // If an earlier attempt of this emit fails, it is sent from here, and later ones must not pass it.
        while let EmitStage::AwaitingEmitWithSameKey(command, first) = stage {
            let mut first = pin!(first.wait());
            // That attempt may be in this batch, or in one that waits for this one. Both are cancel-safe.
            let response = loop {
                tokio::select! {
                    response = &mut first => break response,
                    Some(result) = pending.next() => results.push(result),
                }
            };
            stage = match response {
                Some(result) => {
                    tail::report_duplicate(&command.request);
                    EmitStage::Done(result)
                }
                None => start_idempotent_emit(api, &mut sender, *command).await,
            };
        }
        pending.push_back(await_emit_result(api.clone(), stage));
        // Refusing the emits one by one would take the CPU from those that were admitted.
        if index == 0 && sender.is_batch_refused() {
            return Err(ApiError::cluster_overloaded());
        }
    }
    let mut body = br#"{"results":["#.to_vec();
    let mut results = stream::iter(results).chain(pending).enumerate();
    let mut closes_connection = false;
    while let Some((index, result)) = results.next().await {
        closes_connection |= match &result {
            Ok(EmitResponse::Receipt(_)) => false,
            Ok(EmitResponse::Encoded(response)) => response.closes_connection,
            Err(error) => error.closes_connection(),
        };
        if index > 0 {
            body.push(b',');
        }
        write_result_item(&result, &mut body);
    }
    body.extend(b"]}");
    Ok(JsonResponse::new(StatusCode::ACCEPTED, body).close_connection_if(closes_connection))
}

fn split_batch(body: &[u8]) -> Result<Vec<&RawValue>, ApiError> {
    let text = fields::body_as_str(body)?;
    let items: Vec<&RawValue> = match serde_json::from_str(text) {
        Ok(items) => items,
        Err(error) if error.is_data() => {
            return Err(ApiError::invalid_params("the body must be a list of emits"));
        }
        Err(error) => return Err(fields::invalid_json_error(&error)),
    };
    if items.len() > MAX_EMITS_PER_BATCH {
        let len = items.len();
        let message =
            format!("the list has {len} emits; at most {MAX_EMITS_PER_BATCH} are allowed");
        return Err(ApiError::invalid_params(message));
    }
    Ok(items)
}

/// Rejects a request with emits while memory is full. A stream is slowed down instead.
fn check_memory(api: &PrivateApi) -> Result<(), ApiError> {
    if !api
        .node
        .memory_budget
        .shed_if_required(ShedAction::RejectEmit)
    {
        return Ok(());
    }
    let rejection = Err(ApiError::unavailable(
        "this node has reached limits.memory; retry later, or at another node",
    ));
    api.metrics.record_emit(&rejection);
    rejection
}

/// Starts an emit, ordered before later ones with the same `sender`. The returned future yields the
/// result; dropping it does not cancel the emit.
pub(super) async fn begin_ordered_emit(
    api: &Arc<PrivateApi>,
    sender: &mut OrderedSender,
    key: Option<String>,
    body: &[u8],
) -> BoxFuture<EmitResult> {
    let stage = parse_and_start_emit(api, sender, key, body).await;
    Box::pin(await_emit_result(api.clone(), stage))
}

async fn parse_and_start_emit(
    api: &PrivateApi,
    sender: &mut OrderedSender,
    key: Option<String>,
    body: &[u8],
) -> EmitStage {
    // An emit that is invalid or repeated costs only this.
    pace(1, body.len()).await;
    let by_path =
        |path: &str, body: &[u8]| trading_routes::parse_emit_for_route_path(api, path, body);
    match EmitCommand::parse(body, by_path).inspect_err(ApiError::report_malformed_emit) {
        Ok(mut command) => {
            command.request.idempotency_key = command.request.idempotency_key.or(key);
            start_idempotent_emit(api, sender, command).await
        }
        Err(error) => EmitStage::Done(Err(error)),
    }
}

/// Executes an emit that has already been parsed.
pub(super) async fn execute_emit(api: &Arc<PrivateApi>, command: EmitCommand) -> ApiResult {
    check_memory(api)?;
    let stage = start_idempotent_emit(api, &mut api.node.new_sender(), command).await;
    await_emit_result(api.clone(), stage).await.map(Into::into)
}

async fn start_idempotent_emit(
    api: &PrivateApi,
    sender: &mut OrderedSender,
    command: EmitCommand,
) -> EmitStage {
    let guard = match claim_idempotency_key(api, &command) {
        None => None,
        Some(KeyClaimOutcome::Claimed(guard)) => Some(guard),
        Some(KeyClaimOutcome::Cached(result)) => return EmitStage::Done(result),
        Some(KeyClaimOutcome::InFlight(first)) => {
            return EmitStage::AwaitingEmitWithSameKey(Box::new(command), first);
        }
    };
    match publish_emit(api, sender, command).await {
        Ok(in_flight) => EmitStage::InFlight(in_flight, guard),
        Err(error) => EmitStage::Done(Err(error)),
    }
}

async fn await_emit_result(api: Arc<PrivateApi>, stage: EmitStage) -> EmitResult {
    let outcome = match stage {
        EmitStage::Done(outcome) => outcome.map(EmitResponse::Encoded),
        EmitStage::InFlight(in_flight, guard) => await_and_cache_response(in_flight, guard).await,
        // Boxed because this future is large and rarely needed.
        EmitStage::AwaitingEmitWithSameKey(command, first) => {
            Box::pin(await_original_emit_or_send(&api, *command, first)).await
        }
    };
    api.metrics.record_emit(&outcome);
    outcome
}

/// Waits for the in-flight emit with the same idempotency key. If that one fails, sends this one
/// instead.
async fn await_original_emit_or_send(
    api: &PrivateApi,
    command: EmitCommand,
    mut first: ResponseWaiter,
) -> EmitResult {
    // Use a new sender, since the caller's later emits have not waited for this one.
    let mut sender = api.node.new_sender();
    loop {
        if let Some(result) = first.wait().await {
            tail::report_duplicate(&command.request);
            return result.map(EmitResponse::Encoded);
        }
        match claim_idempotency_key(api, &command) {
            Some(KeyClaimOutcome::Cached(result)) => return result.map(EmitResponse::Encoded),
            Some(KeyClaimOutcome::InFlight(other)) => first = other,
            Some(KeyClaimOutcome::Claimed(guard)) => {
                return await_and_cache_response(
                    publish_emit(api, &mut sender, command).await?,
                    Some(guard),
                )
                .await;
            }
            None => {
                return await_and_cache_response(
                    publish_emit(api, &mut sender, command).await?,
                    None,
                )
                .await;
            }
        }
    }
}

fn claim_idempotency_key(api: &PrivateApi, command: &EmitCommand) -> Option<KeyClaimOutcome> {
    let id = command.request.idempotency_key.as_deref()?;
    let cache = &api.idempotency_cache;
    let outcome = cache.claim_key(id, cache.fingerprint(&command.request), Instant::now());
    if matches!(outcome, KeyClaimOutcome::Cached(_)) {
        tail::report_duplicate(&command.request);
    }
    Some(outcome)
}

async fn publish_emit(
    api: &PrivateApi,
    sender: &mut OrderedSender,
    command: EmitCommand,
) -> Result<InFlightEmit, ApiError> {
    Ok(match command.ack_timeout {
        None => InFlightEmit::WithoutAck(sender.emit(command.request).await?),
        Some(timeout) => {
            let acks = sender.emit_with_ack(command.request, timeout).await?;
            InFlightEmit::WithAck(Box::pin(collect_acks(api.node.local_node.clone(), acks)))
        }
    })
}

async fn await_and_cache_response(
    in_flight: InFlightEmit,
    guard: Option<IdempotencyKeyGuard>,
) -> EmitResult {
    let response = match in_flight {
        InFlightEmit::WithoutAck(pending) => {
            EmitResponse::Receipt(pending.wait_for_commit().await?)
        }
        InFlightEmit::WithAck(acks) => EmitResponse::Encoded(acks.await?),
    };
    let Some(guard) = guard else {
        return Ok(response);
    };
    let response = JsonResponse::from(response);
    guard.complete(response.clone(), Instant::now());
    Ok(EmitResponse::Encoded(response))
}

async fn collect_acks(local: Arc<LocalNode>, acks: Submitted<PendingClusterAcks>) -> ApiResult {
    let (responses, unreachable) = acks.wait_for_start().await?.collect(&local).await;
    Ok(build_acks_response(responses, &unreachable))
}

fn build_acks_response(responses: AckResponses, unreachable_nodes: &[Arc<str>]) -> JsonResponse {
    let AckResponses {
        responses,
        unacked_socket_ids,
    } = responses;
    let responses = responses
        .iter()
        .map(|(_, args, attachments)| first_ack_arg(args, attachments))
        .collect();
    let body = EmitAcksResponse {
        responses,
        unacknowledged_sockets: unacked_socket_ids,
    };
    JsonResponse::cluster_result(StatusCode::OK, body, unreachable_nodes)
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
