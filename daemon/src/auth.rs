//! Authentication and accounts.
//!
//! | module | contents |
//! |---|---|
//! | `accounts` | users, sessions and API keys in the embedded store |
//! | `admins` | accounts and sessions of the admin page |
//! | `sessions` | checks the session that a client presents |
//! | `jwt` | verifies tokens |
//! | `forward_auth` | asks the application who a client is |
//! | `logins` | authenticates a socket at CONNECT, in one of those three ways |
//! | `admin_rpc` | requests over the admin socket |
//! | `cookie` | PURE: `express-session` cookie signatures |
//! | `keys` | API keys and their scopes |
//! | `mongo_sessions` | cache of the application's sessions in MongoDB |

pub mod accounts;
pub(crate) mod admin_rpc;
pub mod admins;
pub mod cookie;
pub(crate) mod forward_auth;
pub(crate) mod jwt;
pub mod keys;
pub mod logins;
pub mod mongo_sessions;
pub mod sessions;
