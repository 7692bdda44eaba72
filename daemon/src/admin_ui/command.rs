//! PURE: parses the commands that the Admin UI sends.

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde_json::value::RawValue;
use tidings_dataplane::{
    event::{EmitRequest, Event, RoomName},
    handler::ClientEvent,
    shard::target::{SocketAction, SocketSelector},
};

/// A command from the Admin UI, executed on all nodes.
#[derive(Debug)]
pub(super) enum AdminCommand {
    /// Emit an event.
    Emit(EmitRequest),
    /// Make the targeted sockets join or leave a room, or disconnect them.
    SocketAction(SocketSelector, SocketAction),
}

impl AdminCommand {
    /// Parses an event from the UI. Returns `None` if it is unknown or malformed.
    pub(super) fn parse(event: &ClientEvent<'_>) -> Option<Self> {
        let args = &event.event.args[..];
        match &*event.event.name {
            "emit" => parse_emit_command(args, event.attachments),
            "join" => {
                let (namespace, room, filter) = parse_action_args(args)?;
                socket_action_command(
                    namespace,
                    filter,
                    SocketAction::Join(vec![validate_room_name(room)?]),
                )
            }
            "leave" => {
                let (namespace, room, filter) = parse_action_args(args)?;
                socket_action_command(
                    namespace,
                    filter,
                    SocketAction::Leave(vec![validate_room_name(room)?]),
                )
            }
            "_disconnect" => {
                let (namespace, close, filter) = parse_action_args(args)?;
                socket_action_command(namespace, filter, SocketAction::Disconnect { close })
            }
            _ => None,
        }
    }

    /// Describes the command and its target for the log, without event payloads.
    pub(super) fn describe(&self) -> String {
        match self {
            AdminCommand::Emit(request) => {
                let (namespace, rooms) = (&request.namespace, &request.rooms);
                format!("emit to {rooms:?} in {namespace}")
            }
            AdminCommand::SocketAction(target, act) => {
                let namespace = target.namespace.as_deref().unwrap_or_default();
                format!("{act:?} for {:?} of {namespace}", target.rooms)
            }
        }
    }
}

fn parse_emit_command(args: &[&RawValue], attachments: &[Bytes]) -> Option<AdminCommand> {
    let [namespace, filter, name, args @ ..] = args else {
        return None;
    };
    let event = Event {
        name: parse_arg(name)?,
        args: args.iter().map(|arg| (*arg).to_owned()).collect(),
        attachments: attachments.to_vec(),
    };
    Some(AdminCommand::Emit(EmitRequest {
        namespace: parse_arg(namespace)?,
        rooms: non_empty_room_filter(parse_arg(filter)?)
            .into_iter()
            .collect(),
        excluded_rooms: Vec::new(),
        event,
        volatile: false,
        idempotency_key: None,
        local_only: false,
    }))
}

fn socket_action_command(
    namespace: String,
    filter: Option<String>,
    act: SocketAction,
) -> Option<AdminCommand> {
    let room = non_empty_room_filter(filter);
    let target = SocketSelector {
        namespace: Some(namespace),
        everybody: room.is_none(),
        rooms: room.into_iter().collect(),
        ..SocketSelector::default()
    };
    Some(AdminCommand::SocketAction(target, act))
}

/// Parses the arguments `namespace, value[, filter]`.
fn parse_action_args<T: DeserializeOwned>(
    args: &[&RawValue],
) -> Option<(String, T, Option<String>)> {
    let (namespace, value) = (parse_arg(args.first()?)?, parse_arg(args.get(1)?)?);
    let filter = match args.get(2) {
        Some(filter) => parse_arg(filter)?,
        None => None,
    };
    Some((namespace, value, filter))
}

fn parse_arg<T: DeserializeOwned>(arg: &RawValue) -> Option<T> {
    serde_json::from_str(arg.get()).ok()
}

fn validate_room_name(room: String) -> Option<String> {
    RoomName::validate(&room).is_ok().then_some(room)
}

/// Treats an empty room filter as absent, as `@socket.io/admin-ui` does.
fn non_empty_room_filter(filter: Option<String>) -> Option<String> {
    filter.filter(|filter| !filter.is_empty())
}

#[cfg(test)]
mod tests {
    use tidings_protocol::socket;

    use super::*;
    use crate::test_table::parse_test_cases;

    fn parse_command(data: &str) -> Option<AdminCommand> {
        AdminCommand::parse(&ClientEvent {
            event: socket::parse_event(data).unwrap(),
            attachments: &[],
            ack_id: None,
        })
    }

    #[test]
    fn socket_actions_target_a_room_or_whole_namespace() {
        for (data, description) in parse_test_cases(
            r#"
            ["join","/","r","s"] => Join(["r"]) for ["s"] of /
            ["leave","/a","r"] => Leave(["r"]) for [] of /a
            ["leave","/a","r",null] => Leave(["r"]) for [] of /a
            ["_disconnect","/",true,"s"] => Disconnect { close: true } for ["s"] of /
            "#,
        ) {
            let Some(command @ AdminCommand::SocketAction(..)) = parse_command(data) else {
                panic!("{data}");
            };
            assert_eq!(command.describe(), description);
            let everybody = description.contains("for []");
            assert!(
                matches!(command, AdminCommand::SocketAction(target, _) if target.everybody == everybody)
            );
        }
    }

    #[test]
    fn emit_preserves_raw_arguments() {
        let Some(AdminCommand::Emit(request)) =
            parse_command(r#"["emit","/","r","e",1.50,{"a":[ ]}]"#)
        else {
            panic!("expected an emit");
        };
        assert_eq!(
            (&*request.event.name, &request.rooms[..]),
            ("e", &["r".to_owned()][..])
        );
        let args: Vec<&str> = request.event.args.iter().map(|arg| arg.get()).collect();
        assert_eq!(args, ["1.50", r#"{"a":[ ]}"#]);
        let Some(AdminCommand::Emit(request)) = parse_command(r#"["emit","/",null,"e"]"#) else {
            panic!("expected an emit");
        };
        assert!(request.rooms.is_empty() && request.event.args.is_empty());
    }

    #[test]
    fn malformed_commands_are_ignored() {
        for data in [
            r#"["join"]"#,
            r#"["join","/"]"#,
            r#"["join","/",""]"#,
            r#"["join",1,"r"]"#,
            r#"["join","/","r",2]"#,
            r#"["_disconnect","/","yes"]"#,
            r#"["emit","/",null]"#,
            r#"["subscribe:trades"]"#,
        ] {
            assert!(parse_command(data).is_none(), "{data}");
        }
    }
}
