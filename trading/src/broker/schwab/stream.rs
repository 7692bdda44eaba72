//! Schwab's stream, which only says that something has happened; what it was is asked for then.

use std::time::Duration;

use futures_util::{SinkExt, StreamExt};
use serde_json::{Value, json};
use tokio::time::timeout;
use tokio_tungstenite::tungstenite::Message;

use super::{Failure, api_client::Link, seen_orders::SeenOrders};
use crate::{broker::Changed, order::Touched};

/// A stream that is silent for longer is dead: its heart beats every ten seconds.
const SILENCE: Duration = Duration::from_secs(30);

/// Listens until the connection ends.
pub(super) async fn listen(
    link: &Link,
    seen_orders: &SeenOrders,
    changed: &Changed<'_>,
) -> Result<(), Failure> {
    let found = link.json("/trader/v1/userPreference").await?;
    let info = &found["streamerInfo"][0];
    let url = info["streamerSocketUrl"].as_str().unwrap_or_default();
    let mut stream = link.client.socket(url, None).await?;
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
        "Authorization": link.access(None).await?,
        "SchwabClientChannel": info["schwabClientChannel"],
        "SchwabClientFunctionId": info["schwabClientFunctionId"],
    });
    stream.send(request(0, "ADMIN", "LOGIN", login)).await?;
    while let Ok(Some(message)) = timeout(SILENCE, stream.next()).await {
        let said: Value = serde_json::from_slice(&message?.into_data()).unwrap_or_default();
        let answer = &said["response"][0];
        if answer["service"] == "ADMIN" {
            if answer["content"]["code"] != 0 {
                let why = answer["content"]["msg"].as_str().unwrap_or_default();
                return Err(Failure::Login(why.to_owned()));
            }
            // Asked for earlier, it would be refused.
            let wanted = json!({"keys": "Account Activity", "fields": "0,1,2,3"});
            let wanted = request(1, "ACCT_ACTIVITY", "SUBS", wanted);
            stream.send(wanted).await?;
        }
        if answer["service"] == "ACCT_ACTIVITY" {
            // What happened before is not told.
            changed(None);
        }
        for event in said["data"].as_array().into_iter().flatten() {
            for event in event["content"].as_array().into_iter().flatten() {
                let about = event["3"].as_str().unwrap_or_default();
                let about: Value = serde_json::from_str(about).unwrap_or_default();
                let id = about["SchwabOrderID"].as_str().unwrap_or_default();
                seen_orders.heard(id);
                changed(Some(Touched { name: "", id }));
            }
        }
    }
    Ok(())
}
