//! Calls to the application's hooks: custom events, subscription authorization and snapshots.

use std::sync::Arc;

use serde_json::{json, value::RawValue};

use super::{
    Channels,
    params::{EventError, Params, Selection, Subscription},
    reply::{error_event, error_reply, to_raw_json},
    snapshot::{SnapshotField, SnapshotQueries},
    stored::{ReplyMode, send_reply},
    subscribe::{Outcome, channel_removed, user_of},
};
use crate::{
    config::Channel,
    event::inline_attachments,
    handler::{BoxFuture, ClientEvent, Effect, SocketContext},
    hooks::{
        Hook, HookError, HookRejection, HookRequest, HookResponse, HookResult, Hooks, QueueFull,
    },
    protocol::socket::RESERVED_NAMES,
};

/// Provider of a subscription's initial data.
pub(super) enum SnapshotSource {
    /// Queries against the application's MongoDB.
    Mongo(SnapshotQueries),
    /// A hook, and the name of the event to send it.
    Hook(Hooks, Arc<Hook>, String),
}

impl SnapshotSource {
    /// Returns a future that fetches the snapshot for `joined`. It is lazy, so the fetch starts
    /// only once the client is in the rooms.
    pub(super) fn fetch(
        self,
        context: &SocketContext<'_>,
        joined: &[String],
        rooms: &[Arc<str>],
    ) -> BoxFuture<Result<SnapshotField, EventError>> {
        match self {
            Self::Mongo(mut reads) => {
                reads.retain_granted(joined);
                Box::pin(reads.execute())
            }
            Self::Hook(hooks, hook, event) => {
                let request = HookRequest {
                    event,
                    args: vec![to_raw_json(&joined)],
                    rooms: rooms.to_vec(),
                    ack: true,
                };
                let response = hooks.snapshot(&hook, &context.socket, request);
                Box::pin(async move {
                    let response = response.await.map_err(|error| hook_unavailable(&error))?;
                    if let Some(refused) = response.rejection {
                        return Err(hook_rejection(refused));
                    }
                    let snapshot = response.snapshot.unwrap_or(RawValue::NULL.to_owned());
                    Ok(("snapshot", snapshot))
                })
            }
        }
    }
}

impl Channels {
    /// Forwards a client's event to the matching hook. Returns `false` if there is none.
    pub(super) fn forward_to_hook(
        &self,
        context: &mut SocketContext<'_>,
        event: &ClientEvent<'_>,
    ) -> Result<bool, EventError> {
        let (name, ack) = (&*event.event.name, event.ack);
        // Only the node may send these events to a hook.
        if RESERVED_NAMES.contains(&name) || name.starts_with("snapshot:") {
            return Ok(false);
        }
        let Some(hook) = self.hooks.find_handler(context.socket.namespace, name) else {
            return Ok(false);
        };
        let args = event.event.args.iter().map(|arg| (*arg).to_owned());
        let request = HookRequest {
            event: name.to_owned(),
            args: inline_attachments(args, event.attachments),
            rooms: Vec::new(),
            ack: ack.is_some(),
        };
        let reply = move |response: HookResult| {
            let response = match response {
                Ok(HookResponse {
                    rejection: Some(refused),
                    ..
                }) => Err(hook_rejection(refused)),
                Ok(response) => Ok(response.ack),
                Err(error) => Err(hook_unavailable(&error)),
            };
            match (response, ack) {
                (Ok(args), Some(id)) => vec![acknowledge(id, args)],
                (Ok(_), None) => Vec::new(),
                (Err(failure), ack) => vec![error_effect(&failure, ack)],
            }
        };
        hook.enqueue_event(context, request, reply)
            .map_err(hook_queue_full)?;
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
        if let Some(hook) = self.hooks.find_handler(context.socket.namespace, &event) {
            return Some(SnapshotSource::Hook(
                self.hooks.clone(),
                hook.clone(),
                event,
            ));
        }
        let snapshots = self.snapshots.as_ref()?;
        let reads = snapshots.prepare_queries(channel, &user_of(context), subscriptions)?;
        Some(SnapshotSource::Mongo(reads))
    }

    /// Subscribes to `selection`, after asking the channel's authorization hook if there is one.
    pub(super) fn authorize_and_subscribe(
        &self,
        context: &mut SocketContext<'_>,
        channel_name: &str,
        channel: &Channel,
        params: &Params,
        selection: Selection,
        reply_mode: ReplyMode,
    ) -> Result<Outcome, EventError> {
        let event = format!("subscribe:{channel_name}");
        let hook = self.hooks.find_handler(context.socket.namespace, &event);
        // A request without any valid value is rejected without calling the hook.
        let Some(hook) =
            hook.filter(|_| !selection.accepted.is_empty() || selection.rejected.is_empty())
        else {
            return self.subscribe(context, channel_name, channel, selection, reply_mode.ack());
        };
        let rooms = selection
            .accepted
            .iter()
            .flat_map(|subscriptions| &subscriptions.rooms);
        let request = HookRequest {
            event,
            args: vec![to_raw_json(params)],
            rooms: rooms.cloned().collect(),
            ack: reply_mode.ack().is_some(),
        };
        let pending = self.pending.begin(context.socket.id);
        let (channels, channel_name) = (self.clone(), channel_name.to_owned());
        let on_allowed = move |context: &mut SocketContext<'_>| {
            let mut selection = selection;
            let was_left = |subscriptions: &Subscription| {
                subscriptions
                    .rooms
                    .iter()
                    .any(|room| pending.was_left(room))
            };
            selection
                .accepted
                .retain(|subscriptions| !was_left(subscriptions));
            let now = channels.channels.load();
            let channel = now
                .get(&channel_name)
                .ok_or_else(|| channel_removed(&channel_name));
            let outcome = channel.and_then(|channel| {
                channels.subscribe(context, &channel_name, channel, selection, reply_mode.ack())
            });
            send_reply(context, &channel_name, outcome, reply_mode);
        };
        let reply = move |response: HookResult| match response.map(|response| response.rejection) {
            Ok(None) => vec![Effect::Callback(Box::new(on_allowed))],
            Ok(Some(refused)) => vec![error_effect(&hook_rejection(refused), reply_mode.ack())],
            Err(error) => vec![error_effect(&hook_unavailable(&error), reply_mode.ack())],
        };
        hook.enqueue_event(context, request, reply)
            .map_err(hook_queue_full)?;
        Ok(Outcome::Deferred)
    }

    /// Converts a hook's rejection of a client into the effect that refuses the connection.
    pub(super) fn reject_connection(refused: HookRejection) -> Effect {
        let HookRejection { code, message } = refused;
        let message = match &*message {
            "" => "refused".to_owned(),
            _ => message,
        };
        Effect::Reject {
            message,
            data: to_raw_json(&json!({ "code": code })),
        }
    }
}

fn acknowledge(id: u64, args: Vec<Box<RawValue>>) -> Effect {
    Effect::Ack {
        id,
        args,
        attachments: Vec::new(),
    }
}

/// Reports a failed event to the client: in its acknowledgement if it requested one, else as an
/// event.
fn error_effect(failure: &EventError, ack: Option<u64>) -> Effect {
    match ack {
        Some(id) => acknowledge(id, vec![error_reply(failure)]),
        None => Effect::Emit(error_event(failure)),
    }
}

fn hook_rejection(refused: HookRejection) -> EventError {
    EventError::new(refused.code, refused.message)
}

fn hook_unavailable(error: &HookError) -> EventError {
    let message = match error {
        HookError::Timeout => {
            "the application did not respond in time; the event may or may not have been processed"
        }
        _ => "the application cannot be reached now; try again",
    };
    EventError::new("unavailable", message)
}

fn hook_queue_full(_: QueueFull) -> EventError {
    EventError::new(
        "unavailable",
        "too many events are queued for the application; try again",
    )
}
