//! A simulated exchange for paper trading, served through the APIs of three brokers.
//!
//! | module | purpose |
//! |---|---|
//! | `order` | PURE: broker-independent orders and quotes |
//! | `instrument` | PURE: kinds of instruments |
//! | `market` | PURE: random-walk prices |
//! | `account` | PURE: an account's cash, positions and order matching |
//! | `faults` | PURE: fault injection |
//! | `hours` | PURE: market hours |
//! | `fees` | PURE: trading fees, and when they are charged |
//! | `venue` | all accounts and prices, and the tick that advances them |
//! | `control` | control API for setting prices and injecting faults |
//! | `external` | orders placed in the broker's own app, and transfers |
//! | `consent` | the OAuth consent page |
//! | `invalid_request` | the error for an invalid request |
//! | `socket` | WebSocket upgrades |
//! | `alpaca` | Alpaca's trading API |
//! | `schwab` | Schwab's trader API |
//! | `ibkr` | Interactive Brokers' Web API |

use std::{
    io,
    net::SocketAddr,
    sync::Arc,
    time::{Duration, SystemTime},
};

use hyper::{Request, StatusCode, body::Incoming, header::HeaderValue};
use rust_decimal::Decimal;
use tidings_trading_common::{
    http::SIMULATED_EXCHANGE_HEADER,
    http::{self, ConnectionAborted, HttpRequest, HttpResponse},
    timestamp,
};
use tokio::net::TcpListener;

mod account;
mod alpaca;
mod consent;
mod control;
mod external;
mod faults;
mod fees;
mod hours;
mod ibkr;
mod instrument;
mod invalid_request;
mod market;
mod order;
mod schwab;
mod socket;
mod venue;

use faults::{Fault, FaultKind};
use invalid_request::InvalidRequest;
use venue::SimulatedExchange;

/// Configuration of the simulated exchange.
#[derive(Clone, Debug)]
pub struct ExchangeConfig {
    /// RNG seed. Equal seeds give equal prices.
    pub price_seed: u64,
    /// Initial cash of each account.
    pub initial_cash: Decimal,
    /// Rate limit per account; 0 disables it. `None` uses each broker's real limit.
    pub requests_per_minute: Option<u32>,
}

/// Runs the exchange, and passes the bound address to `announce`. Returns only if it cannot listen.
pub async fn serve(
    listen: SocketAddr,
    config: ExchangeConfig,
    announce: impl FnOnce(SocketAddr),
) -> io::Result<()> {
    let listener = TcpListener::bind(listen).await?;
    announce(listener.local_addr()?);
    let venue = Arc::new(SimulatedExchange::new(config));
    let shared = venue.clone();
    let response = move |request| handle_request(shared.clone(), request);
    tokio::join!(
        venue.run_tick_loop(),
        http::accept_loop(&listener, response)
    );
    Ok(())
}

/// Parses a timestamp from a query string, where an unencoded `+` has become a space.
fn parse_query_time(text: &str) -> Result<SystemTime, InvalidRequest> {
    let query_time = timestamp::parse_rfc3339(&text.replace(' ', "+")).map(SystemTime::from);
    query_time.ok_or_else(|| InvalidRequest::Parameter("time", text.into()))
}

/// Runs `action`, subject to an injected fault. Returns `None` if the response is to be lost.
async fn run_with_injected_fault(
    fault: Option<Fault>,
    action: impl FnOnce() -> HttpResponse,
    fail: impl FnOnce(StatusCode) -> HttpResponse,
) -> Option<HttpResponse> {
    let Some(fault) = fault else {
        return Some(action());
    };
    let status = StatusCode::from_u16(fault.http_status);
    let status = status.unwrap_or(StatusCode::SERVICE_UNAVAILABLE);
    match fault.kind {
        FaultKind::Delay => {
            tokio::time::sleep(Duration::from_millis(fault.delay_ms)).await;
            Some(action())
        }
        FaultKind::FailWithoutExecuting => Some(fail(status)),
        FaultKind::FailAfterExecuting => {
            action();
            Some(fail(status))
        }
        FaultKind::LoseResponse => {
            action();
            None
        }
        _ => Some(action()),
    }
}

async fn handle_request(
    venue: Arc<SimulatedExchange>,
    mut request: Request<Incoming>,
) -> Result<HttpResponse, ConnectionAborted> {
    match request.uri().path() {
        "/stream" => return Ok(alpaca::accept_websocket(venue, &mut request)),
        "/v1/api/ws" => return Ok(ibkr::accept_websocket(venue, &mut request)),
        "/ws" => return Ok(schwab::accept_websocket(venue, &mut request)),
        _ => {}
    }
    let parsed = match HttpRequest::read(request).await? {
        Ok(parsed) => parsed,
        Err(too_large) => return Ok(too_large),
    };
    // Spawn, so that the request is executed even if the caller disconnects.
    let work = tokio::spawn(async move {
        let mut path = parsed.path.trim_start_matches('/').splitn(3, '/');
        match (path.next(), path.next()) {
            (Some("exchange"), _) => Some(control::handle_request(&venue, &parsed)),
            (Some("oauth"), _) => Some(alpaca::oauth::handle_request(&venue, &parsed)),
            (Some("v1"), Some("api")) | (Some("oauth2" | "gw"), _) => {
                ibkr::handle_request(&venue, &parsed).await
            }
            (Some("trader" | "marketdata" | "v1"), _) => {
                schwab::handle_request(&venue, &parsed).await
            }
            _ => alpaca::handle_request(&venue, &parsed).await,
        }
    });
    let mut response = work.await.ok().flatten().ok_or(ConnectionAborted)?;
    let yes = HeaderValue::from_static("yes");
    response
        .headers_mut()
        .insert(SIMULATED_EXCHANGE_HEADER, yes);
    Ok(response)
}
