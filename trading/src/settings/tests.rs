//! Tests of the settings: what is taken, and what is refused and why.

use std::fs;

use super::*;

const WHOLE: &str = "
    api_key = '0123456789abcdef0123456789abcdef'
    gateway.api_key = 'of the gateway'
    [accounts.ann]
    broker = 'alpaca'
    key = 'key'
    secret = 'shown nowhere'
";

fn parse(text: &str) -> Result<Settings, SettingsError> {
    Settings::parse(Path::new("trader.toml"), text)
}

#[test]
fn live_needs_a_word_and_secrets_are_shown_nowhere() {
    let settings = parse(WHOLE).unwrap();
    let ann = &settings.accounts["ann"];
    assert_eq!(ann.environment, Environment::Paper);
    assert_eq!(ann.user.as_str(), "ann");
    assert!(!format!("{settings:?}").contains("nowhere"));
    let wrong = parse(&WHOLE.replace("secret =", "secrte ="))
        .unwrap_err()
        .to_string();
    assert!(
        wrong.starts_with("trader.toml, line 7: unknown field `secrte`"),
        "{wrong}"
    );
    assert!(!wrong.contains("nowhere"));
}

#[test]
fn a_secret_may_be_a_variable_of_the_environment() {
    // Cargo sets it for tests.
    let settings = parse(&WHOLE.replace("'key'", "{ env = 'CARGO_PKG_NAME' }")).unwrap();
    assert_eq!(settings.accounts["ann"].key.expose(), "tidings-trader");
    let missing = parse(&WHOLE.replace("'key'", "{ env = 'NOBODY_HAS_SET_IT' }")).unwrap_err();
    let said = "accounts.ann.key: the environment has no NOBODY_HAS_SET_IT";
    assert_eq!(missing.to_string(), said);
    let wrong = parse(&WHOLE.replace("'key'", "5")).unwrap_err().to_string();
    assert!(wrong.contains("a secret is a text, or"), "{wrong}");
}

#[test]
fn an_address_may_have_the_version_in_it() {
    let with = "key = 'key'\nurl = 'http://localhost/v2/'";
    let settings = parse(&WHOLE.replace("key = 'key'", with)).unwrap();
    let url = settings.accounts["ann"].url.as_deref();
    assert_eq!(url, Some("http://localhost"));
}

#[test]
fn the_manuals_example_can_be_used() {
    let page = include_str!("../../../docs/trading.md");
    let (_, example) = page.split_once("```toml run=settings\n").unwrap();
    let (example, _) = example.split_once("```").unwrap();
    parse(example).unwrap();
}

#[test]
fn the_packages_example_can_be_used() {
    let text = include_str!("../../../packaging/tidings-trader.toml");
    let is_example = |line: &&str| !line.starts_with("# ");
    let lines = text.lines().filter(is_example);
    let lines = lines.map(|line| line.strip_prefix('#').unwrap_or(line));
    let settings = parse(&lines.collect::<Vec<_>>().join("\n")).unwrap();
    assert_eq!(settings.accounts.len(), 1);
}

#[test]
fn what_is_wrong_is_named() {
    let is_refused = |text: &str, said: &str| {
        let wrong = parse(text).unwrap_err().to_string();
        assert!(wrong.contains(said), "{wrong}");
    };
    for (from, to, said) in [
        ("0123456789abcdef0123456789abcdef", "short", "fewer than 32"),
        ("'alpaca'", "'other'", "unknown variant"),
        ("'alpaca'", "'schwab'", "token_key is missing"),
        ("accounts.ann", "accounts.'../ann'", "letters, digits"),
    ] {
        is_refused(&WHOLE.replacen(from, to, 1), said);
    }
    for (before, more, said) in [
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
        is_refused(
            &WHOLE.replacen(before, &(more.to_owned() + before), 1),
            said,
        );
    }
}

#[test]
fn no_secret_may_be_empty() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("secret");
    fs::write(&file, "\n").unwrap();
    for (text, error) in [
        (
            format!("hook_secret_file = {file:?}\n{WHOLE}"),
            "hook_secret is empty",
        ),
        (
            format!("hook_secret = 'short'\n{WHOLE}"),
            "hook_secret has fewer than 16",
        ),
        (
            WHOLE.replace("'of the gateway'", "' '"),
            "gateway.api_key is empty",
        ),
        (
            WHOLE.replace("'shown nowhere'", "''"),
            "accounts.ann.secret is empty",
        ),
    ] {
        let refusal = parse(&text).unwrap_err().to_string();
        assert!(refusal.starts_with(error), "{refusal}");
    }
}

#[test]
fn secrets_are_read_as_the_node_reads_them() {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(file.path(), "\u{feff}from a file\r\n").unwrap();
    let with = |line: &str| parse(&WHOLE.replace("secret = 'shown nowhere'", line));
    let settings = with(&format!("secret_file = {:?}", file.path())).unwrap();
    assert_eq!(settings.accounts["ann"].secret.expose(), "from a file");
    for (line, said) in [
        ("secret = '${ALPACA_SECRET}'", "{ env = "),
        ("secret_file = '~/secret'", "absolute path"),
        (
            "secret_file = 'Zm9vYmFyZm9vYmFyZm9vYmFy'",
            "*** cannot be read",
        ),
        (
            "secret = { env = 'Zm9vYmFyZm9vYmFyZm9vYmFy' }",
            "has no ***",
        ),
    ] {
        let error = with(line).unwrap_err().to_string();
        assert!(error.contains(said), "{error}");
    }
    for line in [
        "data_dir = '~/Zq7Zq7'",
        "api_keys.short = 'Zq7Zq7Zq7Zq7Zq7'",
        "discord_url = 'htp://d/Zq7Zq7'",
    ] {
        let error = parse(&format!("{line}\n{WHOLE}")).unwrap_err().to_string();
        assert!(!error.contains("Zq7"), "{error}");
    }
}
