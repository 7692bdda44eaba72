//! The `account` commands, which manage the accounts of the running trader.

use std::{
    io::{self, Read},
    path::{Path, PathBuf},
};

use clap::{Args, Subcommand};
use hyper::Method;
use serde::{
    Serialize,
    de::{DeserializeOwned, IgnoredAny},
};
use serde_json::Value;
use tidings_common::{
    secret::{self, SecretFile},
    text_file::redact_path,
};

use super::{
    CliError, ConfigArg, USAGE_ERROR_EXIT_CODE,
    api_client::{encode_path_segment, format_listed_order, send_api_request},
};
use crate::responses::{
    AccountBody, AccountState, DisconnectedAccountBody, RemovedAccountBody, UnfinishedOrders,
    state_name, to_json,
};

#[derive(Subcommand)]
pub(super) enum AccountCommand {
    /// List all accounts and their status
    List(ConfigArg),
    /// Add an account; it is stored encrypted with token_key
    Add(Box<AddAccountArgs>),
    /// Replace an account's broker key
    Rekey {
        #[command(flatten)]
        account: AccountArgs,
        #[command(flatten)]
        key: BrokerKeyArgs,
    },
    /// Set or remove an account's own Discord webhook
    Discord {
        #[command(flatten)]
        account: AccountArgs,
        /// File that contains the webhook's URL, or - for standard input
        #[arg(long, value_name = "FILE", required_unless_present = "remove")]
        url_file: Option<PathBuf>,
        /// Remove the webhook
        #[arg(long, conflicts_with = "url_file")]
        remove: bool,
    },
    /// Delete the account's key or login but keep the account; open orders stay at the broker
    Disconnect(AccountArgs),
    /// Remove an account; open orders stay at the broker
    Remove(AccountArgs),
}

#[derive(Args)]
pub(super) struct AccountArgs {
    /// Account name
    name: String,
    #[command(flatten)]
    config: ConfigArg,
}

#[derive(Args)]
pub(super) struct BrokerKeyArgs {
    /// API key, or the client id of an OAuth application
    #[arg(long, requires = "secret_file")]
    key: Option<String>,
    /// File that contains the secret, or - for standard input
    #[arg(long, value_name = "FILE")]
    secret_file: Option<PathBuf>,
    /// Interactive Brokers: id of the private key
    #[arg(long, value_name = "NAME")]
    key_id: Option<String>,
    /// Interactive Brokers: username
    #[arg(long, value_name = "NAME")]
    login: Option<String>,
    /// Interactive Brokers: IP address that requests come from
    #[arg(long, value_name = "ADDRESS")]
    ip: Option<String>,
    /// Broker account number, if the login has several accounts or users share the account
    #[arg(long)]
    number: Option<String>,
}

#[derive(Args)]
pub(super) struct AddAccountArgs {
    #[command(flatten)]
    account: AccountArgs,
    /// Broker that holds the account
    #[arg(long, value_parser = ["alpaca", "schwab", "ibkr"])]
    broker: String,
    /// User who receives the account's events (default: the account name)
    #[arg(long)]
    user: Option<String>,
    /// Paper trading or real money
    #[arg(long, value_parser = ["paper", "live"], default_value = "paper")]
    environment: String,
    /// Base URL of the broker's API
    #[arg(long)]
    url: Option<String>,
    #[command(flatten)]
    key: BrokerKeyArgs,
    /// Alpaca: log the user in with OAuth; key and secret are then your application's
    #[arg(long)]
    oauth: bool,
    /// OAuth redirect URL, to which the broker sends the user after login
    #[arg(long, value_name = "URL")]
    redirect: Option<String>,
    /// Risk limits as JSON, such as '{"orderValue": 20000}'
    #[arg(long, value_name = "JSON", value_parser = |text: &str| text.parse::<Value>())]
    limits: Option<Value>,
    /// File that contains the URL of the user's Discord webhook, or - for standard input
    #[arg(long, value_name = "FILE")]
    discord_url_file: Option<PathBuf>,
}

/// Request fields of a broker key.
#[derive(Default, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
struct BrokerKeyFields {
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    secret: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key_id: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    login: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    number: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    ip: Option<String>,
}

/// Body of a request to add an account.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct NewAccountFields {
    #[serde(flatten)]
    key: BrokerKeyFields,
    name: String,
    broker: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    user: Option<String>,
    environment: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    url: Option<String>,
    oauth: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    redirect: Option<String>,
    /// Risk limits as the user typed them. The trader validates them.
    #[serde(skip_serializing_if = "Option::is_none")]
    limits: Option<Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    discord_url: Option<String>,
}

/// Body of a request to set a webhook or, with `null`, to remove it.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct WebhookFields {
    discord_url: Option<String>,
}

pub(super) async fn run_account_command(command: AccountCommand) -> Result<(), CliError> {
    match command {
        AccountCommand::List(ConfigArg { config }) => {
            let accounts: Vec<AccountBody> =
                send_api_request(&config, Method::GET, "accounts", None).await?;
            accounts.iter().for_each(print_account);
            if accounts.is_empty() {
                outln!("no accounts; add one with `tidings-trader account add`");
            }
        }
        AccountCommand::Add(options) => add_account(*options).await?,
        AccountCommand::Rekey { account, key } => {
            let fields = key.to_request_fields()?;
            if fields == BrokerKeyFields::default() {
                let message = "specify the new key with --key and --secret-file";
                return Err(CliError(USAGE_ERROR_EXIT_CODE, message.into()));
            }
            print_account(
                &account
                    .send_account_request(Method::PATCH, "", Some(to_json(fields)))
                    .await?,
            );
        }
        AccountCommand::Discord {
            account,
            url_file,
            remove,
        } => {
            let url = read_secret_option("--url-file", url_file.as_deref())?;
            let fields = WebhookFields { discord_url: url };
            account
                .send_account_request::<IgnoredAny>(Method::PATCH, "", Some(to_json(fields)))
                .await?;
            let verb = if remove { "removed" } else { "set" };
            outln!("{verb} the Discord webhook of {}", account.name);
        }
        AccountCommand::Disconnect(account) => {
            let response: DisconnectedAccountBody = account
                .send_account_request(Method::POST, "/disconnect", None)
                .await?;
            outln!("{} is disconnected", account.name);
            print_canceled_and_open_orders(&response.orders);
        }
        AccountCommand::Remove(account) => {
            let response: RemovedAccountBody = account
                .send_account_request(Method::DELETE, "", None)
                .await?;
            outln!("removed account {}", account.name);
            print_canceled_and_open_orders(&response.orders);
        }
    }
    Ok(())
}

async fn add_account(options: AddAccountArgs) -> Result<(), CliError> {
    let AccountArgs { name, config } = &options.account;
    let needs_login = options.oauth || options.broker == "schwab";
    let key = options.key.to_request_fields()?;
    let discord_url =
        read_secret_option("--discord-url-file", options.discord_url_file.as_deref())?;
    let fields = Some(to_json(NewAccountFields {
        key,
        name: name.clone(),
        broker: options.broker,
        user: options.user,
        environment: options.environment,
        url: options.url,
        oauth: options.oauth,
        redirect: options.redirect,
        limits: options.limits.filter(|limits| !limits.is_null()),
        discord_url,
    }));
    send_api_request::<IgnoredAny>(&config.config, Method::POST, "accounts", fields).await?;
    match needs_login {
        true => outln!("added account {name}; to log in, run `tidings-trader login {name}`"),
        false => {
            outln!(
                "added account {name}; `tidings-trader account list` shows whether its key works"
            )
        }
    }
    Ok(())
}

impl AccountArgs {
    async fn send_account_request<T: DeserializeOwned>(
        &self,
        method: Method,
        suffix: &str,
        body: Option<Value>,
    ) -> Result<T, CliError> {
        let path = format!("accounts/{}{suffix}", encode_path_segment(&self.name));
        send_api_request(&self.config.config, method, &path, body).await
    }
}

impl BrokerKeyArgs {
    fn to_request_fields(&self) -> Result<BrokerKeyFields, CliError> {
        let secret = read_secret_option("--secret-file", self.secret_file.as_deref())?;
        Ok(BrokerKeyFields {
            key: self.key.clone(),
            secret,
            key_id: self.key_id.clone(),
            login: self.login.clone(),
            number: self.number.clone(),
            ip: self.ip.clone(),
        })
    }
}

/// Reads the secret from the file that an option names, if the option is given.
fn read_secret_option(option: &str, path: Option<&Path>) -> Result<Option<String>, CliError> {
    let Some(path) = path else {
        return Ok(None);
    };
    let mut bytes = Vec::new();
    let file = match path == Path::new("-") {
        true => (io::stdin().read_to_end(&mut bytes)).and_then(|_| SecretFile::decode(&bytes)),
        false => SecretFile::read(path),
    };
    let file = file.map_err(|error| format!("{option} {}: {error}", redact_path(path)))?;
    secret::copy_paste_mistake_warning(&file.text)
        .inspect(|what| outln!("warning: {option}: {what}"));
    Ok(Some(file.text))
}

fn print_account(account: &AccountBody) {
    let AccountBody {
        name,
        user,
        broker,
        environment,
        ..
    } = account;
    let state = state_name(account.state);
    let state = match (&account.reason, account.state) {
        (Some(reason), _) => format!("{state} ({reason})"),
        (None, AccountState::Unconfirmed) => "waiting for the broker".into(),
        (None, _) => state,
    };
    let number = account.number.as_ref().map(|it| format!(", number {it}"));
    let number = number.unwrap_or_default();
    outln!("{name}  user {user}, {broker}, {environment}{number}: {state}");
}

fn print_canceled_and_open_orders(orders: &UnfinishedOrders) {
    for id in &orders.canceled_order_ids {
        outln!("canceled before it was sent: {id}");
    }
    for order in &orders.open_at_broker {
        outln!("still open at the broker: {}", format_listed_order(order));
    }
}
