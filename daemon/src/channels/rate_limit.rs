//! Counts a client's events against the rate limit, before their arguments are decoded.

use tidings_common::clock::now_ms;
use tidings_config::HookEvent;
use tidings_dataplane::{
    handler::{ClientEvent, Effect, SocketContext},
    limits::ReservedEvent,
};
use tidings_storage::json;

use super::{
    ChannelHandler, params::EventError, reply::error_event, subscribe::is_resumed_stream,
    unsubscribe::LEAVE_EVENT_NAME,
};

impl ChannelHandler {
    /// Counts an event, and returns the batch that has paid for it, if any.
    pub(super) fn count_event(
        &self,
        context: &mut SocketContext<'_>,
        event: &ClientEvent<'_>,
    ) -> Result<Option<u32>, EventError> {
        let (socket, name, args) = (context.socket, &*event.event.name, &event.event.args);
        if is_resumed_stream(&socket) {
            // Only a subscription that finds new rooms counts.
            return Ok(None);
        }
        if !socket.sends_requests || name != LEAVE_EVENT_NAME && !name.starts_with("subscribe:") {
            return self.check_rate_limit(context, name).map(|()| None);
        }
        let options = args
            .get(1)
            .filter(|_| !self.calls_application(socket.namespace, name));
        let batch = options.and_then(|it| {
            json::extract_object_members(it.get(), ["batch"]).ok()?[0]?
                .get()
                .parse()
                .ok()
        });
        let sizes = args
            .iter()
            .map(|it| it.get().len())
            .chain(event.attachments.iter().map(|it| it.len()));
        let (bytes, now) = (name.len() + sizes.sum::<usize>(), now_ms());
        let count = || self.limits.try_count_paced_event(socket.limit_key, now);
        let counted = match self
            .subscriber(context)
            .batch()
            .admit(batch, bytes, now, count)
        {
            None => return self.check_rate_limit(context, name).map(|()| None),
            Some(Err(_)) if name == LEAVE_EVENT_NAME => self.limits.try_count_paced_reserved_event(
                ReservedEvent::Unsubscribe,
                socket.limit_key,
                now,
            ),
            Some(counted) => counted,
        };
        counted
            .map(|()| batch)
            .map_err(|wait| EventError::rate_limited(wait.seconds()))
    }

    /// Counts a finished replay. The user's next replay is the one to be refused.
    pub(super) fn count_replay(&self, context: &mut SocketContext<'_>, event_count: usize) {
        let socket = context.socket;
        let units = self
            .subscriber(context)
            .batch()
            .count_replay(event_count, socket.sends_requests);
        self.limits.count_replay(socket.limit_key, units, now_ms());
    }

    /// Counts an event against its user's rate limit. Disconnects the socket on sustained abuse.
    fn check_rate_limit(
        &self,
        context: &mut SocketContext<'_>,
        event: &str,
    ) -> Result<(), EventError> {
        let user = context.socket.limit_key;
        let counted = match self.reserve_for_event(context.socket.namespace, event) {
            Some(kind) => self.limits.try_count_reserved_event(kind, user, now_ms()),
            None => self.limits.try_count_event(user, now_ms()),
        };
        let Err(refused) = counted else {
            return Ok(());
        };
        let seconds = refused.retry_after.seconds();
        if refused.is_abuse {
            let message = "disconnected for repeatedly exceeding the event rate limit";
            let failure = EventError {
                retry_after_secs: Some(seconds),
                ..EventError::new("rate_limited", message)
            };
            context.emit(error_event(&failure));
            context.push_effect(Effect::Disconnect {
                close_connection: false,
            });
        }
        Err(EventError::rate_limited(seconds))
    }

    /// Returns the reserve that `event` may use beyond the rate limit.
    fn reserve_for_event(&self, namespace: &str, event: &str) -> Option<ReservedEvent> {
        if event.starts_with("unsubscribe:") && self.is_channel_event(namespace, event) {
            return Some(ReservedEvent::Unsubscribe);
        }
        self.is_refresh_event(namespace, event)
            .then_some(ReservedEvent::Refresh)
    }

    /// Returns whether a request may call a hook or query MongoDB, and so counts by itself.
    fn calls_application(&self, namespace: &str, event: &str) -> bool {
        let HookEvent::Subscribe(name) = HookEvent::parse(event) else {
            return false;
        };
        let has_hook = |event| self.hooks.find_hook_for_event(namespace, event).is_some();
        let channels = self.channels.load();
        let has_query = channels
            .get(name)
            .is_some_and(|it| it.snapshot.is_some() || it.stored.is_some());
        has_query && self.snapshot_reader.is_some()
            || HookEvent::guards_of(name).into_iter().any(has_hook)
    }
}
