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
    broker::PLAY,
    http::{self, Disconnected, HttpRequest, HttpResponse},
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
use venue::Floor;

/// How an exchange is to be.
#[derive(Clone, Debug)]
pub(crate) struct Settings {
    /// The same number gives the same prices.
    pub(crate) seed: u64,
    /// What each account begins with.
    pub(crate) cash: Decimal,
    /// Requests that an account may make in a minute, 0 for no limit; as the broker has it, if nothing is said.
    pub(crate) rate: Option<u32>,
}

/// Opens an exchange; gives its address to `announce`, and ends only if it cannot listen.
pub(crate) async fn serve(
    listen: SocketAddr,
    settings: Settings,
    announce: impl FnOnce(SocketAddr),
) -> io::Result<()> {
    let listener = TcpListener::bind(listen).await?;
    announce(listener.local_addr()?);
    let floor = Arc::new(Floor::new(settings));
    let shared = floor.clone();
    let answer = move |request| answer(shared.clone(), request);
    tokio::join!(floor.run(), http::accept(&listener, answer));
    Ok(())
}

/// A time, as queries have it. A plus that was not encoded has become a space.
fn moment(text: &str) -> Result<SystemTime, String> {
    let moment = timestamp::read(&text.replace(' ', "+")).map(SystemTime::from);
    moment.ok_or_else(|| format!("invalid time: {text}"))
}

/// Does what is asked for, or what is to go wrong with it; none, if the answer is to be lost.
async fn carry_out(
    fault: Option<Fault>,
    act: impl FnOnce() -> HttpResponse,
    fail: impl FnOnce(StatusCode) -> HttpResponse,
) -> Option<HttpResponse> {
    let Some(fault) = fault else {
        return Some(act());
    };
    let status = StatusCode::from_u16(fault.status);
    let status = status.unwrap_or(StatusCode::SERVICE_UNAVAILABLE);
    match fault.fault {
        FaultKind::Delay => {
            tokio::time::sleep(Duration::from_millis(fault.ms)).await;
            Some(act())
        }
        FaultKind::Fail => Some(fail(status)),
        FaultKind::FailAfter => {
            act();
            Some(fail(status))
        }
        FaultKind::LoseAnswer => {
            act();
            None
        }
        _ => Some(act()),
    }
}

async fn answer(
    floor: Arc<Floor>,
    mut request: Request<Incoming>,
) -> Result<HttpResponse, Disconnected> {
    match request.uri().path() {
        "/stream" => return Ok(alpaca::stream(floor, &mut request)),
        "/v1/api/ws" => return Ok(ibkr::stream(floor, &mut request)),
        "/ws" => return Ok(schwab::stream(floor, &mut request)),
        _ => {}
    }
    let asked = match HttpRequest::read(request).await? {
        Ok(asked) => asked,
        Err(too_large) => return Ok(too_large),
    };
    // What was asked for is done even if the caller leaves meanwhile.
    let work = tokio::spawn(async move {
        let mut path = asked.path.trim_start_matches('/').splitn(3, '/');
        match (path.next(), path.next()) {
            (Some("exchange"), _) => Some(control::answer(&floor, &asked)),
            (Some("oauth"), _) => Some(alpaca::oauth::answer(&floor, &asked)),
            (Some("v1"), Some("api")) | (Some("oauth2" | "gw"), _) => {
                ibkr::answer(&floor, &asked).await
            }
            (Some("trader" | "marketdata" | "v1"), _) => schwab::answer(&floor, &asked).await,
            _ => alpaca::answer(&floor, &asked).await,
        }
    });
    let mut answer = work.await.ok().flatten().ok_or(Disconnected)?;
    let yes = HeaderValue::from_static("yes");
    answer.headers_mut().insert(PLAY, yes);
    Ok(answer)
}
