//! IBKR's WebSocket stream of order updates and the day's profit or loss.

use std::time::Duration;

use futures_util::{SinkExt, StreamExt};
use rust_decimal::Decimal;
use serde::Deserialize;
use serde_json::Value;
use tokio::time::{Instant, timeout, timeout_at};
use tokio_tungstenite::tungstenite::Message;

use super::{
    IbkrBroker,
    fields::{one_or_many, parse_fields, text},
    order_row::OrderRow,
    portfolio::parse_daily_pnl,
    session::AuthStatus,
};
use crate::{
    broker::{BrokerError, OrderUpdateCallback, response::parse_body},
    order::OrderStreamUpdate,
};

/// Interval between keepalives on the socket and by HTTP, without which the session expires.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(50);
/// Time after which the topics are subscribed even though IBKR has not confirmed the login.
const LOGIN_WAIT: Duration = Duration::from_secs(2);
/// Silence after which the stream is probed, and then the time that it has to respond. IBKR sends a
/// heartbeat every 10 s.
const MAX_SILENCE: Duration = Duration::from_secs(15);
/// Time for which the day's profit or loss outlives its stream, which covers a reconnection.
const DAILY_PNL_TTL: Duration = Duration::from_secs(60);

#[derive(Default, Deserialize)]
#[serde(default)]
struct StreamMessage {
    #[serde(deserialize_with = "text")]
    topic: Option<String>,
    #[serde(deserialize_with = "text")]
    message: Option<String>,
    #[serde(deserialize_with = "text")]
    error: Option<String>,
    args: Value,
}

/// Decides when a connection subscribes, counts as live, and ends.
struct StreamState {
    connected_at: Instant,
    last_message_at: Instant,
    /// Whether the current silence has been probed.
    is_probed: bool,
    is_subscribed: bool,
    /// Whether IBKR has confirmed the login or delivered data. Subscriptions are not acknowledged.
    is_live: bool,
    is_waiting_for_session: bool,
}

#[derive(Debug, PartialEq, Eq)]
enum StreamAction {
    Send(&'static str),
    ReportLive,
}

impl IbkrBroker {
    /// Returns today's profit or loss, unless the stream has stopped updating it.
    pub(super) fn current_daily_pnl(&self) -> Option<Decimal> {
        let (amount, confirmed_at) = (*self.daily_pnl.lock())?;
        (confirmed_at.elapsed() < DAILY_PNL_TTL).then_some(amount)
    }

    pub(super) async fn run_stream(
        &self,
        on_update: &OrderUpdateCallback<'_>,
    ) -> Result<(), BrokerError> {
        let account = &self.account_number_and_paper_flag().await?.0;
        let session = self.client.send_keepalive().await?;
        let generation = self.client.session_generation();
        let mut socket = self.client.open_websocket(&session).await?;
        let mut state = StreamState::new(Instant::now());
        let mut keepalive_at = Instant::now() + KEEPALIVE_INTERVAL;
        let mut daily_pnl = None;
        // A socket outlives its session, but delivers no more updates.
        while generation == self.client.session_generation() {
            let message: Option<StreamMessage> =
                match timeout_at(state.deadline().min(keepalive_at), socket.next()).await {
                    Ok(None) => return Ok(()),
                    // Control frames have no JSON, and only show that the connection is alive.
                    Ok(Some(frame)) => Some(parse_body(&frame?.into_data()).unwrap_or_default()),
                    Err(_) => None,
                };
            for action in state.advance(message.as_ref(), Instant::now())? {
                match action {
                    StreamAction::Send(text) => socket.send(Message::text(text)).await?,
                    StreamAction::ReportLive => {
                        self.order_lookup_cache.record_stream_update();
                        on_update(None);
                    }
                }
            }
            if let Some(message) = message {
                match message.topic.as_deref() {
                    Some("sor") if state.is_live => {
                        self.report_order_updates(&message.args, on_update)
                    }
                    Some("spl") if message.error.is_some() => daily_pnl = None,
                    Some("spl") => {
                        daily_pnl = parse_daily_pnl(account, &message.args).or(daily_pnl)
                    }
                    _ => {}
                }
                if let Some(amount) = daily_pnl {
                    *self.daily_pnl.lock() = Some((amount, Instant::now()));
                }
            }
            if Instant::now() >= keepalive_at {
                keepalive_at = Instant::now() + KEEPALIVE_INTERVAL;
                socket.send(Message::text("tic")).await?;
                let current = timeout(2 * MAX_SILENCE, self.client.send_keepalive()).await;
                if current.map_err(|_| stream_error("the keepalive timed out"))?? != session {
                    break;
                }
            }
        }
        Err(stream_error("the session was replaced"))
    }

    fn report_order_updates(&self, rows: &Value, on_update: &OrderUpdateCallback<'_>) {
        for row in one_or_many(rows).iter().filter(|row| !row.is_null()) {
            self.order_lookup_cache.record_stream_update();
            // Most updates contain nothing but the ids. One without them could be about any order.
            let row: OrderRow = parse_fields(row);
            on_update(
                (row.id().is_some() || row.order_ref.is_some()).then(|| OrderStreamUpdate {
                    client_id: row.order_ref.as_deref().unwrap_or_default(),
                    broker_order_id: row.id().map_or("", String::as_str),
                }),
            );
        }
    }
}

impl StreamState {
    fn new(now: Instant) -> Self {
        Self {
            connected_at: now,
            last_message_at: now,
            is_probed: false,
            is_subscribed: false,
            is_live: false,
            is_waiting_for_session: false,
        }
    }

    /// Returns the time at which `advance` is due even without a message.
    fn deadline(&self) -> Instant {
        match (self.is_subscribed, self.is_probed) {
            (false, _) => self.connected_at + LOGIN_WAIT,
            (true, false) => self.last_message_at + MAX_SILENCE,
            (true, true) => self.last_message_at + 2 * MAX_SILENCE,
        }
    }

    /// Handles a message, or the passing of time. An error ends the connection.
    fn advance(
        &mut self,
        message: Option<&StreamMessage>,
        now: Instant,
    ) -> Result<Vec<StreamAction>, BrokerError> {
        let was_live = self.is_live;
        if let Some(message) = message {
            (self.last_message_at, self.is_probed) = (now, false);
            self.update_login(message)?;
        }
        if self.is_waiting_for_session && (was_live || now >= self.connected_at + MAX_SILENCE) {
            return Err(stream_error("the stream has no session"));
        }
        let (became_live, is_due) = (self.is_live && !was_live, now >= self.deadline());
        let mut actions = vec![];
        // A subscription from before the login may have been dropped, so it is repeated.
        if became_live || is_due && !self.is_subscribed {
            self.is_subscribed = true;
            actions.extend(["sor+{}", "spl+{}"].map(StreamAction::Send));
            actions.extend(became_live.then_some(StreamAction::ReportLive));
        } else if is_due && self.is_probed {
            return Err(stream_error("the stream is silent"));
        } else if is_due {
            self.is_probed = true;
            actions.push(StreamAction::Send("tic"));
        }
        Ok(actions)
    }

    fn update_login(&mut self, message: &StreamMessage) -> Result<(), BrokerError> {
        let is_logged_in = match (message.topic.as_deref(), &message.error) {
            // Order updates continue without the profit or loss.
            (Some("spl"), Some(_)) => false,
            (_, Some(error)) => return Err(stream_error(error)),
            (Some("error"), None) => return Err(stream_error("the stream reported an error")),
            (Some("sts"), None) => {
                let status: AuthStatus = parse_fields(&message.args);
                if !status.authenticated.unwrap_or(!status.competing) {
                    return Err(stream_error("the session has ended"));
                }
                status.authenticated.is_some()
            }
            (topic, None) => matches!(topic, Some("sor" | "spl")),
        };
        if is_logged_in {
            (self.is_live, self.is_waiting_for_session) = (true, false);
        }
        self.is_waiting_for_session |= message.message.as_deref() == Some("waiting for session");
        Ok(())
    }
}

fn stream_error(reason: &str) -> BrokerError {
    BrokerError::OutcomeUnknown(reason.to_owned())
}

/// The messages are those that ibind 0.2.2 handles in `ibkr_router.py`.
#[cfg(test)]
mod tests {
    use super::{StreamAction::*, *};

    const LOGGED_IN: &str = r#"{"topic": "sts", "args": {"authenticated": true}}"#;
    const HEARTBEAT: &str = r#"{"topic": "system", "hb": 1}"#;
    const WAITING: &str = r#"{"message": "waiting for session"}"#;

    /// Returns a function that delivers a message, or nothing, at a given second of a connection.
    fn connect() -> impl FnMut(u64, &str) -> Result<Vec<StreamAction>, BrokerError> {
        let start = Instant::now();
        let mut state = StreamState::new(start);
        move |second, text| {
            state.advance(
                parse_body(text.as_bytes()).ok().as_ref(),
                start + Duration::from_secs(second),
            )
        }
    }

    #[test]
    fn stream_is_reported_once_after_login_and_subscription() {
        let mut at = connect();
        assert_eq!(at(0, WAITING).unwrap(), []);
        assert_eq!(at(1, HEARTBEAT).unwrap(), []);
        assert_eq!(at(2, "").unwrap(), [Send("sor+{}"), Send("spl+{}")]);
        assert_eq!(
            at(3, LOGGED_IN).unwrap(),
            [Send("sor+{}"), Send("spl+{}"), ReportLive]
        );
        for message in [HEARTBEAT, LOGGED_IN, r#"{"topic": "spl", "error": "no"}"#] {
            assert_eq!(at(16, message).unwrap(), []);
        }
    }

    #[test]
    fn refusal_ends_stream() {
        for refusal in [
            WAITING,
            r#"{"topic": "sts", "args": {"authenticated": false}}"#,
            r#"{"topic": "sts", "args": {"competing": true}}"#,
            r#"{"topic": "sor", "error": "no"}"#,
        ] {
            let mut at = connect();
            at(0, LOGGED_IN).unwrap();
            assert!(at(1, refusal).is_err(), "{refusal}");
        }
        let mut at = connect();
        at(0, WAITING).unwrap();
        assert!(at(20, HEARTBEAT).is_err());
    }

    /// Voyz/ibind#129 reports an open socket that stops delivering.
    #[test]
    fn silent_stream_is_probed_and_then_ended() {
        let mut at = connect();
        at(0, LOGGED_IN).unwrap();
        assert_eq!(at(15, "").unwrap(), [Send("tic")]);
        at(16, HEARTBEAT).unwrap();
        assert_eq!(at(31, "").unwrap(), [Send("tic")]);
        assert!(at(46, "").is_err());
    }
}
