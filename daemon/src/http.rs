//! The HTTP edge: who asks, from where, and on behalf of which page.
//!
//! | module | what it decides |
//! |---|---|
//! | `bodies` | room for the bodies of all requests together |
//! | `built_in` | PURE: files of a page that are built into the program |
//! | `client_ip` | PURE: the address a request really came from |
//! | `front` | what the public listener goes by, and where it meets the shards |
//! | `serve` | one accepted TCP connection to its end, or until it is a WebSocket |
//! | `proxied` | the client that a proxy names before its first byte |
//! | `head` | the first request, looked at before hyper is asked for |
//! | `public`, `engine` | the public routes; those of Engine.IO |
//! | `admission` | asks a linked application whether a client may connect |
//! | `upgrade` | from a request to a WebSocket on the shard that it belongs to |
//! | `webtransport` | clients that come by QUIC instead, joined with WebSockets |
//! | `login`, `client_files`, `site`, `health` | the daemon's own public routes |
//! | `private`, `admin` | the private listener; the admin socket |
//! | `origin` | PURE: which pages may talk to this node, and the CORS headers that say so |

pub(crate) mod admin;
mod admission;
pub(crate) mod assets;
pub(crate) mod body_budget;
pub mod client_files;
pub mod client_ip;
pub(crate) mod engine;
mod first_request;
pub mod health;
pub mod login;
pub mod origin;
pub(crate) mod private;
mod proxy_protocol;
pub mod public;
pub(crate) mod public_state;
mod serve;
pub mod site;
mod upgrade;
pub(crate) mod webtransport;
