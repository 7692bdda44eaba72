//! Notifications to Discord webhooks, from a stored queue. Nothing waits for their delivery.

use std::{
    collections::HashMap,
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

use bytes::Bytes;
use http_body_util::Full;
use hyper::{Request, header};
use outbox::{Message, Outbox};
use parking_lot::{Mutex, MutexGuard};
use response::PostOutcome;
use serde_json::json;
use sha2::{Digest, Sha256};
use tidings_common::secret::Secret;
use tidings_trading_common::timestamp::now_ms;
use tokio::{sync::Notify, time::timeout};

use crate::{client::HttpClient, responses::WebhookBody, restore::read_restore_time};

mod channels;
mod outbox;
mod response;

pub(crate) use channels::DiscordChannels;
pub(crate) use outbox::EventSource;

/// Maximum number of messages waiting to be posted. The oldest is dropped first.
const MAX_QUEUED_MESSAGES: usize = 100;
/// Minimum interval between messages. Discord allows five in two seconds.
const MIN_SEND_INTERVAL: Duration = Duration::from_millis(500);
/// Delay before retrying a failed post.
const RETRY_DELAY: Duration = Duration::from_secs(10);
/// Length to which messages are truncated.
const MAX_MESSAGE_CHARS: usize = 1_900;

#[derive(Default)]
struct WebhookState {
    /// Webhook URL. It is secret, since it alone grants write access.
    url: Option<Secret>,
    /// Whether the webhook was deleted. It is then never called again, because Discord blocks
    /// clients that keep trying.
    is_deleted: bool,
    outbox: Outbox,
    sent_count: u64,
    /// Number of messages posted about each account.
    sent_count_by_account: HashMap<String, u64>,
    dropped_count: u64,
    /// Error from the last post, if it failed.
    last_error: Option<String>,
}

pub(crate) struct DiscordWebhook {
    client: HttpClient,
    /// Account that owns the webhook, or `None` for the operator's.
    owner: Option<String>,
    state: Mutex<WebhookState>,
    /// File that stores the fingerprint of a deleted webhook.
    deleted_webhook_marker_path: PathBuf,
    outbox_path: PathBuf,
    /// Whether no outbox was stored, as after an upgrade from a release without one.
    is_outbox_new: bool,
    /// Time of the last restore from a backup, in Unix ms.
    restored_at: u64,
    message_queued_signal: Notify,
    /// Signalled when the URL changes, which cancels the old webhook's backoff.
    url_changed_signal: Notify,
}

impl DiscordWebhook {
    fn new(client: HttpClient, url: Option<Secret>, dir: &Path, owner: Option<&str>) -> Self {
        let suffix = owner.map(|name| format!("-{name}")).unwrap_or_default();
        let outbox_path = dir.join(format!("discord-queue{suffix}"));
        let stored = Outbox::load(&outbox_path);
        let discord = Self {
            client,
            owner: owner.map(str::to_owned),
            outbox_path,
            is_outbox_new: stored.is_none(),
            restored_at: read_restore_time(dir).unwrap_or_default(),
            state: Mutex::new(WebhookState {
                outbox: stored.unwrap_or_default(),
                ..WebhookState::default()
            }),
            deleted_webhook_marker_path: dir.join(format!("discord-gone{suffix}")),
            message_queued_signal: Notify::new(),
            url_changed_signal: Notify::new(),
        };
        discord.set_url(url);
        discord.replace_messages_from_backup();
        discord
    }

    /// Replaces the messages that were queued in a backup, which may have been posted since.
    fn replace_messages_from_backup(&self) {
        let mut state = self.state();
        let old = state
            .outbox
            .messages
            .iter()
            .take_while(|it| it.queued_at < self.restored_at)
            .count();
        let old: Vec<_> = state.outbox.messages.drain(..old).collect();
        drop(state);
        for message in old {
            self.offer_restore_notice(&message.account_name);
        }
    }

    /// Posts one message in place of the fills from before a restore. Discord may have some of them,
    /// and cannot recognize a repeat.
    fn offer_restore_notice(&self, account: &str) {
        let text = format!(
            "{account}: the trader was restored from a backup. Fills from before the restore are not \
             posted, and some may be new to you; check your trades."
        );
        self.offer(
            account,
            EventSource::Restore,
            &[(self.restored_at.to_string(), text)],
        );
    }

    /// Sets the webhook URL. Returns whether it changed.
    pub(crate) fn set_url(&self, url: Option<Secret>) -> bool {
        let text = |url: &Option<Secret>| url.as_ref().map(|url| url.expose().to_owned());
        let mut state = self.state();
        let has_changed = text(&state.url) != text(&url);
        if has_changed {
            let known = fs::read_to_string(&self.deleted_webhook_marker_path).unwrap_or_default();
            state.is_deleted = url
                .as_ref()
                .is_some_and(|url| known == url_fingerprint(url));
            state.last_error = state.is_deleted.then(response::webhook_deleted_message);
            let webhook = url.as_ref().map(url_fingerprint).unwrap_or_default();
            let is_other = state.outbox.webhook != webhook;
            if url.is_none() || state.is_deleted || is_other && self.owner.is_some() {
                state.dropped_count += state.outbox.messages.len() as u64;
                state.outbox.messages.clear();
            }
            if is_other {
                state.outbox.webhook = webhook;
                state.outbox.save(&self.outbox_path);
            }
            state.url = url;
            self.message_queued_signal.notify_one();
            self.url_changed_signal.notify_waiters();
        }
        has_changed
    }

    /// Queues the events, each an id and a text, that were not in the source's previous offer.
    pub(crate) fn offer(&self, account: &str, source: EventSource, events: &[(String, String)]) {
        let mut state = self.state();
        if state.url.is_none() {
            return;
        }
        let sources = state.outbox.offered_ids.entry(account.into()).or_default();
        let ids = events.iter().map(|(id, _)| id.clone()).collect();
        let known = sources.insert(source, ids).unwrap_or_default();
        let mut new = events
            .iter()
            .filter(|(id, _)| !known.contains(id))
            .peekable();
        if new.peek().is_some() {
            new.for_each(|(_, text)| enqueue_message(&mut state, account, text));
            state.outbox.save(&self.outbox_path);
            self.message_queued_signal.notify_one();
        }
    }

    /// Forgets a source's previous offer, so that the same event can be posted again.
    fn forget_offer(&self, account: &str, source: EventSource) {
        let mut state = self.state();
        let sources = state.outbox.offered_ids.get_mut(account);
        if sources.and_then(|it| it.remove(&source)).is_some() {
            state.outbox.save(&self.outbox_path);
        }
    }

    /// Records that a release without an outbox has posted this event, unless an outbox says more.
    fn skip_if_upgraded(&self, account: &str, source: EventSource, id: &str) {
        let mut state = self.state();
        if self.is_outbox_new && state.url.is_some() {
            let sources = state.outbox.offered_ids.entry(account.into()).or_default();
            sources
                .entry(source)
                .or_insert_with(|| [id.to_owned()].into());
            state.outbox.save(&self.outbox_path);
        }
    }

    /// Returns the delivery counters and last error for the health report.
    pub(crate) fn status_json(&self) -> WebhookBody {
        let state = self.state();
        WebhookBody {
            is_configured: state.url.is_some(),
            sent: state.sent_count,
            waiting: state.outbox.messages.len(),
            dropped: state.dropped_count,
            last_error: state.last_error.clone(),
        }
    }

    /// Posts queued messages. Never returns.
    pub(crate) async fn run_delivery_loop(&self) {
        loop {
            let next = {
                let mut state = self.state();
                let next = state.outbox.messages.pop_front();
                state.outbox.in_flight.clone_from(&next);
                next.zip(state.url.clone())
            };
            let Some((message, url)) = next else {
                self.message_queued_signal.notified().await;
                continue;
            };
            let outcome = self.post_message(&url, &message.text).await;
            let delay = self.record_post_outcome(&url, message, outcome);
            let _ = timeout(delay, self.url_changed_signal.notified()).await;
        }
    }

    /// Records the outcome of a post. Returns the delay before the next one.
    fn record_post_outcome(
        &self,
        url: &Secret,
        message: Message,
        outcome: PostOutcome,
    ) -> Duration {
        let mut state = self.state();
        let is_current_url = state.url.as_ref().map(Secret::expose) == Some(url.expose());
        state.outbox.in_flight = None;
        let delay = match outcome {
            PostOutcome::Delivered(delay) => {
                state.sent_count += 1;
                *state
                    .sent_count_by_account
                    .entry(message.account_name)
                    .or_default() += 1;
                state.last_error = None;
                delay.max(MIN_SEND_INTERVAL)
            }
            PostOutcome::Rejected(reason) => {
                state.dropped_count += 1;
                state.last_error = Some(reason);
                MIN_SEND_INTERVAL
            }
            PostOutcome::WebhookDeleted if is_current_url => {
                state.dropped_count += 1 + state.outbox.messages.len() as u64;
                state.outbox.messages.clear();
                (state.is_deleted, state.last_error) =
                    (true, Some(response::webhook_deleted_message()));
                tracing::warn!(
                    account = self.owner.as_deref().map(tracing::field::display),
                    "{}",
                    response::webhook_deleted_message()
                );
                if let Err(error) =
                    fs::write(&self.deleted_webhook_marker_path, url_fingerprint(url))
                {
                    tracing::warn!("failed to record that the webhook was deleted: {error}");
                }
                MIN_SEND_INTERVAL
            }
            PostOutcome::RetryAfter(reason, delay) => {
                state.last_error = Some(reason);
                requeue_message_at_front(&mut state, message);
                delay.max(MIN_SEND_INTERVAL)
            }
            // The URL changed meanwhile, so retry with the new webhook.
            PostOutcome::WebhookDeleted => {
                requeue_message_at_front(&mut state, message);
                MIN_SEND_INTERVAL
            }
        };
        state.outbox.save(&self.outbox_path);
        delay
    }

    async fn post_message(&self, url: &Secret, text: &str) -> PostOutcome {
        // Disable mentions.
        let body = json!({"content": text, "allowed_mentions": {"parse": []}});
        let request = Request::post(url.expose())
            .header(header::CONTENT_TYPE, "application/json")
            .body(Full::new(Bytes::from(body.to_string())));
        // Discard the error, which may quote the secret URL.
        let Ok(request) = request else {
            return PostOutcome::RetryAfter("discord_url is not a valid URL".into(), RETRY_DELAY);
        };
        match self.client.execute(request).await {
            Ok(response) => response::classify_response(&response),
            Err(_) => PostOutcome::RetryAfter("no response from Discord".into(), RETRY_DELAY),
        }
    }

    fn state(&self) -> MutexGuard<'_, WebhookState> {
        self.state.lock()
    }
}

fn enqueue_message(state: &mut WebhookState, account: &str, text: &str) {
    if state.is_deleted {
        state.dropped_count += 1;
        return;
    }
    if state.outbox.messages.len() >= MAX_QUEUED_MESSAGES {
        state.outbox.messages.pop_front();
        state.dropped_count += 1;
    }
    state.outbox.messages.push_back(Message {
        account_name: account.to_owned(),
        text: escape_markdown(text)
            .chars()
            .take(MAX_MESSAGE_CHARS)
            .collect(),
        queued_at: now_ms(),
    });
}

fn requeue_message_at_front(state: &mut WebhookState, message: Message) {
    match state.outbox.messages.len() < MAX_QUEUED_MESSAGES {
        true => state.outbox.messages.push_front(message),
        false => state.dropped_count += 1,
    }
}

/// Returns a hash that identifies a webhook without revealing its URL.
fn url_fingerprint(url: &Secret) -> String {
    let digest = Sha256::digest(url.expose());
    digest.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Escapes untrusted text, such as order ids and broker messages, so that it cannot add formatting,
/// spoilers or links. Discord treats any punctuation after a backslash literally.
fn escape_markdown(text: &str) -> String {
    let line = tidings_common::log_line::escape(text).replace("://", ":\u{200b}//");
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

    impl DiscordWebhook {
        fn enqueue_message(&self, account: &str, text: &str) {
            self.offer(account, EventSource::Orders, &[(text.into(), text.into())]);
        }
    }

    fn build_webhook(dir: &Path, url: &str) -> DiscordWebhook {
        DiscordWebhook::new(HttpClient::new(), Some(Secret::new(url)), dir, None)
    }

    #[test]
    fn markdown_and_links_are_escaped() {
        let escaped = escape_markdown("||a|| [b](https://c) *d*\n# e");
        let expected = "\\|\\|a\\|\\| \\[b\\](https:\u{200b}//c) \\*d\\*\\\\n\\# e";
        assert_eq!(escaped, expected);
    }

    #[test]
    fn full_queue_drops_oldest_messages() {
        let dir = tempfile::tempdir().unwrap();
        let discord = build_webhook(dir.path(), "http://127.0.0.1:1");
        (0..MAX_QUEUED_MESSAGES + 3)
            .for_each(|number| discord.enqueue_message("ann", &number.to_string()));
        let state = discord.state();
        assert_eq!(
            (state.outbox.messages.len(), state.dropped_count),
            (MAX_QUEUED_MESSAGES, 3)
        );
        assert_eq!(
            state.outbox.messages.front().map(|message| &*message.text),
            Some("3")
        );
    }

    #[test]
    fn deleted_webhook_is_skipped_until_url_changes() {
        let dir = tempfile::tempdir().unwrap();
        let (old, new) = ("http://127.0.0.1:1/old", "http://127.0.0.1:1/new");
        let first = build_webhook(dir.path(), old);
        first.enqueue_message("ann", "one");
        let message = Message {
            account_name: "ann".into(),
            text: "two".into(),
            queued_at: 0,
        };
        first.record_post_outcome(&Secret::new(old), message, PostOutcome::WebhookDeleted);
        first.enqueue_message("ann", "three");
        assert!(first.state().outbox.messages.is_empty());
        assert_eq!(first.status_json().dropped, 3);
        // The deletion is remembered across a restart.
        let again = build_webhook(dir.path(), old);
        again.enqueue_message("ann", "four");
        assert!(again.state().outbox.messages.is_empty());
        assert!(!again.set_url(Some(Secret::new(old))));
        assert!(again.set_url(Some(Secret::new(new))));
        again.enqueue_message("ann", "five");
        assert_eq!(again.state().outbox.messages.len(), 1);
        assert!(again.status_json().last_error.is_none());
    }
}
