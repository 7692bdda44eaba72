//! `tidings-trader` sends orders to brokers, and includes a simulated exchange for testing.
//!
//! The modules are layered: each may use only those above it in this table, which
//! `daemon/tests/layers.rs` enforces.
//!
//! | module | contents |
//! |---|---|
//! | `timestamp`, `clock` | time conversions; broker clock skew |
//! | `log`, `metrics` | logging to standard error; metrics |
//! | `files` | crash-safe small files |
//! | `http`, `client` | HTTP server and client |
//! | `order_types`, `json_fields` | PURE: basic types of orders; their fields in JSON |
//! | `instrument` | PURE: instrument identity |
//! | `hours` | PURE: market hours |
//! | `fill`, `fees` | PURE: executions; fees |
//! | `order`, `book` | PURE: order state machine and scheduling |
//! | `order_json` | PURE: orders in JSON |
//! | `limits` | PURE: per-account risk limits |
//! | `ledger` | PURE: trades, their fees and realized profits |
//! | `settings` | the settings file |
//! | `cipher`, `account_store` | encryption of stored secrets; accounts added through the API |
//! | `journal` | write-ahead log of order events |
//! | `discord` | notifications for operators |
//! | `broker` | clients for Alpaca, Schwab and Interactive Brokers; stored broker logins |
//! | `oauth` | users' OAuth logins at brokers |
//! | `account_worker` | executes one account's orders and reconciles them with the broker |
//! | `notifier` | notifies users through the gateway |
//! | `api` | HTTP API |
//! | `hook` | orders from users' clients, forwarded by the gateway |
//! | `login_reminder` | reminders of broker logins that are about to expire |
//! | `serve` | the running trader, which ties together the modules above |
//! | `exchange` | simulated exchange that serves the brokers' APIs |
//! | `cli` | the command line |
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
