//! Calls to the application's hooks: custom events and snapshots.

use serde_json::{json, value::RawValue};
use tidings_config::HookEvent;
use tidings_dataplane::{
    event::inline_attachments,
    handler::{BoxFuture, ClientEvent, Effect, SocketContext},
};
use tidings_protocol::socket::RESERVED_EVENT_NAMES;

use super::{
    ChannelHandler,
    params::EventError,
    reply::{error_event, error_reply, to_raw_json},
    snapshot::SnapshotReplyField,
    subscribe::SubscribeRequest,
};
use crate::hooks::{HookError, HookRejection, HookRequest, HookResponse, HookResult, QueueFull};

impl ChannelHandler {
    /// Forwards a client's event to the matching hook. Returns `false` if there is none.
    pub(super) fn forward_to_hook(
        &self,
        context: &mut SocketContext<'_>,
        event: &ClientEvent<'_>,
    ) -> Result<bool, EventError> {
        let (name, ack) = (&*event.event.name, event.ack_id);
        let hook_event = HookEvent::parse(name);
        if RESERVED_EVENT_NAMES.contains(&name) || !hook_event.may_come_from_client() {
            return Ok(false);
        }
        let Some(hook) = self
            .hooks
            .find_hook_for_event(context.socket.namespace, hook_event)
        else {
            return Ok(false);
        };
        let args = event.event.args.iter().map(|arg| (*arg).to_owned());
        let request = HookRequest {
            event_name: name.to_owned(),
            args: inline_attachments(args, event.attachments),
            rooms: Vec::new(),
            expects_ack: ack.is_some(),
        };
        let event_name = request.event_name.clone();
        let reply = move |response: HookResult| {
            let response = check_hook_response(response).map(|it| it.ack_args);
            match (response, ack) {
                (Ok(args), Some(id)) => vec![send_ack_effect(id, args)],
                (Ok(_), None) => Vec::new(),
                (Err(failure), ack) => report_error_effects(&event_name, &failure, ack),
            }
        };
        hook.enqueue_event(context, request, reply)
            .map_err(hook_queue_full_error)?;
        Ok(true)
    }

    /// Returns the read of a snapshot from the channel's hook, if it has one. The hook is asked only
    /// when the future is polled.
    pub(super) fn request_hook_snapshot(
        &self,
        context: &mut SocketContext<'_>,
        request: &SubscribeRequest,
    ) -> Option<BoxFuture<Result<SnapshotReplyField, EventError>>> {
        let event = HookEvent::Snapshot(&request.channel_name);
        let hook = self
            .hooks
            .find_hook_for_event(context.socket.namespace, event)?;
        let request = HookRequest {
            event_name: event.into(),
            args: vec![to_raw_json(&request.values())],
            rooms: [request.rooms(), request.skipped_rooms.clone()].concat(),
            expects_ack: true,
        };
        let response = self.hooks.request_snapshot(hook, context, request);
        Some(Box::pin(async move {
            let snapshot = check_hook_response(response.await)?.subscriber_snapshot;
            Ok(("snapshot", snapshot.unwrap_or(RawValue::NULL.to_owned())))
        }))
    }

    /// Converts a hook's rejection of a client into the effect that refuses the connection.
    pub(super) fn reject_connection_effect(refused: HookRejection) -> Effect {
        let HookRejection { code, message } = refused;
        let message = match &*message {
            "" => "refused".to_owned(),
            _ => message,
        };
        Effect::RejectClient {
            message,
            data: to_raw_json(&json!({ "code": code })),
        }
    }
}

fn send_ack_effect(id: u64, args: Vec<Box<RawValue>>) -> Effect {
    Effect::Ack {
        id,
        args,
        attachments: Vec::new(),
    }
}

/// Reports a failed event to the client: in its acknowledgement if it requested one, else as an
/// event.
pub(super) fn report_error_effects(
    event: &str,
    failure: &EventError,
    ack: Option<u64>,
) -> Vec<Effect> {
    let reply = match ack {
        Some(id) => send_ack_effect(id, vec![error_reply(failure)]),
        None => Effect::EmitToSocket(error_event(failure)),
    };
    let report = super::tail::refusal_effect(event, failure);
    report.into_iter().chain([reply]).collect()
}

/// Fails if a hook has refused an event, or has not responded.
pub(super) fn check_hook_response(response: HookResult) -> Result<HookResponse, EventError> {
    let response = response.map_err(|error| hook_unavailable_error(&error))?;
    match response.rejection {
        Some(refused) => Err(EventError::new(refused.code, refused.message)),
        None => Ok(response),
    }
}

fn hook_unavailable_error(error: &HookError) -> EventError {
    let message = match error {
        HookError::Timeout => {
            "the application did not respond in time; the event may or may not have been processed"
        }
        HookError::MissingResult => {
            "the application has neither allowed nor refused this; try again"
        }
        HookError::InvalidResponse(_) => "the application's response is invalid; try again",
        HookError::ActionFailed => {
            "the application has processed the event, but its result may not have taken effect"
        }
        _ => "the application cannot be reached now; try again",
    };
    EventError::new("unavailable", message)
}

pub(super) fn hook_queue_full_error(_: QueueFull) -> EventError {
    EventError::new(
        "unavailable",
        "too many events are queued for the application; try again",
    )
}
