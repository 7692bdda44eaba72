//! Broker-specific parts of the OAuth flow.

use super::{LoginError, OAuthAccount};
use crate::{
    broker::{BrokerError, TokenExchangeError, alpaca, schwab},
    client::HttpClient,
    settings::TradingEnvironment,
};

#[derive(Clone, Copy, Debug)]
pub(crate) enum OAuthProvider {
    Alpaca(TradingEnvironment),
    Schwab,
}

/// Result of redeeming an authorization code.
pub(super) struct TokenGrant {
    /// Token to store: an access token at Alpaca, a refresh token at Schwab.
    pub(super) token: String,
    /// Numbers of the accounts that the token gives access to.
    pub(super) account_numbers: Result<Vec<String>, LoginError>,
}

impl OAuthAccount {
    pub(super) fn authorize_url(&self, state: &str) -> String {
        let mut query = form_urlencoded::Serializer::new(String::new());
        query
            .append_pair("client_id", &self.credentials.key)
            .append_pair("redirect_uri", &self.redirect_url)
            .append_pair("response_type", "code")
            .append_pair("state", state);
        let page = match self.provider {
            OAuthProvider::Schwab => format!("{}/v1/oauth/authorize", self.api_base_url),
            OAuthProvider::Alpaca(environment) => {
                // Without `env`, Alpaca asks the user to authorize both the paper and the live
                // account.
                query.append_pair("env", environment.name());
                query.append_pair("scope", alpaca::oauth::OAUTH_SCOPES);
                alpaca::oauth::authorize_url(&self.api_base_url)
            }
        };
        format!("{page}?{}", query.finish().replace('+', "%20"))
    }

    pub(super) async fn redeem_authorization_code(
        &self,
        client: &HttpClient,
        code: &str,
    ) -> Result<TokenGrant, LoginError> {
        let (url, application, redirect) =
            (&self.api_base_url, &self.credentials, &*self.redirect_url);
        match self.provider {
            OAuthProvider::Alpaca(_) => {
                let token = alpaca::oauth::exchange_code_for_token(
                    client,
                    url,
                    application,
                    code,
                    redirect,
                );
                let token = self.send_within_rate_limit(token).await?;
                let number = alpaca::oauth::fetch_account_number(client, url, &token);
                let number = self.send_within_rate_limit(number).await;
                let account_numbers = number.map(|number| vec![number]);
                Ok(TokenGrant {
                    token,
                    account_numbers,
                })
            }
            OAuthProvider::Schwab => {
                let form = [
                    ("grant_type", "authorization_code"),
                    ("code", code),
                    ("redirect_uri", redirect),
                ];
                let tokens = schwab::request_tokens(client, url, application, &form);
                let tokens = self.send_within_rate_limit(tokens).await?;
                let numbers = schwab::fetch_account_numbers(client, url, &tokens.access_token);
                Ok(TokenGrant {
                    token: tokens.refresh_token.ok_or(LoginError::UnknownOAuthState)?,
                    account_numbers: self.send_within_rate_limit(numbers).await,
                })
            }
        }
    }

    /// Sends one request with a permit. Fails during a pause that the broker has imposed, because the
    /// user is waiting and the code may expire first.
    async fn send_within_rate_limit<T, E: Into<LoginError>>(
        &self,
        request: impl Future<Output = Result<T, E>>,
    ) -> Result<T, LoginError> {
        if let Some(pause) = self.rate_limiter.remaining_pause() {
            return Err(BrokerError::RateLimited(pause).into());
        }
        self.rate_limiter.wait_for_permit().await;
        let result = request.await.map_err(Into::into);
        if let Err(LoginError::BrokerRequestFailed(BrokerError::RateLimited(pause))) = &result {
            self.rate_limiter.pause_requests(*pause);
        }
        result
    }
}

impl From<TokenExchangeError> for LoginError {
    fn from(error: TokenExchangeError) -> Self {
        match error {
            TokenExchangeError::Rejected(reason) => Self::RejectedByBroker(reason),
            TokenExchangeError::Other(error) => error.into(),
        }
    }
}
