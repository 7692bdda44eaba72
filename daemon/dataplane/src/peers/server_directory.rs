//! The linked servers of the whole cluster, from which each learns of the others in its
//! application. `ingress/relay/server_directory.rs` exchanges it with peers.

mod state;

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use tokio::sync::watch;

pub use state::ServerRoster;
pub(crate) use state::{DirectoryState, ListedServer, ServerList};

/// Shares a `DirectoryState` between threads, and signals its changes.
#[derive(Default)]
pub struct ServerDirectory {
    state: watch::Sender<DirectoryState>,
    /// A copy of `DirectoryState::may_have_servers`, so that an emit takes no lock.
    may_have_servers: AtomicBool,
}

impl ServerDirectory {
    /// Returns whether a server of this application has ever linked to the cluster.
    pub fn knows_application(&self, name: &str) -> bool {
        self.read().applications().iter().any(|it| it == name)
    }

    /// Returns whether any server has ever linked to the cluster.
    pub fn knows_any_application(&self) -> bool {
        !self.read().applications().is_empty()
    }

    /// Returns whether a server with an application name has ever linked to the cluster.
    pub fn knows_named_application(&self) -> bool {
        self.read().applications().iter().any(|it| !it.is_empty())
    }

    pub(crate) fn may_have_servers(&self) -> bool {
        self.may_have_servers.load(Relaxed)
    }

    pub(crate) fn read(&self) -> watch::Ref<'_, DirectoryState> {
        self.state.borrow()
    }

    pub(crate) fn watch(&self) -> watch::Receiver<DirectoryState> {
        self.state.subscribe()
    }

    pub(crate) fn update(&self, change: impl FnOnce(&mut DirectoryState)) {
        self.state.send_modify(|state| {
            change(state);
            self.may_have_servers
                .store(state.may_have_servers(), Relaxed);
        });
    }
}
