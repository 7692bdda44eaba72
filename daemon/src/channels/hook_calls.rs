//! Calls to the application's hooks: custom events, subscription authorization and snapshots.

use std::sync::Arc;

use serde_json::{json, value::RawValue};
use tidings_config::Channel;
use tidings_dataplane::{
    event::inline_attachments,
    handler::{BoxFuture, ClientEvent, Effect, SocketContext},
};
use tidings_protocol::socket::RESERVED_EVENT_NAMES;

use super::{
    ChannelHandler,
    params::{EventError, RawParams, Subscription, ValidatedSubscriptions},
    removed::reject_cancelled,
    reply::{error_event, error_reply, to_raw_json},
    snapshot::{SnapshotQueries, SnapshotReplyField},
    stored::{ReplyMode, send_subscription_reply},
    subscribe::{EventOutcome, channel_removed_error, socket_user_id},
};
use crate::hooks::{
    Hook, HookError, HookRejection, HookRequest, HookResponse, HookResult, Hooks, QueueFull,
};

/// Provider of a subscription's initial data.
pub(super) enum SnapshotSource {
    /// Queries against the application's MongoDB.
    Mongo(SnapshotQueries),
    /// A hook, and the name of the event to send it.
    Hook(Hooks, Arc<Hook>, String),
}

impl SnapshotSource {
    /// Returns a future that fetches the initial data for the subscribed values in `joined`. The
    /// future is lazy, so the fetch starts only once the client is in the rooms.
    pub(super) fn fetch(
        self,
        context: &SocketContext<'_>,
        joined: &[String],
        rooms: &[Arc<str>],
    ) -> BoxFuture<Result<SnapshotReplyField, EventError>> {
        match self {
            Self::Mongo(mut reads) => {
                reads.retain_granted_subscriptions(joined);
                Box::pin(reads.execute())
            }
            Self::Hook(hooks, hook, event_name) => {
                let request = HookRequest {
                    event_name,
                    args: vec![to_raw_json(&joined)],
                    rooms: rooms.to_vec(),
                    expects_ack: true,
                };
                let response = hooks.request_snapshot(&hook, &context.socket, request);
                Box::pin(async move {
                    let response = response
                        .await
                        .map_err(|error| hook_unavailable_error(&error))?;
                    if let Some(refused) = response.rejection {
                        return Err(hook_rejection_error(refused));
                    }
                    let snapshot = response
                        .subscriber_snapshot
                        .unwrap_or(RawValue::NULL.to_owned());
                    Ok(("snapshot", snapshot))
                })
            }
        }
    }
}

impl ChannelHandler {
    /// Forwards a client's event to the matching hook. Returns `false` if there is none.
    pub(super) fn forward_to_hook(
        &self,
        context: &mut SocketContext<'_>,
        event: &ClientEvent<'_>,
    ) -> Result<bool, EventError> {
        let (name, ack) = (&*event.event.name, event.ack_id);
        // Only the node may send these events to a hook.
        if RESERVED_EVENT_NAMES.contains(&name) || name.starts_with("snapshot:") {
            return Ok(false);
        }
        let Some(hook) = self
            .hooks
            .find_hook_for_event(context.socket.namespace, name)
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
            let response = match response {
                Ok(HookResponse {
                    rejection: Some(refused),
                    ..
                }) => Err(hook_rejection_error(refused)),
                Ok(response) => Ok(response.ack_args),
                Err(error) => Err(hook_unavailable_error(&error)),
            };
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

    /// Returns the source of a channel's snapshot, if it has one. A hook takes precedence over
    /// MongoDB.
    pub(super) fn snapshot_source(
        &self,
        context: &SocketContext<'_>,
        channel_name: &str,
        channel: &Channel,
        subscriptions: &[Subscription],
    ) -> Option<SnapshotSource> {
        let event = format!("snapshot:{channel_name}");
        if let Some(hook) = self
            .hooks
            .find_hook_for_event(context.socket.namespace, &event)
        {
            return Some(SnapshotSource::Hook(
                self.hooks.clone(),
                hook.clone(),
                event,
            ));
        }
        let snapshots = self.snapshot_reader.as_ref()?;
        let reads = snapshots.prepare_queries(channel, &socket_user_id(context), subscriptions)?;
        Some(SnapshotSource::Mongo(reads))
    }

    /// Subscribes to `selection`, after asking the channel's authorization hook if there is one.
    pub(super) fn authorize_and_subscribe(
        &self,
        context: &mut SocketContext<'_>,
        channel_name: &str,
        channel: &Channel,
        params: &RawParams,
        mut selection: ValidatedSubscriptions,
        reply_mode: ReplyMode,
    ) -> Result<EventOutcome, EventError> {
        self.retain_permitted(&context.socket, channel, &mut selection)?;
        let event_name = format!("subscribe:{channel_name}");
        let hook = self
            .hooks
            .find_hook_for_event(context.socket.namespace, &event_name);
        // A request without any valid value is rejected without calling the hook.
        let Some(hook) = hook.filter(|_| {
            !selection.accepted_subscriptions.is_empty() || selection.rejected_values.is_empty()
        }) else {
            return self.subscribe(
                context,
                channel_name,
                channel,
                selection,
                reply_mode.ack_id(),
            );
        };
        let rooms = selection
            .accepted_subscriptions
            .iter()
            .flat_map(|subscriptions| &subscriptions.rooms);
        let request = HookRequest {
            event_name,
            args: vec![to_raw_json(params)],
            rooms: rooms.cloned().collect(),
            expects_ack: reply_mode.ack_id().is_some(),
        };
        let pending = self.pending_subscriptions.register(context.socket.id);
        let ticket = context.request_ticket();
        let (channels, channel_name) = (self.clone(), channel_name.to_owned());
        let on_allowed = move |context: &mut SocketContext<'_>| {
            let mut selection = selection;
            let was_left = |subscriptions: &Subscription| {
                subscriptions
                    .rooms
                    .iter()
                    .any(|room| pending.has_unsubscribed_from(room))
            };
            selection
                .accepted_subscriptions
                .retain(|subscriptions| !was_left(subscriptions));
            reject_cancelled(context, &ticket, &mut selection);
            let now = channels.channels.load();
            let channel = now
                .get(&channel_name)
                .ok_or_else(|| channel_removed_error(&channel_name));
            let outcome = channel.and_then(|channel| {
                // The claims may have changed while the hook decided.
                channels.retain_permitted(&context.socket, channel, &mut selection)?;
                channels.subscribe(
                    context,
                    &channel_name,
                    channel,
                    selection,
                    reply_mode.ack_id(),
                )
            });
            send_subscription_reply(context, &channel_name, outcome, reply_mode);
        };
        let event_name = request.event_name.clone();
        let reply = move |response: HookResult| match response.map(|response| response.rejection) {
            Ok(None) => vec![Effect::RunCallback(Box::new(on_allowed))],
            Ok(Some(refused)) => report_error_effects(
                &event_name,
                &hook_rejection_error(refused),
                reply_mode.ack_id(),
            ),
            Err(error) => report_error_effects(
                &event_name,
                &hook_unavailable_error(&error),
                reply_mode.ack_id(),
            ),
        };
        hook.enqueue_event(context, request, reply)
            .map_err(hook_queue_full_error)?;
        Ok(EventOutcome::Deferred)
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

pub(super) fn send_ack_effect(id: u64, args: Vec<Box<RawValue>>) -> Effect {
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

fn hook_rejection_error(refused: HookRejection) -> EventError {
    EventError::new(refused.code, refused.message)
}

fn hook_unavailable_error(error: &HookError) -> EventError {
    let message = match error {
        HookError::Timeout => {
            "the application did not respond in time; the event may or may not have been processed"
        }
        _ => "the application cannot be reached now; try again",
    };
    EventError::new("unavailable", message)
}

fn hook_queue_full_error(_: QueueFull) -> EventError {
    EventError::new(
        "unavailable",
        "too many events are queued for the application; try again",
    )
}
