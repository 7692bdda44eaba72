//! Emits of the trading profile: the path says what and where, the body is the event's argument.

use std::sync::Arc;

use serde_json::value::RawValue;

use super::{
    Api,
    emit::{self, Outcome},
    emit_command::{Command, user_room},
    error::ApiRefusal,
    fields::{self, Fields},
    routes::{self, Call, Params},
};
use crate::{
    config::{Channel, Param},
    event::{EmitRequest, Event},
};

/// The name of an instrument.
const SYMBOL: &str = "symbol";

/// The channel of quotes.
const WATCHLIST: &str = "watchlist";

/// The event that carries a quote.
const QUOTE: &str = "watchlist:quote";

/// Answers a call at its own route. It may carry an idempotency key.
pub(super) async fn answer(
    api: &Arc<Api>,
    call: Call,
    params: &Params,
    id: Option<String>,
    body: &[u8],
) -> Outcome {
    let mut command = read(api, call, params, body)?;
    command.request.id = id;
    emit::perform(api, command).await
}

/// A call that stands among emits: its path, and its body.
pub(super) fn by_path(api: &Api, path: &str, body: &[u8]) -> Result<Command, ApiRefusal> {
    let (route, params) = routes::find("POST", path)?;
    read(api, route.call, &params, body)
}

fn read(api: &Api, call: Call, params: &Params, body: &[u8]) -> Result<Command, ApiRefusal> {
    let param = |index: usize| params.get(index).map(String::as_str).unwrap_or_default();
    match call {
        Call::Portfolio => to_user(api, "portfolio", "portfolio:updated", param(0), body),
        Call::TradeExecuted => to_user(api, "trades", "trade:executed", param(0), body),
        Call::TradeFailed => to_user(api, "trades", "trade:failed", param(0), body),
        Call::Notice => to_user(api, "trades", "account:notice", param(0), body),
        Call::Quote => quote(api, None, param(0), body),
        Call::UserQuote => quote(api, Some(param(0)), param(1), body),
        _ => Err(ApiRefusal::params(
            "`path` is none of the trading profile's; emits stand here as they are",
        )),
    }
}

/// An event for the rooms of one of a user's channels.
fn to_user(
    api: &Api,
    channel: &str,
    event: &str,
    user: &str,
    body: &[u8],
) -> Result<Command, ApiRefusal> {
    user_room("id", user)?;
    let argument = argument(body)?;
    let found = self::channel(api, channel)?;
    let mut rooms = found.rooms.iter();
    let own = rooms.find(|room| room.is_per_user() && room.client_variables().next().is_none());
    let room = own.map(|room| room.expand(|_| user));
    let room = there(room, channel, "a user")?;
    Ok(command(&found.namespace, room, event, argument))
}

/// A quote for one user, or for all who watch the symbol.
fn quote(api: &Api, user: Option<&str>, symbol: &str, body: &[u8]) -> Result<Command, ApiRefusal> {
    let own = user.map(|user| user_room("id", user)).transpose()?;
    let found = channel(api, WATCHLIST)?;
    let symbol = accepted(found.params.get(SYMBOL), symbol)?;
    let argument = with_symbol(body, &symbol)?;
    let mut rooms = found.rooms.iter();
    let of_symbol = rooms.find(|room| room.variables().eq([SYMBOL]));
    let room = own.or_else(|| Some(of_symbol?.expand(|_| &symbol)));
    let room = there(room, WATCHLIST, "a symbol")?;
    Ok(command(&found.namespace, room, QUOTE, argument))
}

fn there(room: Option<String>, channel: &str, whose: &str) -> Result<String, ApiRefusal> {
    let why = || format!("the channel {channel:?} has no room of {whose} alone");
    room.ok_or_else(|| ApiRefusal::not_found(why()))
}

fn channel(api: &Api, name: &str) -> Result<Channel, ApiRefusal> {
    let missing = || {
        ApiRefusal::not_found(format!(
            "the configuration has no channel {name:?}; use /api/v1/emit"
        ))
    };
    api.channels.now().get(name).cloned().ok_or_else(missing)
}

fn accepted(rule: Option<&Param>, symbol: &str) -> Result<String, ApiRefusal> {
    let accepted = match rule {
        Some(rule) => rule.accept(symbol),
        None => Some(symbol.to_owned()),
    };
    accepted.ok_or_else(|| {
        ApiRefusal::params("`symbol` is not what the channel's parameter `symbol` allows")
    })
}

fn argument(body: &[u8]) -> Result<Box<RawValue>, ApiRefusal> {
    let text = fields::text(body)?;
    serde_json::from_str(text).map_err(|error| fields::not_json(&error))
}

/// A quote with its symbol first; one that it brought gives way.
fn with_symbol(body: &[u8], symbol: &str) -> Result<Box<RawValue>, ApiRefusal> {
    let fields = Fields::any(body)?;
    let text = |text: &str| serde_json::to_string(text).expect("texts are JSON");
    let mut quote = format!("{{\"{SYMBOL}\":{}", text(symbol));
    for (name, value) in fields.iter().filter(|(name, _)| *name != SYMBOL) {
        quote.extend([",", &text(name), ":", value.get()]);
    }
    quote.push('}');
    Ok(RawValue::from_string(quote).expect("it is put together from JSON"))
}

fn command(namespace: &str, room: String, event: &str, argument: Box<RawValue>) -> Command {
    let request = EmitRequest {
        namespace: namespace.to_owned(),
        rooms: vec![room],
        except: Vec::new(),
        event: Event {
            name: event.to_owned(),
            args: vec![argument],
            attachments: Vec::new(),
        },
        volatile: false,
        id: None,
        local: false,
    };
    Command { request, ack: None }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_quote_gets_its_symbol() {
        for (body, quote) in [
            ("{}", r#"{"symbol":"A"}"#),
            (r#" { "bid" : 1.50 } "#, r#"{"symbol":"A","bid":1.50}"#),
            (
                r#"{"x":"é\n","symbol":7,"y":[1 ]}"#,
                r#"{"symbol":"A","x":"é\n","y":[1 ]}"#,
            ),
            (r#"{"\"k\"":null}"#, r#"{"symbol":"A","\"k\"":null}"#),
        ] {
            assert_eq!(with_symbol(body.as_bytes(), "A").unwrap().get(), quote);
        }
        let refusal = with_symbol(b"7", "A").unwrap_err();
        assert_eq!(
            refusal.to_string(),
            "the body is a number; it must be an object"
        );
    }
}
