//! Reports refused events and subscriptions to `tidings tail`.

use tidings_common::tail::{self, Filter, Kind, Line};
use tidings_config::Channel;
use tidings_dataplane::handler::{ClientEvent, Effect, SocketView};

use super::{
    history::HISTORY_OPTION_NAMES,
    params::{EventError, RawParams},
};

/// Options that only a client with numbered requests has.
const REQUEST_OPTION_NAMES: [&str; 5] = ["request", "batch", "offsets", "received", "removed"];

/// Maximum number of unknown options that are reported for one subscription.
const MAX_REPORTED_OPTIONS: usize = 4;

/// Reports the history options of a subscription that have no effect.
pub(super) fn report_ignored_options(
    socket: &SocketView<'_>,
    event: &ClientEvent<'_>,
    channel: &Channel,
    params: &RawParams,
) {
    if !tail::is_watched() {
        return;
    }
    let report =
        |message: &str| report_refusal(socket, &event.event.name, "ignored_option", message);
    for name in HISTORY_OPTION_NAMES {
        if params.contains_key(name) && !channel.params.contains_key(name) {
            report(&format!("{name} belongs in the second argument"));
        }
    }
    let text = event.event.args.get(1).map_or("null", |it| it.get());
    let Ok(options) = serde_json::from_str::<Option<RawParams>>(text) else {
        return report("the second argument is not an object");
    };
    let is_known = |name: &str| {
        HISTORY_OPTION_NAMES.contains(&name)
            || socket.sends_requests && REQUEST_OPTION_NAMES.contains(&name)
    };
    let unknown = options
        .unwrap_or_default()
        .into_keys()
        .filter(|it| !is_known(it));
    for name in unknown.take(MAX_REPORTED_OPTIONS) {
        report(&format!("{name:.40} is not one of last, after and all"));
    }
}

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
