//! Routes that add, change, disconnect and remove accounts.

use hyper::StatusCode;
use serde_json::Value;
use tokio::sync::oneshot;

use super::{Api, ApiResult, bad_request, parse_body};
use crate::{account_store::AccountFields, http::HttpRequest};

const MAX_NAME_LENGTH: usize = 64;
/// Fields that an update may change. A new `url` would receive the stored secret, and a new `user`
/// or `broker` would inherit the orders.
const MUTABLE_FIELDS: [&str; 11] = [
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
    Add(AccountFields),
    Update(AccountFields),
    Disconnect,
    Remove,
}

/// Request to the supervisor task, which owns the accounts.
pub(crate) struct AccountCommand {
    pub(crate) name: String,
    pub(crate) change: AccountChange,
    pub(crate) reply: oneshot::Sender<ApiResult>,
}

impl Api {
    pub(super) async fn add_account(&self, request: &HttpRequest) -> ApiResult {
        let mut fields: AccountFields = parse_body(request)?;
        let name = fields.remove("name");
        let name = name.as_ref().and_then(Value::as_str);
        let name = name.filter(|name| (1..=MAX_NAME_LENGTH).contains(&name.len()));
        let name = name.ok_or_else(|| {
            bad_request(format!(
                "name is required, with 1 to {MAX_NAME_LENGTH} letters, digits, - and _"
            ))
        })?;
        self.change_account(name, AccountChange::Add(fields)).await
    }

    pub(super) async fn update_account(&self, name: &str, request: &HttpRequest) -> ApiResult {
        let fields: AccountFields = parse_body(request)?;
        for (field, value) in &fields {
            if !MUTABLE_FIELDS.contains(&field.as_str()) {
                let changeable = MUTABLE_FIELDS.join(", ");
                return Err(bad_request(format!(
                    "field `{field}` cannot be changed; these can: {changeable}"
                )));
            }
            if value.is_null() {
                return Err(bad_request(format!("field `{field}` is null")));
            }
        }
        self.change_account(name, AccountChange::Update(fields))
            .await
    }

    pub(super) async fn disconnect_account(&self, name: &str, request: &HttpRequest) -> ApiResult {
        if let Some(field) = parse_body::<AccountFields>(request)?.keys().next() {
            return Err(bad_request(format!("unknown field `{field}`")));
        }
        self.change_account(name, AccountChange::Disconnect).await
    }

    pub(super) async fn change_account(&self, name: &str, change: AccountChange) -> ApiResult {
        let (reply, response) = oneshot::channel();
        let command = AccountCommand {
            name: name.to_owned(),
            change,
            reply,
        };
        // If the send fails, `reply` is dropped and the error is reported below.
        let _ = self.account_commands.send(command).await;
        response.await.unwrap_or_else(|_| {
            let message = "the trader is shutting down".to_owned();
            Err((StatusCode::SERVICE_UNAVAILABLE, "stopping", message))
        })
    }
}
