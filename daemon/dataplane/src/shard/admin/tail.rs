//! Turns a shard's reports into lines of `tidings tail`.

use std::sync::Arc;

use tidings_common::tail::{self, Filter, Kind, Line};
use tidings_protocol::socket::parse_event;

use crate::{
    admin_events::{AdminSocketView, truncated_event_json},
    event::EncodedEmit,
    login::LossReason,
    shard::{
        keys::SocketIndex,
        sockets::{Socket, SocketTable},
    },
};

/// Reports a change of a socket that concerns `rooms`.
pub(super) fn report_socket(
    kind: Kind,
    socket: &Socket,
    rooms: &[impl AsRef<str>],
    detail: Option<&str>,
) {
    tail::record(
        |filter| filter.allows_user(socket.user.as_deref()) && filter.allows_rooms(rooms),
        |_| Line {
            detail: detail.map(str::to_owned),
            ..socket_line(kind, socket).with_rooms(rooms)
        },
    );
}

/// Reports that a hook or a linked server did not admit a socket.
pub(crate) fn report_not_admitted(socket: &Socket, cause: &str) {
    tail::record(
        |filter| filter.room.is_none() && filter.allows_user(socket.user.as_deref()),
        |_| {
            socket_line(Kind::Refused, socket)
                .with_detail(format!("not admitted by the application: {cause}"))
        },
    );
}

pub(crate) fn report_evicted(socket: &Socket, rooms: &[Arc<str>], reason: LossReason) {
    let cause = match reason {
        LossReason::Forbidden => "the login no longer permits it",
        LossReason::Removed => "removed by the backend",
    };
    report_socket(Kind::Evicted, socket, rooms, Some(cause));
}

pub(crate) fn report_caught_up(
    socket: &Socket,
    rooms: &[Arc<str>],
    event_count: usize,
    is_complete: bool,
) {
    if tail::is_watched() {
        let detail = format!("{event_count} earlier events, complete: {is_complete}");
        report_socket(Kind::Recovery, socket, rooms, Some(&detail));
    }
}

pub(super) fn report_connected(view: &AdminSocketView) {
    let user = view.user.as_deref();
    tail::record(
        |filter| filter.allows_user(user) && filter.allows_rooms(&view.rooms),
        |_| {
            Line::new(Kind::Connect)
                .with_socket(&view.namespace, &view.id, user)
                .with_rooms(&view.rooms)
                .with_detail(format!(
                    "{} from {}",
                    view.transport.name(),
                    view.handshake.ip
                ))
        },
    );
}

/// Reports the name of a client's event. Its arguments may be credentials of any form.
pub(super) fn report_received(socket: &Socket, data: &str) {
    tail::record(
        |filter| filter.room.is_none() && filter.allows_user(socket.user.as_deref()),
        |_| Line {
            event: parse_event(data).ok().map(|event| event.name.into_owned()),
            ..socket_line(Kind::Received, socket)
        },
    );
}

/// Reports this shard's share of an emit's recipients.
pub(super) fn report_delivered(emit: &EncodedEmit, targets: &[SocketIndex], sockets: &SocketTable) {
    let recipients = || {
        targets
            .iter()
            .filter_map(|index| sockets.get_by_index(*index))
    };
    let (Some(trace), Some(first)) = (emit.encoded_event.trace.get(), recipients().next()) else {
        return;
    };
    let count = |filter: &Filter| match filter.user {
        Some(_) => recipients()
            .filter(|it| filter.allows_user(it.user.as_deref()))
            .count(),
        None => targets.len(),
    };
    let build = |filter: &Filter| {
        // The accepting node cannot tell that an emit concerns a user, so this is the only report.
        let stands_alone = filter.user.is_some() && filter.room.is_none();
        let kind = if stands_alone {
            Kind::Emit
        } else {
            Kind::Delivered
        };
        Line {
            namespace: Some(first.namespace_name.to_string()),
            event: Some(trace.event_name.clone()),
            recipients: Some(count(filter)),
            emit_id: Some(trace.emit_id.clone()).filter(|id| !id.is_empty()),
            payload: (filter.payloads && stands_alone)
                .then(|| emit.encoded_event.to_event())
                .flatten()
                .map(|it| truncated_event_json(&it)),
            ..Line::new(kind).with_rooms(&emit.rooms)
        }
    };
    tail::record(
        |filter| filter.allows_rooms(&emit.rooms) && count(filter) > 0,
        build,
    );
}

fn socket_line(kind: Kind, socket: &Socket) -> Line {
    Line::new(kind).with_socket(&socket.namespace_name, &socket.id, socket.user.as_deref())
}
