//! Application layer: authentication, accounts and subscriptions.
//!
//! | module | contents |
//! |---|---|
//! | `accounts` | users, sessions and API keys in the embedded store |
//! | `admins` | accounts and sessions of the admin page |
//! | `auth` | authenticates a socket at CONNECT |
//! | `channels` | the default handler: `subscribe:` and `unsubscribe:` for configured channels |
//! | `admin_rpc` | requests over the admin socket |
//! | `cookie` | PURE: `express-session` cookie signatures |
//! | `keys` | API keys and their scopes |
//! | `mongo_sessions` | cache of the application's sessions in MongoDB |

pub mod accounts;
pub(crate) mod admin_rpc;
pub mod admins;
pub mod auth;
pub mod channels;
pub mod cookie;
pub mod keys;
pub mod mongo_sessions;
