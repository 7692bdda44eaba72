//! Builds an account's broker client from its settings.

use std::{path::Path, sync::Arc};

use crate::{
    broker::{
        Broker, Credentials,
        alpaca::{Alpaca, Auth},
        ibkr::{Ibkr, IbkrCredentials},
        logins::{self, BrokerLogin},
        schwab::Schwab,
    },
    client::HttpClient,
    oauth::{OAuthAccount, Provider},
    settings::{Account, BrokerName, Environment, Secret},
};

/// Builds the broker client, and the OAuth configuration if the account's user logs in.
pub(crate) fn build_broker(
    client: &HttpClient,
    name: &str,
    account: &Account,
    dir: &Path,
    key: Option<&Secret>,
) -> (Box<dyn Broker>, Option<OAuthAccount>) {
    let credentials = Credentials {
        key: account.key.expose().to_owned(),
        secret: account.secret.expose().to_owned(),
    };
    let url = account.url.as_deref();
    // Without a configured number, use the previously confirmed one.
    let number = account.number.clone();
    let number = number.or_else(|| logins::confirmed_account_number(dir, name));
    let (client, rate) = (client.clone(), account.requests_per_minute);
    let oauth_account = |provider, url: &str, login| OAuthAccount {
        provider,
        login,
        credentials: credentials.clone(),
        url: url.to_owned(),
        redirect: account.redirect.clone(),
        number: account.number.clone(),
    };
    match account.broker {
        BrokerName::Alpaca => {
            let url = url.unwrap_or(match account.environment {
                Environment::Paper => "https://paper-api.alpaca.markets",
                Environment::Live => "https://api.alpaca.markets",
            });
            let mut login = BrokerLogin::open(dir, name, key);
            login.lifetime_ms = None;
            let provider = Provider::Alpaca(account.environment);
            let oauth = account
                .oauth
                .then(|| oauth_account(provider, url, Arc::new(login)));
            let auth = match &oauth {
                Some(oauth) => Auth::OAuth(oauth.login.clone()),
                None => Auth::Key(credentials),
            };
            (Box::new(Alpaca::new(client, url, auth, rate)), oauth)
        }
        BrokerName::Ibkr => {
            let (key_id, user, ip) = account.ibkr_identity.clone();
            let credentials = (!credentials.key.is_empty()).then_some(IbkrCredentials {
                client_id: credentials.key,
                private_key: credentials.secret,
                key_id,
                user,
                ip,
            });
            let url = url.unwrap_or(match credentials {
                Some(_) => "https://api.ibkr.com/v1/api",
                None => "http://localhost:5000/v1/api",
            });
            let mut ibkr = Ibkr::new(client, url, credentials, rate);
            (ibkr.selected_account, ibkr.limits) = (number, account.limits.clone());
            (Box::new(ibkr), None)
        }
        BrokerName::Schwab => {
            let url = url.unwrap_or("https://api.schwabapi.com");
            let login = Arc::new(BrokerLogin::open(dir, name, key));
            let mut schwab = Schwab::new(client, url, credentials.clone(), login.clone(), rate);
            schwab.selected_account.clone_from(&account.number);
            (
                Box::new(schwab),
                Some(oauth_account(Provider::Schwab, url, login)),
            )
        }
    }
}
