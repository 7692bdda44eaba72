//! `tidings-trader` takes orders to brokers, and has an exchange to try that on.
//!
//! | module | what it is |
//! |---|---|
//! | `cli` | the command line |
//! | `serve` | the executor: all of the parts below |
//! | `api` | its HTTP API |
//! | `hook` | orders from users' own clients |
//! | `notifier` | tells users, through the gateway |
//! | `desk` | carries out the orders of one account: `work` does what comes next, `watch` looks at the rest |
//! | `journal` | what must not be forgotten |
//! | `oauth` | users log in at their broker |
//! | `login_reminder`, `discord` | logins that end soon; notices for people who watch over it |
//! | `figures`, `log` | what is counted; what is said on standard error |
//! | `files` | small files, written whole |
//! | `account_store`, `logins`, `cipher` | accounts that were added through the API; users' logins at brokers; their encryption |
//! | `broker` | what is known of brokers; Alpaca and Schwab |
//! | `book`, `order` | PURE: what is known of orders, and what comes next |
//! | `settings` | what the operator has set |
//! | `hours` | PURE: when markets are open |
//! | `ledger`, `fill`, `fees` | PURE: trades for the books; the broker's record of them; what it charges |
//! | `limits` | PURE: what an account forbids its own orders |
//! | `instrument` | PURE: what a position or order is in, besides its symbol |
//! | `show`, `form`, `order_types` | PURE: orders in JSON; what they are made of |
//! | `exchange` | accounts, orders and prices, behind the API of a broker |
//! | `http`, `client` | answers and requests |
//! | `times`, `clock` | times as text and as numbers; how far a broker's clock is from ours |
//!
//! **Invariant:** nothing leaves for a broker before the journal has on the disk that it will.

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
mod logins;
mod metrics;
mod notifier;
mod oauth;
mod order;
mod order_json;
mod order_types;
mod serve;
mod settings;
mod timestamp;

use tidings_base::locks;
