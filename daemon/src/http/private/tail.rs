//! The route that `tidings tail` and the admin page poll for the cluster's activity.

use std::time::Duration;

use tidings_common::{
    random,
    tail::{Filter, MAX_WATCHES},
};
use tidings_dataplane::event::MAX_ROOM_NAME_BYTES;

use super::{ApiError, JsonResponse, PrivateApi, fields::JsonBodyFields};
use crate::http::bodies::TailBody;

/// Time for which a poll waits. It paces readers, and lets deliveries catch up with their emit.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

const WATCH_ID_LEN: usize = 16;

/// Starts or continues a watch. `admin` is the reader's account, or `None` on the admin socket.
pub(in crate::http) async fn poll(
    api: &PrivateApi,
    admin: Option<&str>,
    body: &[u8],
) -> Result<JsonResponse, ApiError> {
    let fields = JsonBodyFields::parse_or_empty(body, &["watch", "user", "room", "payloads"])?;
    let text = |name: &str| match fields.optional_string(name)? {
        Some(text) if text.is_empty() || text.len() > MAX_ROOM_NAME_BYTES => {
            Err(ApiError::invalid_params(format!(
                "`{name}` must have 1 to {MAX_ROOM_NAME_BYTES} bytes"
            )))
        }
        text => Ok(text),
    };
    let room = text("room")?;
    let filter = Filter {
        user: text("user")?,
        channels: room
            .as_deref()
            .map(|room| channels_of_room(api, room))
            .unwrap_or_default(),
        room,
        payloads: fields.bool_or_false("payloads")?,
    };
    let watch = text("watch")?;
    if watch.is_some() {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    let watch = watch.unwrap_or_else(|| random::base62_string(WATCH_ID_LEN));
    if !tidings_common::tail::has_watch(&watch, &filter) {
        let Filter {
            user,
            room,
            payloads,
            ..
        } = &filter;
        tracing::info!(target: "tidings::audit", admin, user, room, payloads, "an admin requested a tail");
    }
    let lines = api
        .node
        .relay()
        .queries
        .poll_tail(&api.node, &watch, filter)
        .await;
    let lines = lines.ok_or_else(|| {
        ApiError::unavailable(format!(
            "{MAX_WATCHES} tails are already running; stop one and retry in 10 s"
        ))
    })?;
    Ok(JsonResponse::ok(&TailBody { watch, lines }))
}

fn channels_of_room(api: &PrivateApi, room: &str) -> Vec<String> {
    let channels = api.channels.load();
    let fitting = channels
        .iter()
        .filter(|(_, channel)| channel.rooms.iter().any(|it| it.matches(room)));
    fitting.map(|(name, _)| name.clone()).collect()
}
