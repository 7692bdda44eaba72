//! Emit routes of the trading profile. The path determines the event and room, and the body is the
//! event's argument.

use std::sync::Arc;

use serde_json::value::RawValue;

use super::{
    Api,
    emit::{self, ApiResult},
    emit_command::{EmitCommand, user_room},
    error::ApiError,
    fields::{self, Fields},
    routes::{self, Operation, PathParams},
};
use crate::{
    config::{Channel, Param},
    event::{EmitRequest, Event},
};

/// Channel parameter and JSON field that hold an instrument's symbol.
const SYMBOL_PARAM: &str = "symbol";

/// Channel on which quotes are published.
const WATCHLIST_CHANNEL: &str = "watchlist";

/// Name of the event that carries a quote.
const QUOTE_EVENT: &str = "watchlist:quote";

/// Handles a request to a trading route. `id` is its idempotency key, if any.
pub(super) async fn handle(
    api: &Arc<Api>,
    operation: Operation,
    params: &PathParams,
    id: Option<String>,
    body: &[u8],
) -> ApiResult {
    let mut command = parse_command(api, operation, params, body)?;
    command.request.id = id;
    emit::execute(api, command).await
}

/// Parses a request to a trading route that is embedded in an emit as `path` and `data`.
pub(super) fn parse_by_path(api: &Api, path: &str, body: &[u8]) -> Result<EmitCommand, ApiError> {
    let (route, params) = routes::find("POST", path)?;
    parse_command(api, route.operation, &params, body)
}

fn parse_command(
    api: &Api,
    operation: Operation,
    params: &PathParams,
    body: &[u8],
) -> Result<EmitCommand, ApiError> {
    let param = |index: usize| params.get(index).map(String::as_str).unwrap_or_default();
    match operation {
        Operation::Portfolio => user_emit(api, "portfolio", "portfolio:updated", param(0), body),
        Operation::TradeExecuted => user_emit(api, "trades", "trade:executed", param(0), body),
        Operation::TradeFailed => user_emit(api, "trades", "trade:failed", param(0), body),
        Operation::Notice => user_emit(api, "trades", "account:notice", param(0), body),
        Operation::Quote => quote_emit(api, None, param(0), body),
        Operation::UserQuote => quote_emit(api, Some(param(0)), param(1), body),
        _ => Err(ApiError::invalid_params(
            "`path` is not a route of the trading profile; omit it for an ordinary emit",
        )),
    }
}

/// Builds an emit to a user's own room in `channel`.
fn user_emit(
    api: &Api,
    channel: &str,
    event: &str,
    user: &str,
    body: &[u8],
) -> Result<EmitCommand, ApiError> {
    user_room("id", user)?;
    let argument = parse_argument(body)?;
    let found = self::find_channel(api, channel)?;
    let mut rooms = found.rooms.iter();
    let own = rooms.find(|room| room.is_per_user() && room.client_variables().next().is_none());
    let room = own.map(|room| room.expand(|_| user));
    let room = require_room(room, channel, "a user")?;
    Ok(build_command(&found.namespace, room, event, argument))
}

/// Builds a quote emit for one user, or for all subscribers of the symbol.
fn quote_emit(
    api: &Api,
    user: Option<&str>,
    symbol: &str,
    body: &[u8],
) -> Result<EmitCommand, ApiError> {
    let own = user.map(|user| user_room("id", user)).transpose()?;
    let found = find_channel(api, WATCHLIST_CHANNEL)?;
    let symbol = valid_symbol(found.params.get(SYMBOL_PARAM), symbol)?;
    let argument = with_symbol(body, &symbol)?;
    let mut rooms = found.rooms.iter();
    let of_symbol = rooms.find(|room| room.variables().eq([SYMBOL_PARAM]));
    let room = own.or_else(|| Some(of_symbol?.expand(|_| &symbol)));
    let room = require_room(room, WATCHLIST_CHANNEL, "a symbol")?;
    Ok(build_command(&found.namespace, room, QUOTE_EVENT, argument))
}

fn require_room(room: Option<String>, channel: &str, owner: &str) -> Result<String, ApiError> {
    let message = || format!("the channel {channel:?} has no room specific to {owner}");
    room.ok_or_else(|| ApiError::not_found(message()))
}

fn find_channel(api: &Api, name: &str) -> Result<Channel, ApiError> {
    let missing = || {
        ApiError::not_found(format!(
            "the configuration has no channel {name:?}; use /api/v1/emit"
        ))
    };
    api.channels.load().get(name).cloned().ok_or_else(missing)
}

fn valid_symbol(rule: Option<&Param>, symbol: &str) -> Result<String, ApiError> {
    let is_valid = match rule {
        Some(rule) => rule.accept(symbol),
        None => Some(symbol.to_owned()),
    };
    is_valid.ok_or_else(|| {
        ApiError::invalid_params("`symbol` does not match the channel's parameter `symbol`")
    })
}

fn parse_argument(body: &[u8]) -> Result<Box<RawValue>, ApiError> {
    let text = fields::body_as_str(body)?;
    serde_json::from_str(text).map_err(|error| fields::invalid_json(&error))
}

/// Inserts `symbol` as the first field of a quote, replacing any existing one.
fn with_symbol(body: &[u8], symbol: &str) -> Result<Box<RawValue>, ApiError> {
    let fields = Fields::parse_any(body)?;
    let text = |text: &str| serde_json::to_string(text).expect("strings always serialize");
    let mut quote = format!("{{\"{SYMBOL_PARAM}\":{}", text(symbol));
    for (name, value) in fields.iter().filter(|(name, _)| *name != SYMBOL_PARAM) {
        quote.extend([",", &text(name), ":", value.get()]);
    }
    quote.push('}');
    Ok(RawValue::from_string(quote).expect("the quote is built from valid JSON"))
}

fn build_command(
    namespace: &str,
    room: String,
    event: &str,
    argument: Box<RawValue>,
) -> EmitCommand {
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
    EmitCommand {
        request,
        ack_timeout: None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn symbol_is_inserted_into_quote() {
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
        let error = with_symbol(b"7", "A").unwrap_err();
        assert_eq!(
            error.to_string(),
            "the body is a number; it must be an object"
        );
    }
}
