//! The OAuth redirect page, to which the broker sends users after login.

use hyper::StatusCode;
use tidings_trading_common::http::{self, HttpRequest, HttpResponse};

use super::OAuthFlow;

impl OAuthFlow {
    /// Handles the OAuth redirect. The user must first confirm which account is being connected,
    /// since the link may have come from someone else, and choose a broker account if there are
    /// several. Also returns the name of the account that is now logged in, if any.
    pub(crate) async fn handle_callback(
        &self,
        request: &HttpRequest,
    ) -> (HttpResponse, Option<String>) {
        let query = |name| request.query::<String>(name).ok().flatten();
        let state = query("state").unwrap_or_default();
        let (code, error) = (query("code"), query("error"));
        let code = code.as_deref();
        let code = code.ok_or(error.as_deref().unwrap_or("no authorization code"));
        let pending = self.find_pending_login(&state);
        if let (Some(pending), "GET", Ok(_)) = (&pending, request.method.as_str(), code) {
            let account = &pending.account_name;
            let callback_page = match pending.account_number_choices.is_empty() {
                true => {
                    let question = format!("Connect your account at the broker to {account}?");
                    http::build_confirmation_page(&question, "Connect")
                }
                false => build_account_choice_page(account, &pending.account_number_choices),
            };
            return (callback_page, None);
        }
        let number = request.parse_form_body().remove("number");
        match self.finish_login(&state, code, number.as_deref()).await {
            Ok(outcome) if outcome.account_number_choices.is_empty() => {
                let callback_page =
                    http::build_message_page(StatusCode::OK, "Your broker is connected.");
                (callback_page, Some(outcome.account_name))
            }
            Ok(outcome) => (
                build_account_choice_page(&outcome.account_name, &outcome.account_number_choices),
                Some(outcome.account_name),
            ),
            Err(reason) => {
                let reason = format!("Not connected: {reason}.");
                (
                    http::build_message_page(StatusCode::BAD_REQUEST, &reason),
                    None,
                )
            }
        }
    }
}

/// Builds the page on which the user chooses a broker account.
fn build_account_choice_page(account: &str, numbers: &[String]) -> HttpResponse {
    let question = format!("Which of your broker accounts should {account} trade?");
    http::build_radio_choice_page(&question, "number", numbers, "Connect")
}
