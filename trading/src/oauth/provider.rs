//! Broker-specific parts of the OAuth flow.

use super::{LoginError, OAuthAccount};
use crate::{
    broker::{BrokerError, TokenError, alpaca, schwab},
    client::HttpClient,
    settings::Environment,
};

#[derive(Clone, Copy, Debug)]
pub(crate) enum Provider {
    Alpaca(Environment),
    Schwab,
}

/// Result of redeeming an authorization code.
pub(super) struct Grant {
    /// Token to store: an access token at Alpaca, a refresh token at Schwab.
    pub(super) token: String,
    /// Numbers of the accounts that the token gives access to.
    pub(super) accounts: Result<Vec<String>, BrokerError>,
}

impl OAuthAccount {
    pub(super) fn authorize_url(&self, state: &str) -> String {
        let mut query = form_urlencoded::Serializer::new(String::new());
        query
            .append_pair("client_id", &self.credentials.key)
            .append_pair("redirect_uri", &self.redirect)
            .append_pair("response_type", "code")
            .append_pair("state", state);
        let page = match self.provider {
            Provider::Schwab => format!("{}/v1/oauth/authorize", self.url),
            Provider::Alpaca(environment) => {
                // Without `env`, Alpaca asks the user to authorize both the paper and the live
                // account.
                query.append_pair("env", environment.name());
                query.append_pair("scope", alpaca::oauth::SCOPE);
                alpaca::oauth::authorize_url(&self.url)
            }
        };
        format!("{page}?{}", query.finish().replace('+', "%20"))
    }

    pub(super) async fn redeem_code(
        &self,
        client: &HttpClient,
        code: &str,
    ) -> Result<Grant, LoginError> {
        let (url, application, redirect) = (&self.url, &self.credentials, &*self.redirect);
        match self.provider {
            Provider::Alpaca(_) => {
                let token = alpaca::oauth::access_token(client, url, application, code, redirect);
                let token = token.await?;
                let number = alpaca::oauth::account_number(client, url, &token).await;
                let accounts = number.map(|number| vec![number]);
                Ok(Grant { token, accounts })
            }
            Provider::Schwab => {
                let form = [
                    ("grant_type", "authorization_code"),
                    ("code", code),
                    ("redirect_uri", redirect),
                ];
                let tokens = schwab::request_tokens(client, url, application, &form).await?;
                Ok(Grant {
                    token: tokens.refresh_token.ok_or(LoginError::UnknownState)?,
                    accounts: schwab::fetch_account_numbers(client, url, &tokens.access_token)
                        .await,
                })
            }
        }
    }
}

impl From<TokenError> for LoginError {
    fn from(error: TokenError) -> Self {
        match error {
            TokenError::Rejected(reason) => Self::Rejected(reason),
            TokenError::Other(error) => error.into(),
        }
    }
}
