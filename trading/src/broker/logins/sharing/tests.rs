//! Tests of which accounts share a login.

use std::fs;

use serde_json::json;
use tidings_common::secret::Secret;

use super::*;
use crate::settings::AccountRequest;

struct Trader {
    dir: tempfile::TempDir,
    logins: SharedLogins,
}

impl Trader {
    fn new() -> Self {
        Self {
            dir: tempfile::tempdir().unwrap(),
            logins: SharedLogins::default(),
        }
    }

    fn open(&self, name: &str) -> Arc<BrokerLogin> {
        Arc::new(BrokerLogin::open(
            self.dir.path(),
            name,
            Some(&Secret::new("key")),
        ))
    }

    /// Starts an account that is named after its number.
    fn start(&mut self, number: &str, user: &str, key: &str) -> Arc<BrokerLogin> {
        let fields =
            json!({"broker": "schwab", "user": user, "number": number, "key": key, "secret": "s"});
        let request = AccountRequest::deserialize(fields).unwrap();
        let login = self.open(number);
        self.logins.join(
            &request.into_account_settings(number, false).unwrap(),
            &login,
        );
        login
    }
}

fn log_in(login: &BrokerLogin, token: &str, now: u64) {
    login
        .store_new_token(token, &["1", "2", "3", "4"].map(String::from), now)
        .unwrap();
}

#[test]
fn login_stays_with_its_user_application_and_numbers() {
    let mut trader = Trader::new();
    let first = trader.start("1", "ann", "app");
    let others = [
        trader.start("3", "bob", "app"),
        trader.start("4", "ann", "other"),
        trader.start("9", "ann", "app"),
    ];
    log_in(&first, "token", 1);
    assert!(others.iter().all(|login| login.token().is_err()));
    assert_eq!(trader.start("2", "ann", "app").token().unwrap(), "token");
    assert!(trader.start("2", "bob", "app").token().is_err());
}

#[test]
fn restart_repairs_copy_that_missed_rotation() {
    for order in [["1", "2"], ["2", "1"]] {
        let mut trader = Trader::new();
        let logins = order.map(|number| trader.start(number, "ann", "app"));
        log_in(&logins[0], "old", 1);
        let path = trader.dir.path().join("login-2");
        let outdated = fs::read(&path).unwrap();
        logins[0].store_rotated_refresh_token("old", "new");
        assert_eq!(logins[1].token().unwrap(), "new");
        drop(logins);
        fs::write(path, outdated).unwrap();
        let logins = order.map(|number| trader.start(number, "ann", "app"));
        assert!(logins.iter().all(|login| login.token().unwrap() == "new"));
    }
}

#[test]
fn login_of_earlier_release_is_used_until_next_login() {
    let mut trader = Trader::new();
    // Outside a group, a login is stored in the earlier format.
    log_in(&trader.open("1"), "earlier", 9);
    let [first, second] = ["1", "2"].map(|number| trader.start(number, "ann", "app"));
    assert_eq!(first.token().unwrap(), "earlier");
    log_in(&second, "next", 5);
    assert_eq!(first.token().unwrap(), "next");
}
