//! The `suite` profile: echoes messages on `/`, on `/custom`, and on a raw Engine.IO endpoint.

use serde_json::value::RawValue;
use tidings::{
    event::{Event, RoomClass},
    handler::{
        AdmittedClient, ApplicationHandler, BoxFuture, ClientEvent, ConnectError, ConnectRequest,
        Effect, NamespaceRules, SocketContext,
    },
    shard::connections::state_machine::RawMessage,
};

/// Echo handler for the official test suites.
pub(crate) struct EchoHandler;

impl ApplicationHandler for EchoHandler {
    fn namespace_rules(&self, name: &str) -> Option<NamespaceRules> {
        matches!(name, "/" | "/custom").then_some(NamespaceRules {
            has_recoverable_rooms: false,
            is_configured_by_name: true,
        })
    }

    fn room_class(&self, _namespace: &str, _room: &str) -> RoomClass {
        RoomClass::Live
    }

    fn authorize_connect(
        &self,
        _request: ConnectRequest,
    ) -> BoxFuture<Result<AdmittedClient, ConnectError>> {
        Box::pin(async { Ok(AdmittedClient::default()) })
    }

    fn on_connected(&self, context: &mut SocketContext<'_>) {
        let auth = match context.socket.auth_payload {
            Some(auth) => auth.to_owned(),
            None => empty_json_object(),
        };
        context.emit(Event {
            name: "auth".into(),
            args: vec![auth],
            attachments: Vec::new(),
        });
    }

    fn on_client_event(&self, context: &mut SocketContext<'_>, event: ClientEvent<'_>) {
        let args = event
            .event
            .args
            .iter()
            .map(|arg| (*arg).to_owned())
            .collect();
        let attachments = event.attachments.to_vec();
        match (&*event.event.name, event.ack_id) {
            ("message", _) => {
                context.emit(Event {
                    name: "message-back".into(),
                    args,
                    attachments,
                });
            }
            ("message-with-ack", Some(id)) => context.push_effect(Effect::Ack {
                id,
                args,
                attachments,
            }),
            _ => {}
        }
    }

    fn on_raw_engine_io_message(&self, message: RawMessage) -> Option<RawMessage> {
        Some(message)
    }

    fn keeps_handshake(&self) -> bool {
        true
    }
}

fn empty_json_object() -> Box<RawValue> {
    RawValue::from_string("{}".to_owned()).expect("an empty object is JSON")
}
