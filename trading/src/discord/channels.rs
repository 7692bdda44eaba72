//! The operator's webhook and those of the accounts. Each has its own queue and task, so a slow or
//! deleted one does not affect the others.

use std::{
    collections::HashMap,
    path::{Path, PathBuf},
    sync::Arc,
};

use parking_lot::Mutex;
use tidings_common::secret::Secret;
use tokio::task::JoinSet;

use super::{DiscordWebhook, EventSource};
use crate::{client::HttpClient, responses::AccountDiscordBody};

pub(crate) struct DiscordChannels {
    /// Webhook that receives the messages of all accounts.
    pub(crate) operator: DiscordWebhook,
    /// Webhooks by account name. A queue outlives restarts of its account's worker.
    accounts: Mutex<HashMap<String, AccountChannel>>,
    data_dir: PathBuf,
}

struct AccountChannel {
    url: Secret,
    webhook: Arc<DiscordWebhook>,
    /// Delivery task, which is aborted when the channel is dropped.
    _delivery: JoinSet<()>,
}

impl AccountChannel {
    fn delete_outbox(&self) {
        if let Err(error) = std::fs::remove_file(&self.webhook.outbox_path) {
            tracing::warn!("failed to delete the queue of a removed webhook: {error}");
        }
    }
}

impl DiscordChannels {
    pub(crate) fn new(client: HttpClient, operator_url: Option<Secret>, dir: &Path) -> Self {
        Self {
            operator: DiscordWebhook::new(client, operator_url, dir, None),
            accounts: Mutex::default(),
            data_dir: dir.to_owned(),
        }
    }

    /// Sets or removes an account's webhook. Messages that wait for a former one are dropped.
    pub(crate) fn set_account_url(&self, account: &str, url: Option<&Secret>) {
        let mut channels = self.accounts.lock();
        let Some(url) = url else {
            if let Some(channel) = channels.remove(account) {
                channel.delete_outbox();
            }
            return;
        };
        if channels
            .get(account)
            .is_some_and(|channel| channel.url == *url)
        {
            return;
        }
        let client = self.operator.client.clone();
        let webhook = Arc::new(DiscordWebhook::new(
            client,
            Some(url.clone()),
            &self.data_dir,
            Some(account),
        ));
        let (mut delivery, task_webhook) = (JoinSet::new(), webhook.clone());
        delivery.spawn(async move { task_webhook.run_delivery_loop().await });
        let channel = AccountChannel {
            url: url.clone(),
            webhook,
            _delivery: delivery,
        };
        channels.insert(account.to_owned(), channel);
    }

    /// Drops the webhooks and counters of the accounts that no longer exist.
    pub(crate) fn retain_accounts(&self, exists: impl Fn(&str) -> bool) {
        self.accounts
            .lock()
            .extract_if(|name, _| !exists(name))
            .for_each(|(_, channel)| channel.delete_outbox());
        let mut state = self.operator.state();
        state.sent_count_by_account.retain(|name, _| exists(name));
        state.outbox.offered_ids.retain(|name, _| exists(name));
    }

    pub(crate) fn has_webhook(&self, account: &str) -> bool {
        self.own_webhook(account).is_some() || self.operator.state().url.is_some()
    }

    /// Offers events to the operator's webhook and the account's. See [`DiscordWebhook::offer`].
    pub(crate) fn offer(&self, account: &str, source: EventSource, events: &[(String, String)]) {
        self.for_each_webhook(account, |it| it.offer(account, source, events));
    }

    pub(crate) fn forget_offer(&self, account: &str, source: EventSource) {
        self.for_each_webhook(account, |it| it.forget_offer(account, source));
    }

    pub(crate) fn offer_restore_notice(&self, account: &str) {
        self.for_each_webhook(account, |it| it.offer_restore_notice(account));
    }

    pub(crate) fn skip_if_upgraded(&self, account: &str, source: EventSource, id: &str) {
        self.for_each_webhook(account, |it| it.skip_if_upgraded(account, source, id));
    }

    pub(crate) fn remind_user_of_login(&self, account: &str, id: &str, text: String) {
        if let Some(webhook) = self.own_webhook(account) {
            webhook.offer(account, EventSource::Login, &[(id.to_owned(), text)]);
        }
    }

    fn for_each_webhook(&self, account: &str, action: impl Fn(&DiscordWebhook)) {
        action(&self.operator);
        if let Some(webhook) = self.own_webhook(account) {
            action(&webhook);
        }
    }

    /// Describes the delivery of an account's messages to its own webhook, or else the operator's.
    pub(crate) fn account_status_json(&self, account: &str) -> AccountDiscordBody {
        let own = self.own_webhook(account);
        let state = own.as_deref().unwrap_or(&self.operator).state();
        AccountDiscordBody {
            is_configured: state.url.is_some(),
            has_own_webhook: own.is_some(),
            sent: *state.sent_count_by_account.get(account).unwrap_or(&0),
            last_error: state.last_error.clone(),
        }
    }

    /// Returns an account's webhook, unless it is also the operator's and would get messages twice.
    fn own_webhook(&self, account: &str) -> Option<Arc<DiscordWebhook>> {
        let channels = self.accounts.lock();
        let channel = channels.get(account)?;
        (self.operator.state().url.as_ref() != Some(&channel.url)).then(|| channel.webhook.clone())
    }
}
