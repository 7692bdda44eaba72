//! The steps of a subscription. Each calls the next, at once or after a wait.
//!
//! | step | function | may wait for |
//! |---|---|---|
//! | parse | `subscribe`, `select_values` | the login's current claims; a stored list |
//! | limit | `limit` | the login's current claims |
//! | authorize | `authorize` | the `subscribe:` hook |
//! | join | `join` | the user's rooms on peers; the snapshot, during which the membership is pending |
//! | load | `grant_and_load` | the record, peers and earlier events |
//! | acknowledge | `acknowledge` | |
//!
//! Plain subscriptions, numbered requests, stored lists and event streams differ only in their options
//! and replies. A recovery takes its rooms and their grants from the record, and applies the same
//! rules and quota to them.
//!
//! **Invariant:** only `grant_and_load` grants a room in a channel's name.

mod acknowledge;
mod authorize;
mod current_claims;
mod join;
mod peer_rooms;
mod request;

use std::{
    collections::{BTreeMap, HashSet},
    sync::Arc,
};

use tidings_common::clock::now_ms;
use tidings_config::Channel;
use tidings_dataplane::{
    handler::{ClientEvent, Effect, SocketContext, SocketView},
    login::{Login, LossReason},
};

pub(super) use self::{
    acknowledge::ReplyMode, peer_rooms::PeerRoomFinder, request::SubscribeRequest,
};
use super::{
    ChannelHandler,
    access::{check_channel_access, socket_user_id},
    params::{EventError, RawParams, expand_subscriptions, lacks_variable_values, parse_params},
    tail,
};

/// The result of a step. After an error, the client has had no reply yet.
type StepResult = Result<(), EventError>;

/// A handle to a request that waits on its socket.
pub(super) struct Suspended {
    handler: ChannelHandler,
    id: u32,
}

impl ChannelHandler {
    /// Handles `subscribe:<channel>`. `batch` is the one that has paid for the event.
    pub(super) fn subscribe(
        &self,
        context: &mut SocketContext<'_>,
        channel_name: &str,
        event: &ClientEvent<'_>,
        batch: Option<u32>,
    ) -> StepResult {
        let (channels, socket, args) = (self.channels.load(), context.socket, &event.event.args);
        let channel = find_channel(&channels, channel_name)?;
        let params = parse_params(channel, args.first().copied(), &socket_user_id(context))?;
        // Claims that the application can renew are checked later.
        if socket.login.and_then(Login::recheck).is_none() {
            check_channel_access(&socket, channel)?;
        }
        let reply_mode = event.ack_id.map_or(ReplyMode::ErrorsOnly, ReplyMode::Ack);
        let mut request = SubscribeRequest::new(context, channel_name, reply_mode);
        request.is_batched = batch.is_some();
        request.parse_options(args.get(1).copied(), socket.sends_requests)?;
        tail::report_ignored_options(&socket, event, channel, &params);

        self.select_values(context, channel, params, request)
    }

    /// Continues with the values that a request names, or else with the user's stored list.
    fn select_values(
        &self,
        context: &mut SocketContext<'_>,
        channel: &Channel,
        params: RawParams,
        request: SubscribeRequest,
    ) -> StepResult {
        let stored = channel.stored.as_ref();
        let Some(stored) = stored.filter(|_| lacks_variable_values(channel, &params)) else {
            return self.limit(context, channel, &params, request);
        };
        if let Err(refusal) = check_channel_access(&context.socket, channel) {
            let need = self.find_claims_need(context, channel, &[], &[], &request)?;
            return self.wait_for_claims(context, params, request, need.ok_or(refusal)?);
        }
        if request.history.is_some() {
            return Err(EventError::new(
                "invalid_params",
                "name the values whose earlier events you want",
            ));
        }
        self.check_memory(context, &request)?;
        self.subscribe_to_stored_list(context, stored, request);
        Ok(())
    }

    /// Expands a request into its rooms, and counts their work and memory.
    pub(super) fn limit(
        &self,
        context: &mut SocketContext<'_>,
        channel: &Channel,
        params: &RawParams,
        mut request: SubscribeRequest,
    ) -> StepResult {
        let selection = expand_subscriptions(
            channel,
            params,
            &socket_user_id(context),
            context.socket.login,
        )?;
        let (accepted, rejected) = (
            &selection.accepted_subscriptions,
            &selection.rejected_values,
        );
        if let Some(need) = self.find_claims_need(context, channel, accepted, rejected, &request)? {
            // An unsubscribe during the wait looks for these.
            request.accepted = selection.accepted_subscriptions;
            return self.wait_for_claims(context, params.clone(), request, need);
        }
        // A numbered request joins first, and is checked at its turn to read.
        if request.history.is_some() && request.number.is_none() {
            let checked = self
                .limits
                .check_replay_budget(context.socket.limit_key, now_ms());
            checked.map_err(|wait| EventError::rate_limited(wait.seconds()))?;
        }
        request.select(selection);
        request.drop_unsubscribed_values();
        if request.is_batched {
            self.subscriber(context)
                .batch()
                .count_values(request.accepted.len() + request.rejected.len());
        }
        self.check_memory(context, &request)?;
        self.authorize(context, channel, params, request)
    }

    fn check_memory(
        &self,
        context: &mut SocketContext<'_>,
        request: &SubscribeRequest,
    ) -> StepResult {
        let budget = context.memory_budget;
        self.subscriber(context)
            .waiting
            .check_capacity(request, budget)
    }

    /// Reduces a resumed stream's request to the rooms that it gains, and counts it if there are any.
    fn retain_new_rooms(
        &self,
        context: &SocketContext<'_>,
        request: &mut SubscribeRequest,
    ) -> StepResult {
        let log = context.socket.join_log;
        let removed = log.lost_rooms(LossReason::Removed);
        let known: HashSet<&Arc<str>> = context.rooms.iter().chain(&removed).collect();
        request.take_rooms(|room| known.contains(room) || !log.knows_all_removals());
        if request.accepted.is_empty() {
            return Ok(());
        }
        let counted = self
            .limits
            .try_count_paced_event(context.socket.limit_key, now_ms());
        counted.map_err(|wait| EventError::rate_limited(wait.seconds()))
    }

    /// Stores a request on its socket until its next step can run.
    pub(super) fn suspend(
        &self,
        context: &mut SocketContext<'_>,
        request: SubscribeRequest,
    ) -> Suspended {
        Suspended {
            handler: self.clone(),
            id: self.subscriber(context).waiting.insert(request),
        }
    }
}

impl Suspended {
    /// Runs the request's next step, and replies if that fails.
    fn resume(
        self,
        context: &mut SocketContext<'_>,
        step: impl FnOnce(&ChannelHandler, &mut SocketContext<'_>, SubscribeRequest) -> StepResult,
    ) {
        let Some(request) = self.handler.subscriber(context).waiting.take(self.id) else {
            return;
        };
        let (channel_name, reply_mode) = (request.channel_name.clone(), request.reply_mode);
        if let Err(error) = step(&self.handler, context, request) {
            reply_mode.send_error(context, &channel_name, &error);
        }
    }

    /// Returns the effects that call `resume` on the socket's shard.
    pub(super) fn into_effects(
        self,
        step: impl FnOnce(&ChannelHandler, &mut SocketContext<'_>, SubscribeRequest) -> StepResult
        + Send
        + 'static,
    ) -> Vec<Effect> {
        vec![Effect::RunCallback(Box::new(|context| {
            self.resume(context, step)
        }))]
    }
}

/// Returns whether a socket's subscriptions repeat those of the event stream that it has recovered.
pub(super) fn is_resumed_stream(socket: &SocketView<'_>) -> bool {
    socket.handshake.is_sse && socket.was_recovered
}

/// Returns a channel, unless a reload has removed it.
pub(super) fn find_channel<'a>(
    channels: &'a BTreeMap<String, Channel>,
    name: &str,
) -> Result<&'a Channel, EventError> {
    channels.get(name).ok_or_else(|| {
        EventError::new(
            "unknown_event",
            format!("channel {name:?} no longer exists"),
        )
    })
}
