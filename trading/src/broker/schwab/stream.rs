//! Schwab's account activity stream. Its events only trigger a poll of the affected order.
//!
//! Schwab allows one connection per login, which carries the events of all its accounts. The first
//! account runs the connection and the others listen to it. When it ends, it ends for all of them.

use std::{sync::Arc, time::Duration};

use futures_util::{SinkExt, StreamExt};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::{
    sync::{
        broadcast::{self, error::RecvError},
        watch,
    },
    time::{Instant, timeout_at},
};
use tokio_tungstenite::tungstenite::Message;

use super::{
    BrokerError, api_client::SchwabClient, parse::list, seen_orders::SeenOrders,
    session::LoginSession,
};
use crate::{
    broker::{
        OrderUpdateCallback,
        rate_limit::Permit,
        response::{id, lenient, parse_body, required},
    },
    order::OrderStreamUpdate,
};

/// Idle time after which the stream is considered dead. Heartbeats come every ten seconds.
const STREAM_IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// Number of events buffered. An account that lags further polls all its orders.
const EVENT_CAPACITY: usize = 64;
/// Response codes, from Schwab's streamer guide.
const SUCCESS: &str = "0";
const LOGIN_DENIED: &str = "3";
const SUBSCRIPTION_SUCCEEDED: &str = "26";

/// The channels from a connection to the accounts. Dropping them ends each account's stream.
pub(super) struct Connection {
    is_subscribed: watch::Sender<bool>,
    /// Ids of the orders that changed, or `None` for an event that names no order.
    changed_orders: broadcast::Sender<Option<String>>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Preferences {
    #[serde(deserialize_with = "list")]
    streamer_info: Vec<StreamerInfo>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct StreamerInfo {
    #[serde(deserialize_with = "lenient")]
    streamer_socket_url: Option<String>,
    #[serde(deserialize_with = "id")]
    schwab_client_customer_id: Option<String>,
    #[serde(deserialize_with = "id")]
    schwab_client_correl_id: Option<String>,
    #[serde(deserialize_with = "id")]
    schwab_client_channel: Option<String>,
    #[serde(deserialize_with = "id")]
    schwab_client_function_id: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Frame {
    #[serde(deserialize_with = "list")]
    response: Vec<Reply>,
    #[serde(deserialize_with = "list")]
    notify: Vec<Reply>,
    #[serde(deserialize_with = "list")]
    data: Vec<Events>,
}

/// The response to a command, a notice from the server, or a heartbeat, which has no code.
#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Reply {
    #[serde(deserialize_with = "lenient")]
    service: Option<String>,
    #[serde(deserialize_with = "lenient")]
    content: Outcome,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Outcome {
    #[serde(deserialize_with = "id")]
    code: Option<String>,
    #[serde(deserialize_with = "lenient")]
    msg: String,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Events {
    #[serde(deserialize_with = "list")]
    content: Vec<Event>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Event {
    #[serde(rename = "2", deserialize_with = "lenient")]
    kind: String,
    /// `EventDetails` as JSON text. Schwab does not document it.
    #[serde(rename = "3", deserialize_with = "lenient")]
    details: String,
}

#[derive(Deserialize)]
struct EventDetails {
    #[serde(rename = "SchwabOrderID", deserialize_with = "id")]
    order_id: Option<String>,
}

impl Connection {
    /// Logs in, subscribes and publishes events, until the connection or the login ends.
    async fn run(
        &self,
        client: &SchwabClient,
        session: &Arc<LoginSession>,
    ) -> Result<(), BrokerError> {
        let preferences: Preferences = client
            .fetch("/trader/v1/userPreference", Permit::Wait)
            .await?;
        let info = required(preferences.streamer_info.first(), "streamerInfo")?;
        let url = required(info.streamer_socket_url.as_deref(), "streamerSocketUrl")?;
        let token = client.access_token(None).await?;
        let mut socket = client.http_client.connect_websocket(url, &[]).await?;
        socket.send(info.login(&token)).await?;
        let mut deadline = Instant::now() + STREAM_IDLE_TIMEOUT;
        while let Ok(Some(message)) = timeout_at(deadline, socket.next()).await {
            let message = message?;
            if message.is_close() || !Arc::ptr_eq(session, &client.session()?) {
                break;
            }
            let frame: Frame = parse_body(&message.into_data()).unwrap_or_default();
            for notice in &frame.notify {
                notice.is_success()?;
            }
            for reply in &frame.response {
                match (reply.is_success()?, reply.service.as_deref()) {
                    // A subscription sent before the login response would be rejected.
                    (true, Some("ADMIN")) => socket.send(info.subscription()).await?,
                    (true, Some("ACCT_ACTIVITY")) => {
                        self.is_subscribed.send_replace(true);
                    }
                    _ => {}
                }
            }
            let events = frame.data.iter().flat_map(|events| &events.content);
            for event in events.filter(|event| event.kind != "SUBSCRIBED") {
                let details = parse_body::<EventDetails>(event.details.as_bytes()).ok();
                // The account that runs the connection is always a receiver.
                let _ = self
                    .changed_orders
                    .send(details.and_then(|details| details.order_id));
            }
            // Heartbeats must not keep a connection open that never gets subscribed.
            if *self.is_subscribed.borrow() {
                deadline = Instant::now() + STREAM_IDLE_TIMEOUT;
            }
        }
        Ok(())
    }
}

impl StreamerInfo {
    fn login(&self, access_token: &str) -> Message {
        let parameters = json!({
            "Authorization": access_token,
            "SchwabClientChannel": self.schwab_client_channel,
            "SchwabClientFunctionId": self.schwab_client_function_id,
        });
        self.command("0", "ADMIN", "LOGIN", &parameters)
    }

    fn subscription(&self) -> Message {
        let parameters = json!({"keys": "Account Activity", "fields": "0,1,2,3"});
        self.command("1", "ACCT_ACTIVITY", "SUBS", &parameters)
    }

    fn command(&self, id: &str, service: &str, command: &str, parameters: &Value) -> Message {
        let request = json!({
            "requestid": id,
            "service": service,
            "command": command,
            "SchwabClientCustomerId": self.schwab_client_customer_id,
            "SchwabClientCorrelId": self.schwab_client_correl_id,
            "parameters": parameters,
        });
        Message::text(json!({ "requests": [request] }).to_string())
    }
}

impl Reply {
    /// Returns whether the reply confirms a command. Fails if it reports an error.
    fn is_success(&self) -> Result<bool, BrokerError> {
        let reason = &self.content.msg;
        match self.content.code.as_deref() {
            None => Ok(false),
            Some(SUCCESS | SUBSCRIPTION_SUCCEEDED) => Ok(true),
            Some(LOGIN_DENIED) => Err(BrokerError::Unauthorized(reason.clone())),
            Some(code) => Err(BrokerError::OutcomeUnknown(format!(
                "the stream ended with code {code}: {reason}"
            ))),
        }
    }
}

/// Streams order updates to `on_update` until the login's connection ends.
pub(super) async fn stream_updates(
    client: &SchwabClient,
    seen_orders: &SeenOrders,
    on_update: &OrderUpdateCallback<'_>,
) -> Result<(), BrokerError> {
    let session = client.session()?;
    let (connection, is_new) = join_connection(&session);
    let listen = forward_events(
        connection.is_subscribed.subscribe(),
        connection.changed_orders.subscribe(),
        seen_orders,
        on_update,
    );
    let run = async move {
        let result = match is_new {
            true => connection.run(client, &session).await,
            false => Ok(()),
        };
        drop(connection);
        result
    };
    tokio::join!(run, listen).0
}

/// Returns the login's connection, and whether it is new, in which case the caller must run it.
fn join_connection(session: &LoginSession) -> (Arc<Connection>, bool) {
    let mut current = session.connection.lock();
    if let Some(connection) = current.upgrade() {
        return (connection, false);
    }
    let connection = Arc::new(Connection {
        is_subscribed: watch::Sender::new(false),
        changed_orders: broadcast::Sender::new(EVENT_CAPACITY),
    });
    *current = Arc::downgrade(&connection);
    (connection, true)
}

async fn forward_events(
    mut is_subscribed: watch::Receiver<bool>,
    mut changed_orders: broadcast::Receiver<Option<String>>,
    seen_orders: &SeenOrders,
    on_update: &OrderUpdateCallback<'_>,
) {
    if is_subscribed.wait_for(|it| *it).await.is_err() {
        return;
    }
    // Updates from before the subscription are not replayed.
    on_update(None);
    loop {
        match changed_orders.recv().await {
            Ok(Some(id)) => {
                seen_orders.record_streamed_order(&id);
                on_update(Some(OrderStreamUpdate {
                    client_id: "",
                    broker_order_id: &id,
                }));
            }
            Ok(None) | Err(RecvError::Lagged(_)) => on_update(None),
            Err(RecvError::Closed) => return,
        }
    }
}
