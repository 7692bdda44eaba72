//! Reports refused events and subscriptions to `tidings tail`.

use tidings_common::tail::{self, Filter, Kind, Line};
use tidings_dataplane::handler::{Effect, SocketView};

use super::params::EventError;

/// Reports that a client's event, or one value of its subscription, was refused.
pub(super) fn report_refusal(socket: &SocketView<'_>, event: &str, code: &str, message: &str) {
    let user = socket.user.map(|user| &**user);
    let matches = |filter: &Filter| {
        let is_requested = |channel: &String| event.strip_prefix("subscribe:") == Some(channel);
        filter.allows_user(user)
            && (filter.room.is_none() || filter.channels.iter().any(is_requested))
    };
    tail::record(matches, |_| Line {
        event: Some(event.to_owned()),
        detail: Some(format!("{code}: {message}")),
        ..Line::new(Kind::Refused).with_socket(socket.namespace, socket.id, user)
    });
}

/// Returns an effect that reports a refusal decided outside the shard, if anybody watches.
pub(super) fn refusal_effect(event: &str, failure: &EventError) -> Option<Effect> {
    tail::is_watched().then(|| {
        let (event, code, message) = (
            event.to_owned(),
            failure.code.clone(),
            failure.message.clone(),
        );
        Effect::RunCallback(Box::new(move |context| {
            report_refusal(&context.socket, &event, &code, &message)
        }))
    })
}
