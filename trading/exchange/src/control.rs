//! Control API for tests: sets prices and market hours, and injects faults.

use std::time::{Duration, SystemTime};

use hyper::{Method, StatusCode};
use rust_decimal::{Decimal, prelude::ToPrimitive};
use serde::Deserialize;
use serde_json::json;
use tidings_trading_common::http::{self, HttpRequest, HttpResponse};
use time::{OffsetDateTime, format_description::well_known::Rfc3339};

use super::{
    InvalidRequest, alpaca,
    external::{ExternalOrderRequest, Transfer},
    faults::{Fault, FaultKind, FaultQueue},
    hours::MarketHours,
    venue::SimulatedExchange,
};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct SetPriceBody {
    price: Decimal,
}

/// Body of a request that closes the market until the RFC 3339 time `opens`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct CloseMarketUntilBody {
    opens: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct StockSplitBody {
    /// Number of shares that each share becomes.
    into: Decimal,
}

/// Handles requests to `/exchange/…`.
pub(super) fn handle_request(venue: &SimulatedExchange, request: &HttpRequest) -> HttpResponse {
    let route = request.path.trim_start_matches("/exchange/");
    match execute_control_request(venue, request, route) {
        Ok(true) => http::empty_response(StatusCode::NO_CONTENT),
        Ok(false) => http::empty_response(StatusCode::NOT_FOUND),
        Err(error) => {
            let status = StatusCode::UNPROCESSABLE_ENTITY;
            http::json_response(status, &json!({ "message": error.to_string() }))
        }
    }
}

/// Executes a control request. Returns false if the route does not exist.
fn execute_control_request(
    venue: &SimulatedExchange,
    request: &HttpRequest,
    route: &str,
) -> Result<bool, InvalidRequest> {
    let mut state = venue.lock();
    if let Some(symbol) = route.strip_prefix("prices/") {
        let cents = match request.method {
            Method::PUT => {
                let SetPriceBody { price } = request.parse_json_body()?;
                let cents = (price * Decimal::ONE_HUNDRED).to_u64();
                Some(
                    cents
                        .filter(|cents| *cents >= 2)
                        .ok_or(InvalidRequest::Rule("price must be at least 0.02"))?,
                )
            }
            Method::DELETE => None,
            _ => return Ok(false),
        };
        state.market.pin_price(symbol, cents);
        return Ok(true);
    }
    if route == "hours" {
        state.market.hours = match request.method {
            Method::PUT => {
                let CloseMarketUntilBody { opens } = request.parse_json_body()?;
                let opens = OffsetDateTime::parse(&opens, &Rfc3339);
                MarketHours(Some(opens.map_err(InvalidRequest::OpeningTime)?))
            }
            Method::DELETE => MarketHours::default(),
            _ => return Ok(false),
        };
        return Ok(true);
    }
    if route == "fees" {
        let is_post = request.method == Method::POST;
        if is_post {
            state.market.fee_schedule.charge_now(SystemTime::now());
        }
        return Ok(is_post);
    }
    if let Some(symbol) = route.strip_prefix("splits/") {
        if request.method != Method::POST {
            return Ok(false);
        }
        let StockSplitBody { into } = request.parse_json_body()?;
        let is_valid = into > Decimal::ZERO && into <= Decimal::ONE_THOUSAND;
        if !is_valid {
            return Err(InvalidRequest::Rule(
                "into must be greater than 0 and at most 1000",
            ));
        }
        state.apply_stock_split(symbol, into);
        return Ok(true);
    }
    if ![
        "faults",
        "schwab",
        "orders",
        "transfers",
        "tokens",
        "margin",
    ]
    .contains(&route)
    {
        return Ok(false);
    }
    let (key, secret) = alpaca::extract_credentials(request).unwrap_or_default();
    let login = state
        .authenticate(&key, &secret)
        .filter(|_| !key.is_empty());
    let (market, customer) = login.ok_or(InvalidRequest::Rule(
        "cannot identify the account: the key is missing or the secret is wrong",
    ))?;
    match request.method {
        Method::PUT if route == "schwab" => state
            .schwab_logins
            .set_quirks(&key, request.parse_json_body()?),
        Method::POST if route == "orders" => {
            request
                .parse_json_body::<ExternalOrderRequest>()?
                .place(&mut customer.account, market)?;
            customer.publish_order_updates();
        }
        Method::POST if route == "transfers" => {
            request
                .parse_json_body::<Transfer>()?
                .apply(&mut customer.account, market)?;
        }
        Method::DELETE if route == "tokens" => {
            state.alpaca_tokens.retain(|_, login| login.0 != key)
        }
        Method::PUT | Method::DELETE if route == "margin" => {
            customer.account.is_margin = request.method == Method::PUT;
        }
        _ if route != "faults" => return Ok(false),
        Method::POST => {
            let fault: Fault = request.parse_json_body()?;
            match fault.kind {
                FaultKind::StalePositions => {
                    let until = SystemTime::now() + Duration::from_millis(fault.delay_ms);
                    customer.account.freeze_reported_positions(until);
                }
                FaultKind::PartialFill => {
                    customer.account.injected_partial_fill_delay =
                        Some(Duration::from_millis(fault.delay_ms))
                }
                _ => customer.faults.add(fault),
            }
        }
        Method::DELETE => {
            customer.faults = FaultQueue::default();
            customer
                .account
                .freeze_reported_positions(SystemTime::UNIX_EPOCH);
            customer.account.injected_partial_fill_delay = None;
        }
        _ => return Ok(false),
    }
    Ok(true)
}
