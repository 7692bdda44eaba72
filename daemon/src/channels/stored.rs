//! Subscribes clients to a per-user list stored in MongoDB, such as a watchlist.

use futures_util::future::OptionFuture;
use tidings_config::StoredList;
use tidings_dataplane::handler::{Effect, SocketContext};

use super::{
    ChannelHandler,
    access::{check_channel_access, socket_user_id},
    params::params_from_variable_values,
    subscribe::{ReplyMode, SubscribeRequest, find_channel},
};

impl ChannelHandler {
    /// Subscribes a new client to the stored lists that have `at_connect` set.
    pub(super) fn restore_subscriptions_on_connect(&self, context: &mut SocketContext<'_>) {
        for (name, channel) in self.channels.load().iter() {
            if let Some(stored) = &channel.stored
                && stored.at_connect
                && self.is_channel_in_namespace(channel, context.socket.namespace)
                && check_channel_access(&context.socket, channel).is_ok()
            {
                let request = SubscribeRequest::new(context, name, ReplyMode::SubscribedEvent);
                self.subscribe_to_stored_list(context, stored, request);
            }
        }
    }

    /// Reads the user's stored list, and continues a request with its values.
    pub(super) fn subscribe_to_stored_list(
        &self,
        context: &mut SocketContext<'_>,
        stored: &StoredList,
        request: SubscribeRequest,
    ) {
        let user = socket_user_id(context);
        let reading = self
            .snapshot_reader
            .as_ref()
            .map(|it| it.read_saved_subscription_list(stored, &user));
        let suspended = self.suspend(context, request);
        context.push_effect(Effect::SpawnTask(Box::pin(async move {
            let read = OptionFuture::from(reading).await.unwrap_or(Ok(Vec::new()));
            suspended.into_effects(|this, context, request| {
                let values = read?;
                if values.is_empty() {
                    return this.acknowledge(context, request, None, None);
                }
                let channels = this.channels.load();
                let channel = find_channel(&channels, &request.channel_name)?;
                this.limit(
                    context,
                    channel,
                    &params_from_variable_values(channel, values),
                    request,
                )
            })
        })));
    }
}
