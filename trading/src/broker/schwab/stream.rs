//! Schwab's account activity stream. Its events only trigger a poll of the affected order.

use std::time::Duration;

use futures_util::{SinkExt, StreamExt};
use serde_json::{Value, json};
use tokio::time::timeout;
use tokio_tungstenite::tungstenite::Message;

use super::{BrokerError, api_client::SchwabClient, seen_orders::SeenOrders};
use crate::{broker::OrderUpdateCallback, order::OrderStreamUpdate};

/// Idle time after which the stream is considered dead. Heartbeats come every ten seconds.
const STREAM_IDLE_TIMEOUT: Duration = Duration::from_secs(30);

/// Streams order updates to `on_update` until the connection ends.
pub(super) async fn stream_updates(
    client: &SchwabClient,
    seen_orders: &SeenOrders,
    on_update: &OrderUpdateCallback<'_>,
) -> Result<(), BrokerError> {
    let found = client.get_json("/trader/v1/userPreference").await?;
    let info = &found["streamerInfo"][0];
    let url = info["streamerSocketUrl"].as_str().unwrap_or_default();
    let mut stream = client.http_client.connect_websocket(url, None).await?;
    let request = |number: u32, service: &str, command: &str, parameters: Value| {
        let request = json!({
            "requestid": number.to_string(),
            "service": service,
            "command": command,
            "SchwabClientCustomerId": info["schwabClientCustomerId"],
            "SchwabClientCorrelId": info["schwabClientCorrelId"],
            "parameters": parameters,
        });
        Message::text(json!({ "requests": [request] }).to_string())
    };
    let login = json!({
        "Authorization": client.access_token(None).await?,
        "SchwabClientChannel": info["schwabClientChannel"],
        "SchwabClientFunctionId": info["schwabClientFunctionId"],
    });
    stream.send(request(0, "ADMIN", "LOGIN", login)).await?;
    while let Ok(Some(message)) = timeout(STREAM_IDLE_TIMEOUT, stream.next()).await {
        let payload: Value = serde_json::from_slice(&message?.into_data()).unwrap_or_default();
        let response = &payload["response"][0];
        if response["service"] == "ADMIN" {
            if response["content"]["code"] != 0 {
                let reason = response["content"]["msg"].as_str().unwrap_or_default();
                return Err(BrokerError::Unauthorized(reason.to_owned()));
            }
            // A subscription sent before the login response would be rejected.
            let subscription = json!({"keys": "Account Activity", "fields": "0,1,2,3"});
            let subscription = request(1, "ACCT_ACTIVITY", "SUBS", subscription);
            stream.send(subscription).await?;
        }
        if response["service"] == "ACCT_ACTIVITY" {
            // Updates from before the subscription are not replayed.
            on_update(None);
        }
        for event in payload["data"].as_array().into_iter().flatten() {
            for event in event["content"].as_array().into_iter().flatten() {
                let details = event["3"].as_str().unwrap_or_default();
                let details: Value = serde_json::from_str(details).unwrap_or_default();
                let broker_order_id = details["SchwabOrderID"].as_str().unwrap_or_default();
                seen_orders.record_streamed_order(broker_order_id);
                on_update(Some(OrderStreamUpdate {
                    client_id: "",
                    broker_order_id,
                }));
            }
        }
    }
    Ok(())
}
