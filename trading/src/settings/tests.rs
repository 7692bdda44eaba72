//! Tests of settings parsing and its error messages.

use std::fs;

use super::*;

const VALID_SETTINGS: &str = "
    api_key = '0123456789abcdef0123456789abcdef'
    gateway.api_key = 'of the gateway'
    [accounts.ann]
    broker = 'alpaca'
    key = 'key'
    secret = 'shown nowhere'
";

fn parse_settings(text: &str) -> Result<Settings, SettingsError> {
    Settings::parse(Path::new("trader.toml"), text)
}

#[test]
fn defaults_to_paper_and_redacts_secrets() {
    let settings = parse_settings(VALID_SETTINGS).unwrap();
    let ann = &settings.accounts["ann"];
    assert_eq!(ann.environment, TradingEnvironment::Paper);
    assert_eq!(ann.gateway_user.as_str(), "ann");
    assert!(!format!("{settings:?}").contains("nowhere"));
    let error = parse_settings(&VALID_SETTINGS.replace("secret =", "secrte ="))
        .unwrap_err()
        .to_string();
    assert!(
        error.starts_with("trader.toml, line 7: unknown field `secrte`"),
        "{error}"
    );
    assert!(!error.contains("nowhere"));
}

#[test]
fn secret_can_come_from_environment() {
    // Cargo sets this variable for tests.
    let settings =
        parse_settings(&VALID_SETTINGS.replace("'key'", "{ env = 'CARGO_PKG_NAME' }")).unwrap();
    assert_eq!(
        settings.accounts["ann"].broker_key.expose(),
        "tidings-trader"
    );
    let missing = parse_settings(&VALID_SETTINGS.replace("'key'", "{ env = 'NOBODY_HAS_SET_IT' }"))
        .unwrap_err();
    let expected = "accounts.ann.key: environment variable NOBODY_HAS_SET_IT is not set";
    assert_eq!(missing.to_string(), expected);
    let error = parse_settings(&VALID_SETTINGS.replace("'key'", "5"))
        .unwrap_err()
        .to_string();
    assert!(error.contains("a secret must be a string, or"), "{error}");
}

#[test]
fn api_version_is_stripped_from_url() {
    let with = "key = 'key'\nurl = 'http://localhost/v2/'";
    let settings = parse_settings(&VALID_SETTINGS.replace("key = 'key'", with)).unwrap();
    let url = settings.accounts["ann"].broker_api_url.as_deref();
    assert_eq!(url, Some("http://localhost"));
}

#[test]
fn settings_example_in_docs_parses() {
    let page = include_str!("../../../docs/trading.md");
    let (_, example) = page.split_once(" vm=trader-settings\n").unwrap();
    let (example, _) = example.split_once("```").unwrap();
    parse_settings(example).unwrap();
}

#[test]
fn packaged_settings_file_parses() {
    let text = include_str!("../../../packaging/tidings-trader.toml");
    let is_example = |line: &&str| !line.starts_with("# ");
    let lines = text.lines().filter(is_example);
    let lines = lines.map(|line| line.strip_prefix('#').unwrap_or(line));
    let settings = parse_settings(&lines.collect::<Vec<_>>().join("\n")).unwrap();
    assert_eq!(settings.accounts.len(), 1);
}

#[test]
fn errors_name_the_invalid_setting() {
    let assert_rejected = |text: &str, expected: &str| {
        let error = parse_settings(text).unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    };
    for (from, to, expected) in [
        ("0123456789abcdef0123456789abcdef", "short", "fewer than 32"),
        ("'alpaca'", "'other'", "unknown variant"),
        ("'alpaca'", "'schwab'", "token_key is missing"),
        ("accounts.ann", "accounts.'../ann'", "letters, digits"),
    ] {
        assert_rejected(&VALID_SETTINGS.replacen(from, to, 1), expected);
    }
    for (before, more, expected) in [
        ("secret =", "# ", "accounts.ann.secret is missing"),
        ("secret =", "secret_file = ''\n", "both accounts.ann.secret"),
        ("secret =", "limits.day_loss = -5\n", "limits.day_loss must"),
        ("secret =", "limits.day_los = 5\n", "field `day_los`"),
        ("key = 'key'", "no = 1\n", "unknown field"),
        ("key = 'key'", "url = 'localhost'\n", "must begin with http"),
        ("api_key", "listen = '0.0.0.0:1'\n", "loopback"),
        ("gateway", "gateway.url = 'gw:8081'\n", "gateway.url must"),
        ("gateway", "# ", "gateway.api_key is missing"),
        ("gateway", "api_keys.a.scopes = ['all']\n", "variant `all`"),
        (
            "gateway",
            "api_keys.a = { key = 'b', scopes = [] }\n",
            "api_keys.a.key has fewer than 32",
        ),
    ] {
        assert_rejected(
            &VALID_SETTINGS.replacen(before, &(more.to_owned() + before), 1),
            expected,
        );
    }
}

#[test]
fn no_secret_may_be_empty() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("secret");
    fs::write(&file, "\n").unwrap();
    for (text, error) in [
        (
            format!("hook_secret_file = {file:?}\n{VALID_SETTINGS}"),
            "hook_secret is empty",
        ),
        (
            format!("previous_hook_secret = 'sixteen characters'\n{VALID_SETTINGS}"),
            "hook_secret",
        ),
        (
            format!("hook_secret = 'short'\n{VALID_SETTINGS}"),
            "hook_secret has fewer than 16",
        ),
        (
            VALID_SETTINGS.replace("'of the gateway'", "' '"),
            "gateway.api_key is empty",
        ),
        (
            VALID_SETTINGS.replace("'shown nowhere'", "''"),
            "accounts.ann.secret is empty",
        ),
    ] {
        let message = parse_settings(&text).unwrap_err().to_string();
        assert!(message.starts_with(error), "{message}");
    }
}

#[test]
fn secret_files_are_trimmed_and_unexpanded_shell_syntax_is_rejected() {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(file.path(), "\u{feff}from a file\r\n").unwrap();
    let with =
        |line: &str| parse_settings(&VALID_SETTINGS.replace("secret = 'shown nowhere'", line));
    let settings = with(&format!("secret_file = {:?}", file.path())).unwrap();
    assert_eq!(
        settings.accounts["ann"].broker_secret.expose(),
        "from a file"
    );
    for (line, expected) in [
        ("secret = '${ALPACA_SECRET}'", "{ env = "),
        ("secret_file = '~/secret'", "absolute path"),
        (
            "secret_file = 'Zm9vYmFyZm9vYmFyZm9vYmFy'",
            "*** cannot be read",
        ),
        (
            "secret = { env = 'Zm9vYmFyZm9vYmFyZm9vYmFy' }",
            "variable *** is not set",
        ),
    ] {
        let error = with(line).unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
    for line in [
        "data_dir = '~/Zq7Zq7'",
        "api_keys.short = 'Zq7Zq7Zq7Zq7Zq7'",
        "discord_url = 'htp://d/Zq7Zq7'",
    ] {
        let error = parse_settings(&format!("{line}\n{VALID_SETTINGS}"))
            .unwrap_err()
            .to_string();
        assert!(!error.contains("Zq7"), "{error}");
    }
}
