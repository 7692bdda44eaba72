//! An exchange with play money, behind the API of a broker.
//!
//! | module | what it is |
//! |---|---|
//! | `order` | PURE: an order, as every broker knows it |
//! | `listing` | PURE: the kinds of instruments |
//! | `market` | PURE: prices that move by chance |
//! | `account` | PURE: one account, its orders, and what becomes of them |
//! | `faults` | PURE: what is to go wrong |
//! | `hours` | PURE: when it is open |
//! | `fees` | PURE: what trades cost, and when that is charged |
//! | `floor` | all accounts and prices, and the time that moves them |
//! | `control` | prices and failures on demand |
//! | `outside` | orders in the broker's app, and transfers |
//! | `consent` | the page at which users log in |
//! | `socket` | requests that become WebSockets |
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
use tokio::net::TcpListener;

use crate::{
    broker::SIMULATED_HEADER,
    http::{self, ConnectionAborted, HttpRequest, HttpResponse},
    timestamp,
};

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
mod market;
mod order;
mod schwab;
mod socket;
mod venue;

use faults::{Fault, FaultKind};
use venue::Venue;

/// How an exchange is to be.
#[derive(Clone, Debug)]
pub(crate) struct ExchangeConfig {
    /// The same number gives the same prices.
    pub(crate) seed: u64,
    /// What each account begins with.
    pub(crate) cash: Decimal,
    /// Requests that an account may make in a minute, 0 for no limit; as the broker has it, if nothing is said.
    pub(crate) requests_per_minute: Option<u32>,
}

/// Opens an exchange; gives its address to `announce`, and ends only if it cannot listen.
pub(crate) async fn serve(
    listen: SocketAddr,
    config: ExchangeConfig,
    announce: impl FnOnce(SocketAddr),
) -> io::Result<()> {
    let listener = TcpListener::bind(listen).await?;
    announce(listener.local_addr()?);
    let venue = Arc::new(Venue::new(config));
    let shared = venue.clone();
    let response = move |request| handle_request(shared.clone(), request);
    tokio::join!(venue.run(), http::accept_loop(&listener, response));
    Ok(())
}

/// A time, as queries have it. A plus that was not encoded has become a space.
fn query_time(text: &str) -> Result<SystemTime, String> {
    let query_time = timestamp::parse_rfc3339(&text.replace(' ', "+")).map(SystemTime::from);
    query_time.ok_or_else(|| format!("invalid time: {text}"))
}

/// Does what is asked for, or what is to go wrong with it; none, if the answer is to be lost.
async fn run_with_fault(
    fault: Option<Fault>,
    action: impl FnOnce() -> HttpResponse,
    fail: impl FnOnce(StatusCode) -> HttpResponse,
) -> Option<HttpResponse> {
    let Some(fault) = fault else {
        return Some(action());
    };
    let status = StatusCode::from_u16(fault.status);
    let status = status.unwrap_or(StatusCode::SERVICE_UNAVAILABLE);
    match fault.fault {
        FaultKind::Delay => {
            tokio::time::sleep(Duration::from_millis(fault.ms)).await;
            Some(action())
        }
        FaultKind::Fail => Some(fail(status)),
        FaultKind::FailAfter => {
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
    venue: Arc<Venue>,
    mut request: Request<Incoming>,
) -> Result<HttpResponse, ConnectionAborted> {
    match request.uri().path() {
        "/stream" => return Ok(alpaca::stream(venue, &mut request)),
        "/v1/api/ws" => return Ok(ibkr::stream(venue, &mut request)),
        "/ws" => return Ok(schwab::stream(venue, &mut request)),
        _ => {}
    }
    let parsed = match HttpRequest::read(request).await? {
        Ok(parsed) => parsed,
        Err(too_large) => return Ok(too_large),
    };
    // What was asked for is done even if the caller leaves meanwhile.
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
    response.headers_mut().insert(SIMULATED_HEADER, yes);
    Ok(response)
}
