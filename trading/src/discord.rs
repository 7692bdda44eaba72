//! Notices for a channel of Discord. Nothing waits for them.

use std::{
    collections::VecDeque,
    fs,
    path::{Path, PathBuf},
    sync::{Mutex, MutexGuard},
    time::Duration,
};

use bytes::Bytes;
use http_body_util::Full;
use hyper::{Request, header};
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use tokio::{sync::Notify, time::timeout};

use crate::{client::Client, locks::lock, log, settings::Secret};

mod response;

use response::NoticeOutcome;

/// What may wait; the oldest goes first.
const WAITING: usize = 100;
/// From one notice to the next: five in two seconds are taken.
const PAUSE: Duration = Duration::from_millis(500);
/// From a failure to the next try.
const LATER: Duration = Duration::from_secs(10);
/// A text may be so long.
const LONGEST: usize = 1_900;

#[derive(Default)]
struct State {
    /// Whoever knows it can write there.
    url: Option<Secret>,
    /// Whether the webhook was deleted. It is never asked again: Discord shuts out whoever goes on.
    is_gone: bool,
    waiting: VecDeque<String>,
    sent: u64,
    dropped: u64,
    /// Why the last one was not taken.
    trouble: Option<String>,
}

pub(crate) struct Discord {
    client: Client,
    state: Mutex<State>,
    /// Remembers which webhook was deleted.
    gone: PathBuf,
    is_new: Notify,
    /// There is another webhook: what the old one wanted does not count.
    has_moved: Notify,
}

impl Discord {
    pub(crate) fn new(client: Client, url: Option<Secret>, folder: &Path) -> Self {
        let discord = Self {
            client,
            state: Mutex::default(),
            gone: folder.join("discord-gone"),
            is_new: Notify::new(),
            has_moved: Notify::new(),
        };
        discord.turn_to(url);
        discord
    }

    /// Writes there from now on; says whether that is another place.
    pub(crate) fn turn_to(&self, url: Option<Secret>) -> bool {
        let text = |url: &Option<Secret>| url.as_ref().map(|url| url.expose().to_owned());
        let mut state = self.state();
        let is_other = text(&state.url) != text(&url);
        if is_other {
            let known = fs::read_to_string(&self.gone).unwrap_or_default();
            state.is_gone = url.as_ref().is_some_and(|url| known == mark(url));
            state.trouble = state.is_gone.then(response::gone);
            state.url = url;
            self.is_new.notify_one();
            self.has_moved.notify_waiters();
        }
        is_other
    }

    /// Has something written, sooner or later.
    pub(crate) fn tell(&self, text: &str) {
        let mut state = self.state();
        if state.url.is_none() {
            return;
        }
        if state.is_gone {
            state.dropped += 1;
            return;
        }
        if state.waiting.len() == WAITING {
            state.waiting.pop_front();
            state.dropped += 1;
        }
        let text = escape_markdown(text);
        state
            .waiting
            .push_back(text.chars().take(LONGEST).collect());
        drop(state);
        self.is_new.notify_one();
    }

    /// Whether it works, as far as that was seen.
    pub(crate) fn shown(&self) -> Value {
        let state = self.state();
        json!({
            "configured": state.url.is_some(),
            "sent": state.sent,
            "waiting": state.waiting.len(),
            "dropped": state.dropped,
            "trouble": state.trouble,
        })
    }

    /// Writes what waits, for ever.
    pub(crate) async fn run(&self) {
        loop {
            let next = {
                let mut state = self.state();
                let next = state.waiting.pop_front();
                next.zip(state.url.clone())
            };
            let Some((text, url)) = next else {
                self.is_new.notified().await;
                continue;
            };
            let said = self.write(&url, &text).await;
            let pause = self.take_in(&url, text, said);
            let _ = timeout(pause, self.has_moved.notified()).await;
        }
    }

    /// Takes in what became of a notice; says how long nothing is to be written.
    fn take_in(&self, url: &Secret, text: String, said: NoticeOutcome) -> Duration {
        let mut state = self.state();
        let is_it = state.url.as_ref().map(Secret::expose) == Some(url.expose());
        match said {
            NoticeOutcome::Taken(pause) => {
                state.sent += 1;
                state.trouble = None;
                pause.max(PAUSE)
            }
            NoticeOutcome::Refused(why) => {
                state.dropped += 1;
                state.trouble = Some(why);
                PAUSE
            }
            NoticeOutcome::Gone if is_it => {
                state.dropped += 1 + state.waiting.len() as u64;
                state.waiting.clear();
                (state.is_gone, state.trouble) = (true, Some(response::gone()));
                drop(state);
                log::say(response::gone());
                if let Err(error) = fs::write(&self.gone, mark(url)) {
                    log::say(format_args!("that cannot be kept: {error}"));
                }
                PAUSE
            }
            NoticeOutcome::Later(why, pause) => {
                state.trouble = Some(why);
                keep_first(&mut state, text);
                pause.max(PAUSE)
            }
            // There is another place meanwhile.
            NoticeOutcome::Gone => {
                keep_first(&mut state, text);
                PAUSE
            }
        }
    }

    async fn write(&self, url: &Secret, text: &str) -> NoticeOutcome {
        // Nobody is called by a name in it.
        let body = json!({"content": text, "allowed_mentions": {"parse": []}});
        let request = Request::post(url.expose())
            .header(header::CONTENT_TYPE, "application/json")
            .body(Full::new(Bytes::from(body.to_string())));
        // An error may quote the address.
        let Ok(request) = request else {
            return NoticeOutcome::Later("discord_url is no address".into(), LATER);
        };
        match self.client.ask(request).await {
            Ok(answer) => response::said(&answer),
            Err(_) => NoticeOutcome::Later("Discord does not answer".into(), LATER),
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }
}

fn keep_first(state: &mut State, text: String) {
    match state.waiting.len() < WAITING {
        true => state.waiting.push_front(text),
        false => state.dropped += 1,
    }
}

/// Tells a webhook from others without naming it.
fn mark(url: &Secret) -> String {
    let digest = Sha256::digest(url.expose());
    digest.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Order ids and brokers' messages come from outside. They must not format a notice, hide a part of it
/// or become a link. Discord takes any punctuation after a backslash literally.
fn escape_markdown(text: &str) -> String {
    let line = tidings_line::one_line(text).replace("://", ":\u{200b}//");
    let mut escaped = String::with_capacity(line.len());
    for (index, letter) in line.chars().enumerate() {
        if "\\*_~`|[]<>#@".contains(letter) || index == 0 && letter == '-' {
            escaped.push('\\');
        }
        escaped.push(letter);
    }
    escaped
}

#[cfg(test)]
mod tests {
    use super::*;

    fn discord(folder: &Path, url: &str) -> Discord {
        Discord::new(Client::new(), Some(Secret::new(url)), folder)
    }

    #[test]
    fn an_order_id_formats_nothing() {
        let escaped = escape_markdown("||a|| [b](https://c) *d*\n# e");
        let expected = "\\|\\|a\\|\\| \\[b\\](https:\u{200b}//c) \\*d\\*\\\\n\\# e";
        assert_eq!(escaped, expected);
    }

    #[test]
    fn the_newest_notices_are_kept() {
        let folder = tempfile::tempdir().unwrap();
        let discord = discord(folder.path(), "http://127.0.0.1:1");
        (0..WAITING + 3).for_each(|number| discord.tell(&number.to_string()));
        let state = discord.state();
        assert_eq!((state.waiting.len(), state.dropped), (WAITING, 3));
        assert_eq!(state.waiting.front().map(String::as_str), Some("3"));
    }

    #[test]
    fn a_webhook_that_was_deleted_is_not_asked_again_until_another_one_is_set() {
        let folder = tempfile::tempdir().unwrap();
        let (old, new) = ("http://127.0.0.1:1/old", "http://127.0.0.1:1/new");
        let first = discord(folder.path(), old);
        first.tell("one");
        first.take_in(&Secret::new(old), "two".into(), NoticeOutcome::Gone);
        first.tell("three");
        assert!(first.state().waiting.is_empty());
        assert_eq!(first.shown()["dropped"], 3);
        // A restart does not change that.
        let again = discord(folder.path(), old);
        again.tell("four");
        assert!(again.state().waiting.is_empty());
        assert!(!again.turn_to(Some(Secret::new(old))));
        assert!(again.turn_to(Some(Secret::new(new))));
        again.tell("five");
        assert_eq!(again.state().waiting.len(), 1);
        assert!(again.shown()["trouble"].is_null());
    }
}
