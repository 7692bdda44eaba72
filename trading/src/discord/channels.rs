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

use super::DiscordWebhook;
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
            channels.remove(account);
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
        self.accounts.lock().retain(|name, _| exists(name));
        self.operator
            .state()
            .sent_count_by_account
            .retain(|name, _| exists(name));
    }

    pub(crate) fn notify_operator_and_user(&self, account: &str, text: &str) {
        self.operator.enqueue_message(account, text);
        self.notify_user(account, text);
    }

    pub(crate) fn notify_user(&self, account: &str, text: &str) {
        if let Some(webhook) = self.own_webhook(account) {
            webhook.enqueue_message(account, text);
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
