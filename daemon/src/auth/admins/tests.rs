use std::net::{IpAddr, Ipv4Addr};

use tidings_storage::{Store, StoreConfig};

use super::*;

const LOCALHOST: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);
const PASSWORD: &str = "correct horse battery";

async fn open_accounts_with_root_admin() -> (tempfile::TempDir, AdminAccounts) {
    let dir = tempfile::tempdir().unwrap();
    let config = StoreConfig::new(dir.path().join("store"));
    let (store, _) = Store::open(config).unwrap();
    let admins = AdminAccounts::new(store, PasswordHashingPool::default(), None);
    admins.add("root", PASSWORD, 0).await.unwrap();
    (dir, admins)
}

fn login_error_code(error: LoginError) -> &'static str {
    match error {
        LoginError::LockedOut(_) => "locked",
        LoginError::Account(error) => error.code(),
    }
}

#[tokio::test]
async fn account_change_ends_admin_sessions() {
    let (_dir, admins) = open_accounts_with_root_admin().await;
    let login = async |password| admins.login("root", password, LOCALHOST, 0).await;
    let one = login(PASSWORD).await.unwrap();
    let session = admins.find_session(&one.token, 1).unwrap();
    assert_eq!(
        (&*session.admin_name, session.absolute_expires_at_ms),
        ("root", MAX_SESSION_LIFETIME_MS)
    );
    assert_eq!(admins.logout(&one.token).as_deref(), Some("root"));
    assert!(admins.find_session(&one.token, 1).is_none());

    let one = login(PASSWORD).await.unwrap();
    let new = "another long password";
    assert_eq!(admins.set_password("root", new).await.unwrap().0, 1);
    assert!(admins.find_session(&one.token, 1).is_none());
    assert!(login(PASSWORD).await.is_err());
    let one = login(new).await.unwrap();
    assert_eq!(admins.remove("root").await.unwrap().0, 1);
    assert!(admins.find_session(&one.token, 1).is_none());
    assert!(login(new).await.is_err());
    assert!(matches!(
        admins.remove("root").await,
        Err(AccountError::NotFound(_))
    ));
}

#[tokio::test]
async fn unknown_and_existing_names_get_same_errors() {
    let (_dir, admins) = open_accounts_with_root_admin().await;
    for name in ["root", "nobody", "\n"] {
        let mut codes = Vec::new();
        for _ in 0..7 {
            let refused = admins
                .login(name, "a wrong password", distinct_ip_for_name(name), 0)
                .await;
            codes.push(refused.map(drop).map_err(login_error_code).unwrap_err());
        }
        let expected = ["invalid_credentials"; 5].into_iter().chain(["locked"; 2]);
        assert_eq!(codes, expected.collect::<Vec<_>>(), "{name:?}");
    }
    // During a lockout, even the correct password is rejected.
    let refused = admins.login("root", PASSWORD, LOCALHOST, 0).await;
    assert_eq!(refused.map(drop).map_err(login_error_code), Err("locked"));
    assert!(
        admins
            .login("root", PASSWORD, LOCALHOST, 1_000)
            .await
            .is_ok()
    );
}

/// Returns a different address for each name, so that only the per-name lockout triggers.
fn distinct_ip_for_name(name: &str) -> IpAddr {
    let number = name.len() as u8;
    IpAddr::V4(Ipv4Addr::new(10, 0, 0, number))
}

#[tokio::test]
async fn concurrent_attempts_cannot_bypass_lockout() {
    let (_dir, admins) = open_accounts_with_root_admin().await;
    let attempts = (0..12).map(|_| admins.login("root", "a wrong password", LOCALHOST, 0));
    let results = futures_util::future::join_all(attempts).await;
    let locked = results
        .into_iter()
        .filter(|it| matches!(it, Err(LoginError::LockedOut(_))));
    assert_eq!(locked.count(), 7);
}

#[tokio::test]
async fn duplicate_and_invalid_admins_are_rejected() {
    let (_dir, admins) = open_accounts_with_root_admin().await;
    for (name, password, code) in [
        ("root", PASSWORD, "conflict"),
        ("", PASSWORD, "invalid_params"),
        ("eve", "short", "invalid_params"),
    ] {
        let refused = admins.add(name, password, 0).await.unwrap_err();
        assert_eq!(refused.code(), code, "{name}");
    }
    admins.add("eve", PASSWORD, 5).await.unwrap();
    let names: Vec<_> = admins.list().await.unwrap();
    let names: Vec<_> = names.iter().map(|it| it.name.as_str()).collect();
    assert_eq!(names, ["eve", "root"]);
}
