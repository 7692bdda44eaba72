//! `tidings-trader` sends orders to brokers, and includes a simulated exchange for testing.
//!
//! | module | purpose |
//! |---|---|
//! | `cli` | command-line interface |
//! | `serve` | the running trader, which ties together the modules below |
//! | `api` | HTTP API |
//! | `hook` | orders from users' clients, forwarded by the gateway |
//! | `notifier` | notifies users through the gateway |
//! | `account_worker` | executes one account's orders and reconciles them with the broker |
//! | `journal` | write-ahead log of order events |
//! | `oauth` | users' OAuth logins at brokers |
//! | `login_reminder`, `discord` | login expiry reminders; notifications for operators |
//! | `metrics`, `log` | metrics; logging to standard error |
//! | `files` | crash-safe small files |
//! | `account_store`, `cipher` | encrypted storage of accounts |
//! | `broker` | clients for Alpaca, Schwab and Interactive Brokers |
//! | `book`, `order` | PURE: order state machine and scheduling |
//! | `settings` | the settings file |
//! | `hours` | PURE: market hours |
//! | `ledger`, `fill`, `fees` | PURE: trades and realized profits; executions; fees |
//! | `limits` | PURE: per-account risk limits |
//! | `instrument` | PURE: instrument identity |
//! | `order_json`, `json_fields`, `order_types` | PURE: orders in JSON; their basic types |
//! | `exchange` | simulated exchange that serves the brokers' APIs |
//! | `http`, `client` | HTTP server and client |
//! | `timestamp`, `clock` | time conversions; broker clock skew |
//!
//! **Invariant:** no order is sent to a broker before the intent to send it is durable in the
//! journal.

mod account_store;
mod account_worker;
mod api;
mod book;
mod broker;
mod cipher;
pub mod cli;
mod client;
mod clock;
mod discord;
mod exchange;
mod fees;
mod files;
mod fill;
mod hook;
mod hours;
mod http;
mod instrument;
mod journal;
mod json_fields;
mod ledger;
mod limits;
mod log;
mod login_reminder;
mod metrics;
mod notifier;
mod oauth;
mod order;
mod order_json;
mod order_types;
mod serve;
mod settings;
mod timestamp;

use tidings_common::locks;
