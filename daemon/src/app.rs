//! Application layer: authentication, accounts and subscriptions.
//!
//! | module | contents |
//! |---|---|
//! | `accounts` | users, sessions and API keys in the embedded store |
//! | `admins` | accounts and sessions of the admin page |
//! | `auth` | checks the session that a client presents |
//! | `jwt` | verifies tokens |
//! | `forward_auth` | asks the application who a client is |
//! | `logins` | authenticates a socket at CONNECT, in one of those three ways |
//! | `channels` | the default handler: `subscribe:` and `unsubscribe:` for configured channels |
//! | `channel_summary` | PURE: finds channels that differ between nodes |
//! | `admin_rpc` | requests over the admin socket |
//! | `cookie` | PURE: `express-session` cookie signatures |
//! | `keys` | API keys and their scopes |
//! | `mongo_sessions` | cache of the application's sessions in MongoDB |

pub mod accounts;
pub(crate) mod admin_rpc;
pub mod admins;
pub mod auth;
pub(crate) mod channel_summary;
pub mod channels;
pub mod cookie;
mod forward_auth;
pub(crate) mod jwt;
pub mod keys;
pub mod logins;
pub mod mongo_sessions;
