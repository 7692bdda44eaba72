//! The control routes, for tests: prices and failures on demand.

use std::time::{Duration, SystemTime};

use hyper::{Method, StatusCode};
use rust_decimal::{Decimal, prelude::ToPrimitive};
use serde::Deserialize;
use serde_json::json;
use time::{OffsetDateTime, format_description::well_known::Rfc3339};

use super::{
    alpaca,
    external::{AppOrder, Transfer},
    faults::{Fault, FaultKind, Faults},
    hours::Hours,
    venue::Floor,
};
use crate::http::{self, HttpRequest, HttpResponse};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Price {
    price: Decimal,
}

/// Until when it is closed.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Opens {
    opens: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Split {
    /// How many shares one becomes.
    into: Decimal,
}

/// Answers to `/exchange/…`.
pub(super) fn answer(floor: &Floor, asked: &HttpRequest) -> HttpResponse {
    let what = asked.path.trim_start_matches("/exchange/");
    match obey(floor, asked, what) {
        Ok(true) => http::nothing(StatusCode::NO_CONTENT),
        Ok(false) => http::nothing(StatusCode::NOT_FOUND),
        Err(message) => {
            let status = StatusCode::UNPROCESSABLE_ENTITY;
            http::json(status, &json!({ "message": message }))
        }
    }
}

/// Does it; false if there is no such thing.
fn obey(floor: &Floor, asked: &HttpRequest, what: &str) -> Result<bool, String> {
    let mut state = floor.lock();
    if let Some(symbol) = what.strip_prefix("prices/") {
        let cents = match asked.method {
            Method::PUT => {
                let Price { price } = asked.json()?;
                let cents = (price * Decimal::ONE_HUNDRED).to_u64();
                Some(
                    cents
                        .filter(|cents| *cents >= 2)
                        .ok_or("a price is at least 0.02")?,
                )
            }
            Method::DELETE => None,
            _ => return Ok(false),
        };
        state.market.set(symbol, cents);
        return Ok(true);
    }
    if what == "hours" {
        state.market.hours = match asked.method {
            Method::PUT => {
                let Opens { opens } = asked.json()?;
                let opens = OffsetDateTime::parse(&opens, &Rfc3339);
                Hours(Some(opens.map_err(|error| format!("opens: {error}"))?))
            }
            Method::DELETE => Hours::default(),
            _ => return Ok(false),
        };
        return Ok(true);
    }
    if what == "fees" {
        let is_asked = asked.method == Method::POST;
        if is_asked {
            state.market.charging.charge(SystemTime::now());
        }
        return Ok(is_asked);
    }
    if let Some(symbol) = what.strip_prefix("splits/") {
        if asked.method != Method::POST {
            return Ok(false);
        }
        let Split { into } = asked.json()?;
        let is_sound = into > Decimal::ZERO && into <= Decimal::ONE_THOUSAND;
        if !is_sound {
            return Err("a share becomes more than 0 and at most 1000".into());
        }
        state.split(symbol, into);
        return Ok(true);
    }
    if !["faults", "schwab", "orders", "transfers", "tokens"].contains(&what) {
        return Ok(false);
    }
    let (key, secret) = alpaca::login(asked).unwrap_or_default();
    let login = state.enter(&key, &secret).filter(|_| !key.is_empty());
    let (market, member) =
        login.ok_or("say whose account: its key is missing, or its secret is another")?;
    match asked.method {
        Method::PUT if what == "schwab" => state.schwab.behave(&key, asked.json()?),
        Method::POST if what == "orders" => {
            asked
                .json::<AppOrder>()?
                .place(&mut member.account, market)?;
            member.tell();
        }
        Method::POST if what == "transfers" => {
            asked
                .json::<Transfer>()?
                .book(&mut member.account, market)?;
        }
        Method::DELETE if what == "tokens" => state.alpaca_tokens.retain(|_, login| login.0 != key),
        _ if what != "faults" => return Ok(false),
        Method::POST => {
            let fault: Fault = asked.json()?;
            match fault.fault {
                FaultKind::LatePositions => {
                    let until = SystemTime::now() + Duration::from_millis(fault.ms);
                    member.account.lag(until);
                }
                FaultKind::PartFill => {
                    member.account.halves = Some(Duration::from_millis(fault.ms))
                }
                _ => member.faults.add(fault),
            }
        }
        Method::DELETE => {
            member.faults = Faults::default();
            member.account.lag(SystemTime::UNIX_EPOCH);
            member.account.halves = None;
        }
        _ => return Ok(false),
    }
    Ok(true)
}
