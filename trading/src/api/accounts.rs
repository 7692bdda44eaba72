//! Routes that add, change, disconnect and remove accounts.

use hyper::StatusCode;
use serde_json::Value;
use tidings_trading_common::http::HttpRequest;
use tokio::sync::oneshot;

use super::{Api, ApiResult, bad_request_error, parse_body};
use crate::account_store::AccountJsonFields;

const MAX_ACCOUNT_NAME_LENGTH: usize = 64;
/// Account fields that an update may change. `url` is excluded because a new one would receive the
/// stored secret, and `user` and `broker` because new ones would inherit the orders.
const UPDATABLE_ACCOUNT_FIELDS: [&str; 12] = [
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
    "discordUrl",
];

pub(crate) enum AccountChange {
    Add(AccountJsonFields),
    Update(AccountJsonFields),
    Disconnect,
    Remove,
}

/// Request to change an account, sent to the supervisor task that owns the accounts.
pub(crate) struct AccountChangeRequest {
    pub(crate) account_name: String,
    pub(crate) change: AccountChange,
    pub(crate) reply_sender: oneshot::Sender<ApiResult>,
}

impl Api {
    pub(super) async fn add_account(&self, request: &HttpRequest) -> ApiResult {
        let mut fields: AccountJsonFields = parse_body(request)?;
        let name = fields.remove("name");
        let name = name.as_ref().and_then(Value::as_str);
        let name = name.filter(|name| (1..=MAX_ACCOUNT_NAME_LENGTH).contains(&name.len()));
        let name = name.ok_or_else(|| {
            bad_request_error(format!(
                "name is required, with 1 to {MAX_ACCOUNT_NAME_LENGTH} letters, digits, - and _"
            ))
        })?;
        self.change_account(name, AccountChange::Add(fields)).await
    }

    pub(super) async fn update_account(&self, name: &str, request: &HttpRequest) -> ApiResult {
        let fields: AccountJsonFields = parse_body(request)?;
        for (field, value) in &fields {
            if !UPDATABLE_ACCOUNT_FIELDS.contains(&field.as_str()) {
                let changeable = UPDATABLE_ACCOUNT_FIELDS.join(", ");
                return Err(bad_request_error(format!(
                    "field `{field}` cannot be changed; these can: {changeable}"
                )));
            }
            // `null` removes the webhook.
            if value.is_null() && field != "discordUrl" {
                return Err(bad_request_error(format!("field `{field}` is null")));
            }
        }
        self.change_account(name, AccountChange::Update(fields))
            .await
    }

    pub(super) async fn disconnect_account(&self, name: &str, request: &HttpRequest) -> ApiResult {
        if let Some(field) = parse_body::<AccountJsonFields>(request)?.keys().next() {
            return Err(bad_request_error(format!("unknown field `{field}`")));
        }
        self.change_account(name, AccountChange::Disconnect).await
    }

    pub(super) async fn change_account(&self, name: &str, change: AccountChange) -> ApiResult {
        let (reply_sender, response) = oneshot::channel();
        let command = AccountChangeRequest {
            account_name: name.to_owned(),
            change,
            reply_sender,
        };
        // If the send fails, `reply` is dropped and the error is reported below.
        let _ = self.account_command_sender.send(command).await;
        response.await.unwrap_or_else(|_| {
            let message = "the trader is shutting down".to_owned();
            Err((StatusCode::SERVICE_UNAVAILABLE, "stopping", message))
        })
    }
}
