//! Routes that add, change, disconnect and remove accounts.

use hyper::StatusCode;
use serde_json::Value;
use tokio::sync::oneshot;

use super::{Api, Outcome, body, wrong};
use crate::{account_store::Fields, http::HttpRequest};

const MAX_NAME_LENGTH: usize = 64;
/// The fields that can be changed. Another `url` would get the stored secret, and another `user` or
/// `broker` would inherit the orders.
const CHANGEABLE: [&str; 11] = [
    "key",
    "secret",
    "keyId",
    "login",
    "ip",
    "number",
    "environment",
    "redirect",
    "requestsPerMinute",
    "portfolioSeconds",
    "limits",
];

pub(crate) enum AccountChange {
    Add(Fields),
    Update(Fields),
    Disconnect,
    Remove,
}

/// A request to the task that owns the accounts.
pub(crate) struct AccountCommand {
    pub(crate) name: String,
    pub(crate) change: AccountChange,
    pub(crate) reply: oneshot::Sender<Outcome>,
}

impl Api {
    pub(super) async fn add_account(&self, request: &HttpRequest) -> Outcome {
        let mut fields: Fields = body(request)?;
        let name = fields.remove("name");
        let name = name.as_ref().and_then(Value::as_str);
        let name = name.filter(|name| (1..=MAX_NAME_LENGTH).contains(&name.len()));
        let name = name.ok_or_else(|| {
            wrong(format!(
                "name is required, with 1 to {MAX_NAME_LENGTH} letters, digits, - and _"
            ))
        })?;
        self.change_account(name, AccountChange::Add(fields)).await
    }

    pub(super) async fn update_account(&self, name: &str, request: &HttpRequest) -> Outcome {
        let fields: Fields = body(request)?;
        for (field, value) in &fields {
            if !CHANGEABLE.contains(&field.as_str()) {
                let changeable = CHANGEABLE.join(", ");
                return Err(wrong(format!(
                    "field `{field}` cannot be changed; these can: {changeable}"
                )));
            }
            if value.is_null() {
                return Err(wrong(format!("field `{field}` is null")));
            }
        }
        self.change_account(name, AccountChange::Update(fields))
            .await
    }

    pub(super) async fn disconnect_account(&self, name: &str, request: &HttpRequest) -> Outcome {
        if let Some(field) = body::<Fields>(request)?.keys().next() {
            return Err(wrong(format!("unknown field `{field}`")));
        }
        self.change_account(name, AccountChange::Disconnect).await
    }

    pub(super) async fn change_account(&self, name: &str, change: AccountChange) -> Outcome {
        let (reply, response) = oneshot::channel();
        let command = AccountCommand {
            name: name.to_owned(),
            change,
            reply,
        };
        // A command that is not delivered drops its `reply`.
        let _ = self.account_commands.send(command).await;
        response.await.unwrap_or_else(|_| {
            let message = "this program is stopping".to_owned();
            Err((StatusCode::SERVICE_UNAVAILABLE, "stopping", message))
        })
    }
}
