//! Decides on a request by the channels' patterns, the login's claims and the channel's hook.

use std::sync::Arc;

use tidings_common::rejection_log::{Cause, log_rejection};
use tidings_config::{Applicant, Approval, Channel, HookEvent};
use tidings_dataplane::handler::{SocketContext, SocketView};

use super::{StepResult, SubscribeRequest, find_channel, is_resumed_stream};
use crate::{
    channels::{
        ChannelHandler,
        access::check_channel_access,
        hook_calls::{check_hook_response, hook_queue_full_error, report_error_effects},
        params::RawParams,
        reply::to_raw_json,
    },
    hooks::{HookRequest, HookResult},
};

impl ChannelHandler {
    pub(super) fn authorize(
        &self,
        context: &mut SocketContext<'_>,
        channel: &Channel,
        params: &RawParams,
        mut request: SubscribeRequest,
    ) -> StepResult {
        let (socket, name) = (context.socket, request.channel_name.clone());
        check_channel_access(&socket, channel)?;
        reject_cancelled(context, &mut request);
        self.with_rules_for(&socket, |rules, applicant| {
            request.reject("forbidden", |rooms| {
                let mut rooms = rooms.iter().zip(&channel.rooms);
                let (room, _) = rooms.find(|(room, template)| {
                    !rules.permits(applicant, Approval::Request(&name, template), room)
                })?;
                Some(report_forbidden_room(room, applicant))
            })
        });
        if is_resumed_stream(&socket) {
            self.retain_new_rooms(context, &mut request)?;
            if request.accepted.is_empty() {
                return self.acknowledge(context, request, None, None);
            }
        }
        request.require_accepted_value()?;

        let hook_event = HookEvent::Subscribe(&name);
        let Some(hook) = self.hooks.find_hook_for_event(socket.namespace, hook_event) else {
            return self.join(context, channel, request);
        };
        let question = HookRequest {
            event_name: hook_event.into(),
            args: vec![to_raw_json(params)],
            rooms: request
                .accepted
                .iter()
                .flat_map(|it| &it.rooms)
                .cloned()
                .collect(),
            expects_ack: request.reply_mode.ack_id().is_some(),
        };
        let suspended = self.suspend(context, request);
        let id = suspended.id;
        let on_response = |response| {
            suspended.into_effects(|this, context, request| {
                this.on_hook_response(context, request, response)
            })
        };
        hook.enqueue_event(context, question, on_response)
            .map_err(|error| {
                self.subscriber(context).waiting.take(id);
                hook_queue_full_error(error)
            })
    }

    fn on_hook_response(
        &self,
        context: &mut SocketContext<'_>,
        request: SubscribeRequest,
        response: HookResult,
    ) -> StepResult {
        let name = request.channel_name.clone();
        if let Err(error) = check_hook_response(response) {
            // Even an automatic subscription gets this as the event `error`.
            let reply = report_error_effects(
                &format!("subscribe:{name}"),
                &error,
                request.reply_mode.ack_id(),
            );
            context.requested_effects.extend(reply);
            return Ok(());
        }
        self.recheck_and_join(context, request)
    }

    /// Continues an authorized request that has waited.
    pub(super) fn recheck_and_join(
        &self,
        context: &mut SocketContext<'_>,
        mut request: SubscribeRequest,
    ) -> StepResult {
        let name = request.channel_name.clone();
        request.drop_unsubscribed_values();
        reject_cancelled(context, &mut request);

        // The claims and the channels may have changed during the wait.
        let channels = self.channels.load();
        let channel = find_channel(&channels, &name)?;
        check_channel_access(&context.socket, channel)?;
        self.with_rules_for(&context.socket, |rules, applicant| {
            let names = [name.to_string()];
            let approval = Approval::Channels(&names);
            request.reject("forbidden", |rooms| {
                let room = rooms
                    .iter()
                    .find(|room| !rules.permits(applicant, approval, room))?;
                Some(report_forbidden_room(room, applicant))
            })
        });
        self.join(context, channel, request)
    }

    /// Returns a request's pending rooms that its channel no longer permits.
    pub(super) fn find_forbidden_pending_rooms(
        &self,
        socket: &SocketView<'_>,
        request: &SubscribeRequest,
    ) -> Vec<Arc<str>> {
        let (mut rooms, names) = (request.rooms(), [request.channel_name.to_string()]);
        self.with_rules_for(socket, |rules, applicant| {
            rooms.retain(|room| {
                socket.join_log.is_pending(room)
                    && !rules.permits(applicant, Approval::Channels(&names), room)
            })
        });
        rooms
    }
}

/// Rejects the values that a removal has cancelled since their request began.
fn reject_cancelled(context: &SocketContext<'_>, request: &mut SubscribeRequest) {
    let ticket = request.ticket.clone();
    request.reject_removed(|room| context.is_join_cancelled(&ticket, room));
}

/// Logs a refusal, and returns its message.
fn report_forbidden_room(room: &str, applicant: Applicant<'_>) -> String {
    log_rejection(Cause::ForeignRoom, || {
        format!("{room} for {}", applicant.user.unwrap_or("a guest"))
    });
    format!("the room {room:?} may belong to another user or channel, or needs other claims")
}
