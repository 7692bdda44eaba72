//! Reminders of logins at brokers that end in a few days, in the log and on Discord.

use std::{collections::BTreeMap, convert::Infallible, time::Duration};

use tidings_base::reloadable::Live;

use crate::{api::Api, log, timestamp::now_ms};

const DAY: u64 = 24 * 3_600_000;
/// From so many days before the end on, once a day.
const EARLY: u64 = 3;
const LOOK: Duration = Duration::from_secs(600);

/// What is said of a login that ends then, if anything is; `open` orders wait at the broker.
fn notice(name: &str, ends: u64, open: usize, now: u64) -> Option<String> {
    let days = ends.saturating_sub(now) / DAY;
    if days >= EARLY {
        return None;
    }
    let when = match (ends <= now, days) {
        (true, _) => "has ended".to_owned(),
        (false, 0) => "ends within a day".to_owned(),
        (false, 1) => "ends in a day".to_owned(),
        (false, days) => format!("ends in {days} days"),
    };
    let orders = match open {
        0 => String::new(),
        1 => " ⚠ An open order outlives it, and nobody will see what becomes of it.".to_owned(),
        open => {
            format!(" ⚠ {open} open orders outlive it, and nobody will see what becomes of them.")
        }
    };
    Some(format!(
        "{name}: the login at the broker {when}. Log in again: \"tidings-trader login {name}\".{orders}"
    ))
}

/// Tells of logins that end.
pub(crate) async fn run(api: &Live<Api>) -> Infallible {
    // By account: for which end, on which day, and whether it had passed.
    let mut told = BTreeMap::new();
    loop {
        let (now, api) = (now_ms(), api.keep());
        for desk in &api.desks {
            let Some(ends) = api.oauth.ends(&desk.name) else {
                continue;
            };
            let open = desk.book().open_orders();
            let this = (ends, now / DAY, ends <= now);
            if let Some(text) = notice(&desk.name, ends, open, now)
                && told.insert(desk.name.clone(), this) != Some(this)
            {
                log::say(&text);
                api.discord.tell(&text);
            }
        }
        tokio::time::sleep(LOOK).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_end_is_told_days_before_and_louder_if_orders_outlive_it() {
        let text = |ends, open| notice("ann", ends, open, 10 * DAY);
        assert_eq!(text(13 * DAY, 1), None);
        assert!(text(13 * DAY - 1, 0).unwrap().contains("ends in 2 days"));
        assert!(text(10 * DAY + 1, 0).unwrap().contains("within a day"));
        let over = text(9 * DAY, 2).unwrap();
        assert!(
            over.contains("has ended") && over.contains("2 open orders"),
            "{over}"
        );
    }
}
