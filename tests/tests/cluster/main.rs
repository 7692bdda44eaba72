//! Several nodes on real sockets with real clients, one module per behaviour.

mod admin_ui;
mod barrier;
mod carried;
mod discovery;
mod faults;
mod health;
mod key;
mod kit;
mod limits;
mod link;
mod mongo;
mod network;
mod nothing_lost;
mod online;
mod order;
mod presence;
mod recovery;
mod relayed;
mod repeats;
mod restored;
mod sessions;
mod shared_state;
mod status;
mod steady;
mod together;
mod values;
