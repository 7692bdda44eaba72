//! Offers Discord all events that wait for the gateway, so that a gateway outage delays none of them.

use std::{collections::HashMap, convert::Infallible, time::Duration};

use parking_lot::Mutex;
use tokio::time::{sleep, timeout};

use super::may_hold_position;
use crate::{
    account_worker::AccountWorker,
    discord::{DiscordChannels, EventSource},
    journal::JournalWriteError,
    order::{Execution, NotificationKind, Order, OrderNotification},
};

/// Interval between checks for new events while the gateway has not accepted an earlier one.
const FOLLOW_INTERVAL: Duration = Duration::from_secs(1);
/// Time after which a warning is posted without knowing that its shares are still held.
const POSITION_CHECK_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) struct DiscordFeed<'a> {
    channels: &'a DiscordChannels,
    worker: &'a AccountWorker,
    /// Whether the shares of each waiting warning were held, so that the broker is asked only once.
    is_held_by_warning_id: Mutex<HashMap<String, bool>>,
}

impl<'a> DiscordFeed<'a> {
    /// Earlier releases posted an event just before they sent it to the gateway. After an upgrade,
    /// Discord therefore has the first waiting event of each source, and none of the others.
    pub(super) fn start(channels: &'a DiscordChannels, worker: &'a AccountWorker) -> Self {
        let name = &worker.account_name;
        let first = worker.orders.order_book().next_notification().cloned();
        if let Some(first) = first {
            channels.skip_if_upgraded(name, EventSource::Orders, &event_id(&first));
        }
        if let Some(first) = worker.fills.unnotified_external_trades().first() {
            channels.skip_if_upgraded(name, EventSource::ExternalTrades, &first.trade_id());
        }
        Self {
            channels,
            worker,
            is_held_by_warning_id: Mutex::default(),
        }
    }

    pub(super) async fn follow_order_events(&self) -> JournalWriteError {
        loop {
            sleep(FOLLOW_INTERVAL).await;
            if let Err(error) = self.offer_order_events().await {
                return error;
            }
        }
    }

    pub(super) async fn follow_external_trades(&self) -> Infallible {
        loop {
            sleep(FOLLOW_INTERVAL).await;
            self.offer_external_trades();
        }
    }

    pub(super) async fn offer_order_events(&self) -> Result<(), JournalWriteError> {
        let (worker, name) = (self.worker, &self.worker.account_name);
        if !self.channels.has_webhook(name) {
            return Ok(());
        }
        let waiting: Vec<_> = {
            let book = worker.orders.order_book();
            book.undelivered_notifications()
                .filter_map(|it| Some((it.clone(), book.find_order(&it.order_id)?.clone())))
                .collect()
        };
        worker.orders.wait_until_durable().await?;
        self.is_held_by_warning_id
            .lock()
            .retain(|id, _| waiting.iter().any(|(it, _)| it.id == *id));
        let mut events = Vec::new();
        for (notification, order) in &waiting {
            match notification.kind {
                NotificationKind::Filled(Execution {
                    filled_at: Some(at),
                    ..
                }) if worker.fills.is_before_restore(at) => {
                    self.channels.offer_restore_notice(name)
                }
                NotificationKind::PositionUnprotected(_)
                    if !self.is_held(&notification.id, order).await => {}
                _ => events.push((
                    event_id(notification),
                    format_discord_message(worker, notification, order),
                )),
            }
        }
        self.channels.offer(name, EventSource::Orders, &events);
        Ok(())
    }

    pub(super) fn offer_external_trades(&self) {
        let (fills, name) = (&self.worker.fills, &self.worker.account_name);
        if !self.channels.has_webhook(name) {
            return;
        }
        let mut events = Vec::new();
        for trade in fills.unnotified_external_trades() {
            if fills.is_before_restore(trade.traded_at) {
                self.channels.offer_restore_notice(name);
            } else {
                let (side, quantity, symbol) = (trade.side.name(), trade.quantity, &trade.symbol);
                let text = format!("{name}: {side} {quantity} {symbol}, placed externally");
                events.push((trade.trade_id(), text));
            }
        }
        self.channels
            .offer(name, EventSource::ExternalTrades, &events);
    }

    async fn is_held(&self, warning_id: &str, order: &Order) -> bool {
        if let Some(known) = self.is_held_by_warning_id.lock().get(warning_id) {
            return *known;
        }
        let check = may_hold_position(self.worker, order);
        let is_held = timeout(POSITION_CHECK_TIMEOUT, check).await.unwrap_or(true);
        self.is_held_by_warning_id
            .lock()
            .insert(warning_id.to_owned(), is_held);
        is_held
    }
}

fn event_id(notification: &OrderNotification) -> String {
    format!("{}:{}", notification.created_at, notification.id)
}

/// Formats a notification for Discord.
fn format_discord_message(
    worker: &AccountWorker,
    notification: &OrderNotification,
    order: &Order,
) -> String {
    let (side, symbol) = (order.request.side.name(), &order.request.symbol);
    let summary = match &notification.kind {
        NotificationKind::Filled(Execution { quantity, cost, .. }) => {
            let price = cost.checked_div(*quantity).unwrap_or_default();
            let price = price.round_dp(4).normalize();
            format!("{side} {quantity} {symbol} at {price}")
        }
        NotificationKind::FillsCorrected(Execution {
            cumulative_quantity,
            ..
        }) => {
            format!(
                "the broker has corrected {side} {symbol}: {cumulative_quantity} filled in total"
            )
        }
        NotificationKind::Notice { text, .. } => format!("⚠ {side} {symbol}: {text}"),
        NotificationKind::Failed(reason) => format!("{side} {symbol} failed: {reason}"),
        NotificationKind::PositionUnprotected(quantity) => {
            format!("⚠ {quantity} {symbol} are held without a stop")
        }
    };
    format!("{}: {summary} ({})", worker.account_name, order.id)
}
