//! Where the brokers' logins differ.

use super::{NoLogin, OAuthAccount};
use crate::{
    broker::{Failure, NoTokens, alpaca, schwab},
    client::Client,
    settings::Environment,
};

#[derive(Clone, Copy, Debug)]
pub(crate) enum Provider {
    Alpaca(Environment),
    Schwab,
}

/// The result of a login.
pub(super) struct Grant {
    /// The token to store: an access token at Alpaca, a refresh token at Schwab.
    pub(super) token: String,
    /// The numbers of the accounts that it reaches.
    pub(super) accounts: Result<Vec<String>, Failure>,
}

impl OAuthAccount {
    pub(super) fn authorize_url(&self, state: &str) -> String {
        let mut query = form_urlencoded::Serializer::new(String::new());
        query
            .append_pair("client_id", &self.program.key)
            .append_pair("redirect_uri", &self.redirect)
            .append_pair("response_type", "code")
            .append_pair("state", state);
        let page = match self.provider {
            Provider::Schwab => format!("{}/v1/oauth/authorize", self.url),
            Provider::Alpaca(environment) => {
                // Without `env`, the user is asked for both accounts.
                query.append_pair("env", environment.name());
                query.append_pair("scope", alpaca::oauth::SCOPE);
                alpaca::oauth::authorize_url(&self.url)
            }
        };
        format!("{page}?{}", query.finish().replace('+', "%20"))
    }

    pub(super) async fn redeem(&self, client: &Client, code: &str) -> Result<Grant, NoLogin> {
        let (url, application, redirect) = (&self.url, &self.program, &*self.redirect);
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
                let tokens = schwab::tokens(client, url, application, &form).await?;
                Ok(Grant {
                    token: tokens.renewal.ok_or(NoLogin::Unknown)?,
                    accounts: schwab::accounts(client, url, &tokens.access).await,
                })
            }
        }
    }
}

impl From<NoTokens> for NoLogin {
    fn from(error: NoTokens) -> Self {
        match error {
            NoTokens::Refused(why) => Self::Refused(why),
            NoTokens::Other(failure) => failure.into(),
        }
    }
}
