//! Builds the client of an account's broker from its settings.

use std::{path::Path, sync::Arc};

use crate::{
    broker::{
        Broker, Credentials,
        alpaca::{Alpaca, Auth},
        ibkr::{Ibkr, Program},
        schwab::Schwab,
    },
    client::Client,
    logins::{self, Login},
    oauth::{OAuthAccount, Provider},
    settings::{Account, Environment, Name, Secret},
};

/// The way to an account, with the login of its user if there has to be one.
pub(crate) fn broker(
    client: &Client,
    name: &str,
    account: &Account,
    folder: &Path,
    key: Option<&Secret>,
) -> (Box<dyn Broker>, Option<OAuthAccount>) {
    let program = Credentials {
        key: account.key.expose().to_owned(),
        secret: account.secret.expose().to_owned(),
    };
    let url = account.url.as_deref();
    // What was confirmed before there was a choice counts as chosen.
    let number = account.number.clone();
    let number = number.or_else(|| logins::confirmed(folder, name));
    let (client, rate) = (client.clone(), account.rate);
    let oauth_account = |provider, url: &str, login| OAuthAccount {
        provider,
        login,
        program: program.clone(),
        url: url.to_owned(),
        redirect: account.redirect.clone(),
        number: account.number.clone(),
    };
    match account.broker {
        Name::Alpaca => {
            let url = url.unwrap_or(match account.environment {
                Environment::Paper => "https://paper-api.alpaca.markets",
                Environment::Live => "https://api.alpaca.markets",
            });
            let mut login = Login::open(folder, name, key);
            login.lifetime_ms = None;
            let provider = Provider::Alpaca(account.environment);
            let oauth = account
                .oauth
                .then(|| oauth_account(provider, url, Arc::new(login)));
            let auth = match &oauth {
                Some(oauth) => Auth::OAuth(oauth.login.clone()),
                None => Auth::Key(program),
            };
            (Box::new(Alpaca::new(client, url, auth, rate)), oauth)
        }
        Name::Ibkr => {
            let (key_id, user, ip) = account.proof.clone();
            let program = (!program.key.is_empty()).then_some(Program {
                id: program.key,
                key: program.secret,
                key_id,
                user,
                ip,
            });
            let url = url.unwrap_or(match program {
                Some(_) => "https://api.ibkr.com/v1/api",
                None => "http://localhost:5000/v1/api",
            });
            let mut ibkr = Ibkr::new(client, url, program, rate);
            (ibkr.chosen, ibkr.limits) = (number, account.limits.clone());
            (Box::new(ibkr), None)
        }
        Name::Schwab => {
            let url = url.unwrap_or("https://api.schwabapi.com");
            let login = Arc::new(Login::open(folder, name, key));
            let mut schwab = Schwab::new(client, url, program.clone(), login.clone(), rate);
            schwab.chosen.clone_from(&account.number);
            (
                Box::new(schwab),
                Some(oauth_account(Provider::Schwab, url, login)),
            )
        }
    }
}
