//! `tidings-trader` sends orders to brokers, and includes a simulated exchange for testing.
//! The exchange is the crate `tidings-exchange`, and `tidings-trading-common` has what both use.
//!
//! The modules are layered: each may use only those above it in this table, which
//! `daemon/tests/layers.rs` enforces.
//!
//! | module | contents |
//! |---|---|
//! | `clock` | broker clock skew |
//! | `log`, `metrics` | logging to standard error; metrics |
//! | `json_lines` | crash-safe, append-only files |
//! | `restore` | the time of the last restore from a backup |
//! | `client` | HTTP client |
//! | `fill`, `fees` | PURE: executions; fees |
//! | `order`, `book` | PURE: order state machine and scheduling |
//! | `responses`, `order_json` | PURE: the API's response bodies; orders as such bodies |
//! | `limits` | PURE: per-account risk limits |
//! | `ledger` | PURE: trades, their fees and realized profits |
//! | `settings` | the settings file |
//! | `cipher`, `account_store` | encryption of stored secrets; accounts added through the API |
//! | `journal` | write-ahead log of order events |
//! | `discord` | notifications for operators |
//! | `broker` | clients for Alpaca, Schwab and Interactive Brokers; stored broker logins |
//! | `account_owners` | which user each broker account belongs to |
//! | `oauth` | users' OAuth logins at brokers |
//! | `account_worker` | executes one account's orders and reconciles them with the broker |
//! | `notifier` | notifies users through the gateway |
//! | `api` | HTTP API |
//! | `hook` | orders from users' clients, forwarded by the gateway |
//! | `login_reminder` | reminders of broker logins that are needed or about to expire |
//! | `serve` | the running trader, which ties together the modules above |
//! | `cli` | the command line |
//!
//! **Invariant:** no order is sent to a broker before the intent to send it is durable in the
//! journal.

mod account_owners;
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
mod fees;
mod fill;
mod hook;
mod journal;
mod json_lines;
mod ledger;
mod limits;
mod log;
mod login_reminder;
mod metrics;
mod notifier;
mod oauth;
mod order;
mod order_json;
mod responses;
mod restore;
mod serve;
mod settings;
