//! Builds an account's broker client from its settings.

use std::{path::Path, sync::Arc};

use tidings_common::secret::Secret;

use crate::{
    broker::{
        Broker, Credentials,
        alpaca::{AlpacaAuth, AlpacaBroker},
        ibkr::{DEFAULT_GATEWAY_URL, IbkrBroker, IbkrCredentials},
        logins::{self, BrokerLogin},
        schwab::SchwabBroker,
    },
    client::HttpClient,
    oauth::{OAuthAccount, OAuthProvider},
    settings::{AccountSettings, BrokerName, TradingEnvironment},
};

/// Builds the broker client, and the OAuth configuration if the account's user logs in.
pub(crate) fn build_broker(
    client: &HttpClient,
    name: &str,
    account: &AccountSettings,
    dir: &Path,
    key: Option<&Secret>,
) -> (Box<dyn Broker>, Option<OAuthAccount>) {
    let credentials = Credentials {
        key: account.broker_key.expose().to_owned(),
        secret: account.broker_secret.expose().to_owned(),
    };
    let url = account.broker_api_url.as_deref();
    // Without a configured number, use the previously confirmed one.
    let number = account.broker_account_number.clone();
    let number = number.or_else(|| logins::read_confirmed_account_number(dir, name));
    let (client, rate) = (client.clone(), account.requests_per_minute);
    let oauth_account = |provider, url: &str, login, rate_limiter| OAuthAccount {
        provider,
        login,
        rate_limiter,
        credentials: credentials.clone(),
        api_base_url: url.to_owned(),
        redirect_url: account.oauth_redirect_url.clone(),
        configured_account_number: account.broker_account_number.clone(),
    };
    match account.broker {
        BrokerName::Alpaca => {
            let url = url.unwrap_or(match account.environment {
                TradingEnvironment::Paper => "https://paper-api.alpaca.markets",
                TradingEnvironment::Live => "https://api.alpaca.markets",
            });
            let mut login = BrokerLogin::open(dir, name, key);
            login.lifetime_ms = None;
            let provider = OAuthProvider::Alpaca(account.environment);
            let login = account.uses_alpaca_oauth.then(|| Arc::new(login));
            let auth = match &login {
                Some(login) => AlpacaAuth::OAuth(login.clone()),
                None => AlpacaAuth::ApiKey(credentials.clone()),
            };
            let alpaca = AlpacaBroker::new(client, url, auth, rate);
            alpaca.rate_limiter.share(&["alpaca", url, name], name);
            let oauth =
                login.map(|login| oauth_account(provider, url, login, alpaca.rate_limiter.clone()));
            (Box::new(alpaca), oauth)
        }
        BrokerName::Ibkr => {
            let (key_id, username, source_ip) = account.ibkr_key_id_user_and_ip.clone();
            let credentials = (!credentials.key.is_empty()).then_some(IbkrCredentials {
                client_id: credentials.key,
                private_key: credentials.secret,
                key_id,
                username,
                source_ip,
            });
            let url = url.unwrap_or(match credentials {
                Some(_) => "https://api.ibkr.com/v1/api",
                None => DEFAULT_GATEWAY_URL,
            });
            let mut ibkr = IbkrBroker::new(client, url, credentials, rate);
            ibkr.share_rate_limit_with_login(name);
            (ibkr.selected_account_number, ibkr.risk_limits) =
                (number, account.risk_limits.clone());
            (Box::new(ibkr), None)
        }
        BrokerName::Schwab => {
            let url = url.unwrap_or("https://api.schwabapi.com");
            let login = Arc::new(BrokerLogin::open(dir, name, key));
            let mut schwab =
                SchwabBroker::new(client, url, credentials.clone(), login.clone(), rate);
            schwab
                .configured_account_number
                .clone_from(&account.broker_account_number);
            schwab.rate_limiter().share(&["schwab", url, name], name);
            let oauth = oauth_account(OAuthProvider::Schwab, url, login, schwab.rate_limiter());
            (Box::new(schwab), Some(oauth))
        }
    }
}
