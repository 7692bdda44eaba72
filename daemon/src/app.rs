//! What a connected client may do, and what is known about it.
//!
//! | module | what it decides |
//! |---|---|
//! | `accounts` | users, sessions and API keys over the embedded store |
//! | `admins` | who may use the admin page |
//! | `auth` | who a socket belongs to |
//! | `channels` | the default handler: `subscribe:` and `unsubscribe:` by configuration |
//! | `console` | what the admin socket can be asked about all that |
//! | `cookie` | PURE: the signature of an `express-session` cookie |
//! | `keys` | who makes a request to the private API, and what for |
//! | `shared` | logins that an application keeps in MongoDB |

pub mod accounts;
pub(crate) mod admin_rpc;
pub mod admins;
pub mod auth;
pub mod channels;
pub mod cookie;
pub mod keys;
pub mod mongo_sessions;
