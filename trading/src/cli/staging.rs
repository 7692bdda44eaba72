//! Brokers from the variables of an environment.

use std::{collections::BTreeMap, num::NonZeroU32, path::Path, sync::Arc};

use super::{EX_USAGE, Failed};
use crate::{
    broker::{
        Broker, Credentials,
        alpaca::{Alpaca, Auth},
        ibkr::{Ibkr, Program},
        schwab::Schwab,
    },
    client::Client,
    logins::Login,
};

/// A broker that can be asked, or why it cannot.
pub(super) type Staged = Result<Box<dyn Broker>, String>;

/// Reads `NAME=value` lines, as shells and other tools write them.
pub(super) fn read(path: &Path) -> Result<BTreeMap<String, String>, Failed> {
    let text = tidings_base::text_file::read(path);
    let text = text.map_err(|error| Failed(EX_USAGE, format!("{}: {error}", path.display())))?;
    parse(&text).map_err(|line| {
        let path = path.display();
        Failed(
            EX_USAGE,
            format!("{path}, line {line}: that is not NAME=value"),
        )
    })
}

/// The variables; an error is the number of a line that has none.
fn parse(text: &str) -> Result<BTreeMap<String, String>, usize> {
    let mut variables = BTreeMap::new();
    // Some editors begin a file with a mark.
    let text = text.trim_start_matches('\u{feff}');
    for (at, line) in text.lines().enumerate() {
        let line = line.trim();
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let line = line.strip_prefix("export ").unwrap_or(line);
        let (name, value) = line.split_once('=').ok_or(at + 1)?;
        let (name, value) = (name.trim(), value.trim());
        let is_name = |c: char| c.is_ascii_alphanumeric() || c == '_';
        if name.is_empty() || !name.chars().all(is_name) {
            return Err(at + 1);
        }
        let quoted = ['"', '\''].into_iter().find_map(|quote| {
            let value = value.strip_prefix(quote)?;
            Some(value.split_once(quote)?.0)
        });
        // A comment may stand behind a value, but a # may be a part of it.
        let bare = || value.split(" #").next().unwrap_or_default().trim_end();
        // Keys in PEM have lines.
        let value = quoted.unwrap_or_else(bare).replace("\\n", "\n");
        variables.insert(name.to_owned(), value);
    }
    Ok(variables)
}

/// The brokers of the plan, in its order; without their limits, only an exchange with play money may be asked.
pub(super) fn brokers(
    variables: &BTreeMap<String, String>,
    is_limited: bool,
) -> Vec<(&'static str, Staged)> {
    let client = Client::new();
    let text = |name: &str| {
        variables
            .get(name)
            .filter(|value| !value.is_empty())
            .cloned()
    };
    let free = |rate| if is_limited { rate } else { 10_000_000 };
    let rate = |rate| NonZeroU32::new(free(rate)).expect("it is above 0");
    let missing = |names: &[&str]| {
        let missing: Vec<&str> = names
            .iter()
            .copied()
            .filter(|name| text(name).is_none())
            .collect();
        Err(format!("{} not set", missing.join(" and ")))
    };
    let both = |key: &str, secret: &str| {
        let both = text(key).zip(text(secret));
        both.map(|(key, secret)| Credentials { key, secret })
    };

    let ibkr: Staged = match (
        both("IBKR_CLIENT_ID", "IBKR_CLIENT_SECRET"),
        text("IBKR_BASE_URL"),
    ) {
        (None, None) => missing(&["IBKR_CLIENT_ID", "IBKR_CLIENT_SECRET"]),
        (program, url) => {
            let part = |name| text(name).unwrap_or_default();
            // A gateway, where a person has logged in, needs neither.
            let program = program.filter(|_| text("IBKR_CREDENTIAL").is_some());
            let program = program.map(|program| Program {
                id: program.key,
                key: program.secret,
                key_id: part("IBKR_KEY_ID"),
                user: part("IBKR_CREDENTIAL"),
                ip: part("IBKR_IP"),
            });
            // A gateway takes fewer than the broker itself.
            let most = if program.is_some() { 3_000 } else { 600 };
            let url = url.unwrap_or_else(|| "https://api.ibkr.com/v1/api".into());
            let mut ibkr = Ibkr::new(client.clone(), &url, program, rate(most));
            ibkr.chosen = text("IBKR_ACCOUNT");
            Ok(Box::new(ibkr))
        }
    };
    let schwab: Staged = match (
        both("SCHWAB_CLIENT_ID", "SCHWAB_CLIENT_SECRET"),
        text("SCHWAB_REFRESH_TOKEN"),
    ) {
        (None, _) => missing(&["SCHWAB_CLIENT_ID", "SCHWAB_CLIENT_SECRET"]),
        (_, None) => missing(&["SCHWAB_REFRESH_TOKEN"]),
        (Some(program), Some(token)) => {
            let url = text("SCHWAB_BASE_URL").unwrap_or_else(|| "https://api.schwabapi.com".into());
            let login = Arc::new(Login::given(&token));
            let mut schwab = Schwab::new(client.clone(), &url, program, login, rate(120));
            schwab.chosen = text("SCHWAB_ACCOUNT");
            Ok(Box::new(schwab))
        }
    };
    let alpaca: Staged = match both("ALPACA_API_KEY", "ALPACA_SECRET_KEY") {
        None => missing(&["ALPACA_API_KEY", "ALPACA_SECRET_KEY"]),
        Some(login) => {
            let url = text("ALPACA_BASE_URL")
                .unwrap_or_else(|| "https://paper-api.alpaca.markets".into());
            let alpaca = Alpaca::new(client, &url, Auth::Key(login), rate(200));
            Ok(Box::new(alpaca))
        }
    };
    vec![("ibkr", ibkr), ("schwab", schwab), ("alpaca", alpaca)]
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{any, prop_assert_eq, proptest};

    use super::*;

    #[test]
    fn files_are_read_as_people_save_them() {
        let text = "\u{feff}# staging\r\nA=1\r\n\r\nexport B = \"two words\" # why\nC='x#y'\nD=x#y # z\nE=\nF=\"a\\nb\"";
        let found = parse(text).unwrap();
        let found: Vec<(&str, &str)> = found
            .iter()
            .map(|(name, value)| (&**name, &**value))
            .collect();
        let expected = [
            ("A", "1"),
            ("B", "two words"),
            ("C", "x#y"),
            ("D", "x#y"),
            ("E", ""),
            ("F", "a\nb"),
        ];
        assert_eq!(found, expected);
        assert_eq!(parse("A=1\nno\n"), Err(2));
    }

    proptest! {
        #[test]
        fn any_text_is_read_or_refused(text in any::<String>()) {
            let _ = parse(&text);
        }

        #[test]
        fn a_plain_value_is_itself(value in "[!-&(-\\[\\]-~]{1,20}") {
            let value = value.replace('"', "_");
            prop_assert_eq!(&parse(&format!("A={value}")).unwrap()["A"], &value);
        }
    }
}
