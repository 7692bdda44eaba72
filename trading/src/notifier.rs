//! Sends order notifications, notices and portfolios to users through the gateway.

use std::{
    convert::Infallible,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use base64::{Engine, engine::general_purpose::STANDARD};
use hyper::{Method, StatusCode};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use tidings_common::backoff::Backoff;
use tidings_trading_common::json_fields::decimal_to_json;
use tokio::{sync::Notify, time::timeout};

use self::discord_feed::DiscordFeed;
use crate::{
    account_worker::{AccountVerification, AccountWorker, ExternalTrade},
    broker::{AccountSnapshot, Position, held_stock_quantity},
    client::{HttpClient, TransportError},
    discord::DiscordChannels,
    journal::JournalWriteError,
    order::{NotificationKind, Order, OrderNotification},
    order_json::format_timestamp,
    responses::{Amount, InstrumentBody, PortfolioBody, PositionBody, to_json},
    settings::GatewaySettings,
};

mod discord_feed;

/// Initial delay of the exponential backoff between retries.
const INITIAL_RETRY_BACKOFF: Duration = Duration::from_millis(100);
/// Maximum delay between retries.
const MAX_RETRY_BACKOFF: Duration = Duration::from_secs(5);
/// Number of attempts after which a notice is dropped.
const MAX_NOTICE_DELIVERY_ATTEMPTS: u32 = 20;
/// Maximum length of an idempotency key that the gateway accepts.
const MAX_IDEMPOTENCY_KEY_LEN: usize = 128;
/// Time within which changes are combined into one portfolio update.
const PORTFOLIO_UPDATE_DEBOUNCE: Duration = Duration::from_secs(1);

/// Error from a request to the gateway.
#[derive(Debug, thiserror::Error)]
pub(crate) enum GatewayError {
    #[error(transparent)]
    NoResponse(#[from] TransportError),
    /// Unsuccessful response, with its status and body.
    #[error("{0} {1}")]
    ErrorStatus(StatusCode, String),
}

pub(crate) struct Notifier {
    client: HttpClient,
    gateway_settings: GatewaySettings,
    discord: Arc<DiscordChannels>,
}

impl Notifier {
    pub(crate) fn new(
        client: HttpClient,
        gateway_settings: GatewaySettings,
        discord: Arc<DiscordChannels>,
    ) -> Self {
        Self {
            client,
            gateway_settings,
            discord,
        }
    }

    /// Delivers all of an account's notifications until a journal write fails.
    pub(crate) async fn run(&self, worker: &AccountWorker) -> JournalWriteError {
        let traded = Notify::new();
        // Send an initial portfolio, to cover changes made while the trader was down.
        traded.notify_one();
        let discord = DiscordFeed::start(&self.discord, worker);
        tokio::select! {
            error = self.notify_order_events(worker, &traded, &discord) => error,
            never = self.notify_external_trades(worker, &traded, &discord) => match never {},
            never = self.send_notices(worker) => match never {},
            never = self.send_portfolio_updates(worker, &traded) => match never {},
        }
    }

    /// Delivers order notifications in order, retrying each until the gateway accepts it.
    async fn notify_order_events(
        &self,
        worker: &AccountWorker,
        traded: &Notify,
        discord: &DiscordFeed<'_>,
    ) -> JournalWriteError {
        loop {
            let (notification, order) = match worker.orders.next_notification().await {
                Ok(notification) => notification,
                Err(error) => return error,
            };
            if matches!(notification.kind, NotificationKind::PositionUnprotected(_))
                && !may_hold_position(worker, &order).await
            {
                // The shares were sold externally.
                if let Err(error) = worker.mark_notification_delivered(notification).await {
                    return error;
                }
                continue;
            }
            let (route, body) =
                notification_route_and_body(&worker.account_name, &notification, &order);
            if let Err(error) = discord.offer_order_events().await {
                return error;
            }
            // Include the creation time, so that traders sharing a gateway do not share idempotency
            // keys.
            let id = format!("{}:{}", order.created_at, notification.id);
            // The feed is cancel-safe.
            tokio::select! {
                () = self.send_with_retry(worker, route, &id, &body) => {}
                error = discord.follow_order_events() => return error,
            }
            traded.notify_one();
            if let Err(error) = worker.mark_notification_delivered(notification).await {
                return error;
            }
        }
    }

    /// Delivers a notification for each external trade.
    async fn notify_external_trades(
        &self,
        worker: &AccountWorker,
        traded: &Notify,
        discord: &DiscordFeed<'_>,
    ) -> Infallible {
        loop {
            let trade = worker.fills.next_external_trade().await;
            let mut body = external_trade_json(&worker.account_name, &trade);
            if worker.fills.is_before_restore(trade.traded_at) {
                body["restored"] = json!(true);
                body["externalTradeId"] = json!(trade.external_trade_id());
            }
            discord.offer_external_trades();
            let id = trade.trade_id();
            // The feed is cancel-safe.
            tokio::select! {
                () = self.send_with_retry(worker, "trades/executed", &id, &body) => {}
                never = discord.follow_external_trades() => match never {},
            }
            worker.fills.mark_external_trade_notified();
            traded.notify_one();
        }
    }

    /// Delivers notices, with a limited number of attempts each.
    async fn send_notices(&self, worker: &AccountWorker) -> Infallible {
        loop {
            let notice = worker.notices.next_notice().await;
            let order = notice.order_id_and_symbol.as_ref();
            if let Some(((id, symbol), (side, quantity))) = order.zip(notice.unprotected) {
                let body = json!({
                    "tradeId": notice.id,
                    "account": worker.account_name,
                    "orderId": id,
                    "symbol": symbol,
                    "side": side.name(),
                    "quantity": decimal_to_json(quantity),
                    "filled": 0,
                    "unprotected": true,
                    "elsewhere": true,
                    "state": "canceled",
                    "reason": notice.text,
                    "time": format_timestamp(notice.created_at),
                });
                let id = format!("{}:{}", notice.created_at, notice.id);
                self.send_with_retry(worker, "trades/failed", &id, &body)
                    .await;
                continue;
            }
            let body = json!({
                "noticeId": notice.id,
                "account": worker.account_name,
                "kind": notice.kind,
                "orderId": order.map(|(id, _)| id),
                "symbol": order.map(|(_, symbol)| symbol),
                "text": notice.text,
                "time": format_timestamp(notice.created_at),
            });
            for _ in 0..MAX_NOTICE_DELIVERY_ATTEMPTS {
                let id = format!("{}:{}", notice.created_at, notice.id);
                match self.post_to_user(worker, "notices", Some(&id), &body).await {
                    Ok(()) => break,
                    // The node has no channel `trades`.
                    Err(GatewayError::ErrorStatus(StatusCode::NOT_FOUND, _)) => break,
                    Err(_) => tokio::time::sleep(MAX_RETRY_BACKOFF).await,
                }
            }
        }
    }

    /// Posts with exponential backoff until the gateway accepts the request.
    async fn send_with_retry(&self, worker: &AccountWorker, route: &str, id: &str, body: &Value) {
        let mut backoff = Backoff::new(INITIAL_RETRY_BACKOFF, MAX_RETRY_BACKOFF);
        while let Err(reason) = self.post_to_user(worker, route, Some(id), body).await {
            if route == "notices"
                && matches!(reason, GatewayError::ErrorStatus(StatusCode::NOT_FOUND, _))
            {
                tracing::warn!(account = %worker.account_name, "the node has no channel trades for notice {id}");
                break;
            }
            worker
                .gateway
                .set_notification_error(Some(reason.to_string()));
            tokio::time::sleep(backoff.next_delay()).await;
        }
        worker.gateway.set_notification_error(None);
    }

    /// Sends the portfolio after each trade, and periodically as prices move.
    async fn send_portfolio_updates(&self, worker: &AccountWorker, traded: &Notify) -> Infallible {
        loop {
            let _ = timeout(
                worker.account_settings.portfolio_update_interval,
                traded.notified(),
            )
            .await;
            tokio::time::sleep(PORTFOLIO_UPDATE_DEBOUNCE).await;
            if worker.connection.verification_status() != AccountVerification::Confirmed {
                // The portfolio may belong to another account.
                traded.notify_one();
                continue;
            }
            if worker.connection.login_problem().is_some() {
                // The worker retries the login, with backoff.
                worker.gateway.has_latest_portfolio.store(false, Relaxed);
                traded.notify_one();
                continue;
            }
            let is_synced = match worker.risk.cached_account_snapshot(Duration::ZERO).await {
                Ok(funds) => (self
                    .post_to_user(
                        worker,
                        "portfolio",
                        None,
                        &to_json(portfolio_json(&worker.account_name, &funds)),
                    )
                    .await)
                    .is_ok(),
                Err(_) => false,
            };
            worker
                .gateway
                .has_latest_portfolio
                .store(is_synced, Relaxed);
            if !is_synced {
                tokio::time::sleep(MAX_RETRY_BACKOFF).await;
                traded.notify_one();
            }
        }
    }

    async fn post_to_user(
        &self,
        worker: &AccountWorker,
        route: &str,
        id: Option<&str>,
        body: &Value,
    ) -> Result<(), GatewayError> {
        let user = utf8_percent_encode(&worker.account_settings.gateway_user, NON_ALPHANUMERIC);
        let path = format!("users/{user}/{route}");
        let key = id.map(|id| idempotency_key(&worker.account_name, id));
        let sent = self.send_gateway_request(Method::POST, &path, key.as_deref(), body);
        match sent.await {
            // The gateway has the event from before a restart, since which its order has changed.
            Ok(_) | Err(GatewayError::ErrorStatus(StatusCode::CONFLICT, _)) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Sends the trader's status for the gateway's admin page, and returns the response.
    pub(crate) async fn send_status_report(
        &self,
        name: &str,
        report: &Value,
    ) -> Result<Value, GatewayError> {
        let name = utf8_percent_encode(name, NON_ALPHANUMERIC);
        let path = format!("executors/{name}");
        self.send_gateway_request(Method::PUT, &path, None, report)
            .await
    }

    async fn send_gateway_request(
        &self,
        method: Method,
        path: &str,
        id: Option<&str>,
        body: &Value,
    ) -> Result<Value, GatewayError> {
        let url = format!("{}/api/v1/{path}", self.gateway_settings.url);
        let bearer = format!("Bearer {}", self.gateway_settings.api_key.expose());
        let mut headers = vec![("Authorization", &*bearer)];
        headers.extend(id.map(|id| ("Idempotency-Key", id)));
        let response = self
            .client
            .send_json(method, &url, &headers, Some(body))
            .await?;
        match response.status.is_success() {
            true => Ok(response.json()),
            false => {
                let body = String::from_utf8_lossy(&response.body).into_owned();
                Err(GatewayError::ErrorStatus(response.status, body))
            }
        }
    }
}

/// Returns an event's idempotency key. The gateway refuses an event whose key it has seen for any
/// user, so the key names the account. A key that the gateway would refuse is hashed.
fn idempotency_key(account: &str, event_id: &str) -> String {
    let key = format!("{account}:{event_id}");
    match key.len() <= MAX_IDEMPOTENCY_KEY_LEN && key.bytes().all(|byte| byte.is_ascii_graphic()) {
        true => key,
        false => format!("{account:.64}:{}", STANDARD.encode(Sha256::digest(key))),
    }
}

/// Returns whether the account holds the order's stock. Assumes so if the broker does not respond.
async fn may_hold_position(worker: &AccountWorker, order: &Order) -> bool {
    // An empty list of positions alone must not suppress a warning.
    if !worker.has_closing_trade_since(order) {
        return true;
    }
    let funds = worker.positions.fetch_account_snapshot().await;
    !funds.is_ok_and(|funds| {
        held_stock_quantity(&funds.positions, &order.request.symbol, None).is_zero()
    })
}

/// Returns the gateway route and JSON body for a notification.
fn notification_route_and_body(
    account: &str,
    notification: &OrderNotification,
    order: &Order,
) -> (&'static str, Value) {
    let mut notification_body = json!({
        "tradeId": notification.id,
        "account": account,
        "orderId": order.id,
        "symbol": order.request.symbol,
        "side": order.request.side.name(),
        "time": format_timestamp(notification.created_at),
    });
    match &notification.kind {
        NotificationKind::Filled(traded) | NotificationKind::FillsCorrected(traded) => {
            let price = match traded.quantity.is_zero() {
                true => order.filled_cost.checked_div(traded.cumulative_quantity),
                false => traded.cost.checked_div(traded.quantity),
            };
            if matches!(notification.kind, NotificationKind::FillsCorrected(_)) {
                notification_body["correction"] = json!(true);
            }
            notification_body["time"] = json!(format_timestamp(
                traded.filled_at.unwrap_or(notification.created_at)
            ));
            notification_body["quantity"] = decimal_to_json(traded.quantity);
            notification_body["price"] = decimal_to_json(price.unwrap_or_default().round_dp(6));
            notification_body["filled"] = decimal_to_json(traded.cumulative_quantity);
            ("trades/executed", notification_body)
        }
        NotificationKind::PositionUnprotected(quantity) => {
            notification_body["quantity"] = decimal_to_json(*quantity);
            notification_body["filled"] = decimal_to_json(order.filled_quantity);
            notification_body["unprotected"] = json!(true);
            notification_body["reason"] = json!(order.unprotected_reason());
            notification_body["state"] = json!(order.state);
            ("trades/failed", notification_body)
        }
        NotificationKind::Notice { kind, text } => {
            let notice = json!({
                "noticeId": notification.id,
                "account": account,
                "kind": kind,
                "orderId": order.id,
                "symbol": order.request.symbol,
                "text": text,
                "time": format_timestamp(notification.created_at),
            });
            ("notices", notice)
        }
        NotificationKind::Failed(reason) => {
            notification_body["quantity"] = decimal_to_json(order.request.quantity);
            notification_body["filled"] = decimal_to_json(order.filled_quantity);
            notification_body["reason"] = json!(reason);
            ("trades/failed", notification_body)
        }
    }
}

/// Returns the JSON body for an external trade.
fn external_trade_json(account: &str, trade: &ExternalTrade) -> Value {
    let price = trade.cost.checked_div(trade.quantity);
    let mut body = json!({
        "tradeId": trade.trade_id(),
        "account": account,
        "orderId": trade.broker_order_id,
        "symbol": trade.symbol,
        "side": trade.side.name(),
        "quantity": decimal_to_json(trade.quantity),
        "price": decimal_to_json(price.unwrap_or_default().round_dp(6)),
        "filled": decimal_to_json(trade.cumulative_quantity),
        "time": format_timestamp(trade.traded_at),
    });
    match &trade.lost_order {
        Some(order) => {
            body["orderId"] = json!(order.id);
            body["filled"] = decimal_to_json(order.filled);
        }
        None => body["elsewhere"] = json!(true),
    }
    if let Some(instrument) = InstrumentBody::unless_us_stock(&trade.instrument) {
        body["instrument"] = to_json(instrument);
    }
    body
}

/// Renders an account's portfolio. Values that the broker did not report are `null`, not 0.
pub(crate) fn portfolio_json(account: &str, funds: &AccountSnapshot) -> PortfolioBody {
    let position = |held: &Position| PositionBody {
        symbol: held.symbol.clone(),
        quantity: Amount::from(held.quantity),
        price: held.price.map(Amount::from),
        value: held.market_value.map(Amount::from),
        change: held.unrealized_pnl.map(Amount::from),
        currency: held.instrument.currency.clone(),
        instrument: InstrumentBody::unless_us_stock(&held.instrument),
    };
    PortfolioBody {
        account: account.to_owned(),
        cash: funds.cash.map(Amount::from),
        buying_power: funds.buying_power.map(Amount::from),
        total: funds.total_value.map(Amount::from),
        day_change: funds.daily_pnl.map(Amount::from),
        positions: funds.positions.iter().map(position).collect::<Vec<_>>(),
        currency: funds.currency.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn idempotency_keys_are_distinct_and_fit_the_gateway() {
        let long = ["a", "b"].map(|end| "n".repeat(130) + end);
        let mut keys = std::collections::HashSet::new();
        for account in ["ann", "bob", &long[0], &long[1]] {
            for id in ["7:trouble", "é\n", &long[0], &long[1]] {
                let key = idempotency_key(account, id);
                assert!(
                    key.len() <= MAX_IDEMPOTENCY_KEY_LEN && key.is_ascii(),
                    "{key}"
                );
                assert!(keys.insert(key));
            }
        }
    }
}
