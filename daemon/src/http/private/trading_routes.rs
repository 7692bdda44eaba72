//! Emit routes of the trading profile. The path determines the event and room, and the body is the
//! event's argument.

use std::sync::Arc;

use serde_json::value::RawValue;
use tidings_config::{Channel, ParamRule};
use tidings_dataplane::event::{EmitRequest, Event};

use super::{
    PrivateApi,
    emit::{self, ApiResult},
    emit_command::{EmitCommand, room_name_for_user},
    error::ApiError,
    fields::{self, JsonBodyFields},
    routes::{self, Operation, PathParams},
};

/// Channel parameter and JSON field that hold an instrument's symbol.
const SYMBOL_PARAM: &str = "symbol";

/// Channel on which quotes are published.
const WATCHLIST_CHANNEL: &str = "watchlist";

/// Name of the event that carries a quote.
const QUOTE_EVENT_NAME: &str = "watchlist:quote";

/// Handles a request to a trading route. `id` is its idempotency key, if any.
pub(super) async fn handle_request(
    api: &Arc<PrivateApi>,
    operation: Operation,
    params: &PathParams,
    id: Option<String>,
    body: &[u8],
) -> ApiResult {
    let mut command = parse_emit_command(api, operation, params, body)
        .inspect_err(ApiError::report_malformed_emit)?;
    command.request.idempotency_key = id;
    emit::execute_emit(api, command).await
}

/// Parses a request to a trading route that is embedded in an emit as `path` and `data`.
pub(super) fn parse_emit_for_route_path(
    api: &PrivateApi,
    path: &str,
    body: &[u8],
) -> Result<EmitCommand, ApiError> {
    let (route, params) = routes::find_route("POST", path)?;
    parse_emit_command(api, route.operation, &params, body)
}

fn parse_emit_command(
    api: &PrivateApi,
    operation: Operation,
    params: &PathParams,
    body: &[u8],
) -> Result<EmitCommand, ApiError> {
    let param = |index: usize| params.get(index).map(String::as_str).unwrap_or_default();
    match operation {
        Operation::Portfolio => {
            build_user_room_emit(api, "portfolio", "portfolio:updated", param(0), body)
        }
        Operation::TradeExecuted => {
            build_user_room_emit(api, "trades", "trade:executed", param(0), body)
        }
        Operation::TradeFailed => {
            build_user_room_emit(api, "trades", "trade:failed", param(0), body)
        }
        Operation::Notice => build_user_room_emit(api, "trades", "account:notice", param(0), body),
        Operation::Quote => build_quote_emit(api, None, param(0), body),
        Operation::UserQuote => build_quote_emit(api, Some(param(0)), param(1), body),
        _ => Err(ApiError::invalid_params(
            "`path` is not a route of the trading profile; omit it for an ordinary emit",
        )),
    }
}

/// Builds an emit to a user's own room in `channel`.
fn build_user_room_emit(
    api: &PrivateApi,
    channel: &str,
    event: &str,
    user: &str,
    body: &[u8],
) -> Result<EmitCommand, ApiError> {
    room_name_for_user("id", user)?;
    let argument = parse_event_argument(body)?;
    let found = self::find_channel(api, channel)?;
    let mut rooms = found.rooms.iter();
    let own =
        rooms.find(|room| room.is_per_user() && room.client_supplied_variables().next().is_none());
    let room = own.map(|room| room.expand(|_| user));
    let room = room_or_not_found(room, channel, "a user")?;
    Ok(build_emit_command(&found.namespace, room, event, argument))
}

/// Builds a quote emit for one user, or for all subscribers of the symbol.
fn build_quote_emit(
    api: &PrivateApi,
    user: Option<&str>,
    symbol: &str,
    body: &[u8],
) -> Result<EmitCommand, ApiError> {
    let own = user
        .map(|user| room_name_for_user("id", user))
        .transpose()?;
    let found = find_channel(api, WATCHLIST_CHANNEL)?;
    let symbol = validate_symbol(found.params.get(SYMBOL_PARAM), symbol)?;
    let argument = insert_symbol_field(body, &symbol)?;
    let mut rooms = found.rooms.iter();
    let of_symbol = rooms.find(|room| room.variables().eq([SYMBOL_PARAM]));
    let room = own.or_else(|| Some(of_symbol?.expand(|_| &symbol)));
    let room = room_or_not_found(room, WATCHLIST_CHANNEL, "a symbol")?;
    Ok(build_emit_command(
        &found.namespace,
        room,
        QUOTE_EVENT_NAME,
        argument,
    ))
}

fn room_or_not_found(room: Option<String>, channel: &str, owner: &str) -> Result<String, ApiError> {
    let message = || format!("the channel {channel:?} has no room specific to {owner}");
    room.ok_or_else(|| ApiError::not_found(message()))
}

fn find_channel(api: &PrivateApi, name: &str) -> Result<Channel, ApiError> {
    let missing = || {
        ApiError::not_found(format!(
            "the configuration has no channel {name:?}; use /api/v1/emit"
        ))
    };
    api.channels.load().get(name).cloned().ok_or_else(missing)
}

fn validate_symbol(rule: Option<&ParamRule>, symbol: &str) -> Result<String, ApiError> {
    let is_valid = match rule {
        Some(rule) => rule.normalize_if_valid(symbol),
        None => Some(symbol.to_owned()),
    };
    is_valid.ok_or_else(|| {
        ApiError::invalid_params("`symbol` does not match the channel's parameter `symbol`")
    })
}

fn parse_event_argument(body: &[u8]) -> Result<Box<RawValue>, ApiError> {
    let text = fields::body_as_str(body)?;
    serde_json::from_str(text).map_err(|error| fields::invalid_json_error(&error))
}

/// Inserts `symbol` as the first field of a quote, replacing any existing one.
fn insert_symbol_field(body: &[u8], symbol: &str) -> Result<Box<RawValue>, ApiError> {
    let fields = JsonBodyFields::parse_allowing_unknown_fields(body)?;
    let text = |text: &str| serde_json::to_string(text).expect("strings always serialize");
    let mut quote = format!("{{\"{SYMBOL_PARAM}\":{}", text(symbol));
    for (name, value) in fields.iter().filter(|(name, _)| *name != SYMBOL_PARAM) {
        quote.extend([",", &text(name), ":", value.get()]);
    }
    quote.push('}');
    Ok(RawValue::from_string(quote).expect("the quote is built from valid JSON"))
}

fn build_emit_command(
    namespace: &str,
    room: String,
    event: &str,
    argument: Box<RawValue>,
) -> EmitCommand {
    let request = EmitRequest {
        namespace: namespace.to_owned(),
        rooms: vec![room],
        excluded_rooms: Vec::new(),
        event: Event {
            name: event.to_owned(),
            args: vec![argument],
            attachments: Vec::new(),
        },
        volatile: false,
        idempotency_key: None,
        local_only: false,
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
            assert_eq!(
                insert_symbol_field(body.as_bytes(), "A").unwrap().get(),
                quote
            );
        }
        let error = insert_symbol_field(b"7", "A").unwrap_err();
        assert_eq!(
            error.to_string(),
            "the body is a number; it must be an object"
        );
    }
}
