//! Tells a client its `pid`, and whether it has recovered. Many libraries hide the CONNECT reply.

use serde::Serialize;
use serde_json::value::RawValue;
use tidings_dataplane::handler::SocketView;
use tidings_storage::json;

use super::reply::to_raw_json;

/// The event with which a client asks.
pub(super) const EVENT_NAME: &str = "tidings:recovery";

/// The data plane recognizes this reply by its first two fields, and never compresses it.
#[derive(Serialize)]
struct RecoveryReply<'a> {
    ok: bool,
    recovered: bool,
    /// Absent if the socket cannot be recovered.
    #[serde(skip_serializing_if = "Option::is_none")]
    pid: Option<&'a str>,
}

pub(super) fn reply(socket: &SocketView<'_>) -> Box<RawValue> {
    let pid = socket.private_session_id;
    // A linked server that recovers a socket by itself shows that only by keeping the `pid`.
    let has_kept_pid = pid.is_some() && presented_pid(socket).as_deref() == pid;
    to_raw_json(&RecoveryReply {
        ok: true,
        recovered: socket.was_recovered || has_kept_pid,
        pid,
    })
}

fn presented_pid(socket: &SocketView<'_>) -> Option<String> {
    let [pid] = json::extract_object_members(socket.auth_payload?.get(), ["pid"]).ok()?;
    serde_json::from_str(pid?.get()).ok()
}
