//! Alpaca's OAuth 2 login (docs.alpaca.markets/docs/using-oauth2-and-trading-api). Its token has no
//! documented expiry and no refresh token; users revoke it at Alpaca.

use hyper::Method;
use serde::Deserialize;

use super::{
    account::AccountRow,
    parse::{parse_response, require_found},
};
use crate::{
    broker::{
        BrokerError, Credentials, TokenExchangeError,
        response::{lenient, parse_body},
    },
    client::HttpClient,
};

/// OAuth scopes: trading, and market data for the risk limits.
pub(crate) const OAUTH_SCOPES: &str = "trading data";

/// The response of the token endpoint.
#[derive(Default, Deserialize)]
#[serde(default)]
struct TokenResponse {
    #[serde(deserialize_with = "lenient")]
    access_token: Option<String>,
    #[serde(deserialize_with = "lenient")]
    message: Option<String>,
    #[serde(deserialize_with = "lenient")]
    error: Option<String>,
}

/// Returns the login page for the API at `api_url`. The simulated exchange serves it from the same
/// origin.
pub(crate) fn authorize_url(api_url: &str) -> String {
    let origin = select_oauth_origin(api_url, "https://app.alpaca.markets");
    format!("{origin}/oauth/authorize")
}

fn token_url(api_url: &str) -> String {
    let origin = select_oauth_origin(api_url, "https://api.alpaca.markets");
    format!("{origin}/oauth/token")
}

fn select_oauth_origin<'a>(api_url: &'a str, at_alpaca: &'a str) -> &'a str {
    match api_url.ends_with(".alpaca.markets") {
        true => at_alpaca,
        false => api_url,
    }
}

/// Exchanges an authorization code for an access token.
pub(crate) async fn exchange_code_for_token(
    client: &HttpClient,
    api_url: &str,
    application: &Credentials,
    code: &str,
    redirect: &str,
) -> Result<String, TokenExchangeError> {
    let form = [
        ("grant_type", "authorization_code"),
        ("code", code),
        ("client_id", &application.key),
        ("client_secret", &application.secret),
        ("redirect_uri", redirect),
    ];
    let response = client.post_form(&token_url(api_url), &[], &form).await;
    let response = response.map_err(|error| TokenExchangeError::Other(error.into()))?;
    if let Err(error @ BrokerError::RateLimited(_)) = parse_response(&response) {
        return Err(TokenExchangeError::Other(error));
    }
    let status = response.status;
    let body: TokenResponse = parse_body(&response.body).unwrap_or_default();
    if let Some(token) = body.access_token.filter(|_| status.is_success()) {
        return Ok(token);
    }
    let reason = body
        .message
        .or(body.error)
        .unwrap_or_else(|| status.to_string());
    Err(match status.is_client_error() {
        true => TokenExchangeError::Rejected(reason),
        false => TokenExchangeError::Other(BrokerError::OutcomeUnknown(reason)),
    })
}

/// Fetches the number of the account that a token gives access to.
pub(crate) async fn fetch_account_number(
    client: &HttpClient,
    api_url: &str,
    token: &str,
) -> Result<String, BrokerError> {
    let (url, bearer) = (format!("{api_url}/v2/account"), format!("Bearer {token}"));
    let headers = [("Authorization", &*bearer)];
    let account = parse_response(&client.send_json(Method::GET, &url, &headers, None).await?)?;
    Ok(AccountRow::parse(&require_found(account)?)?.account_number)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The URLs are from the guide cited in the module documentation.
    #[test]
    fn paper_and_live_accounts_share_oauth_urls() {
        for api in [
            "https://paper-api.alpaca.markets",
            "https://api.alpaca.markets",
        ] {
            let page = "https://app.alpaca.markets/oauth/authorize";
            assert_eq!(authorize_url(api), page);
            assert_eq!(token_url(api), "https://api.alpaca.markets/oauth/token");
        }
    }
}
