//! Binding of listeners, and the file that tells local programs the bound addresses.

use std::{fs, io, net::SocketAddr, path::Path};

use serde::{Deserialize, Serialize};
use tidings_common::files::ignore_not_found;
use tidings_util::sockets::listen_tcp;
use tokio::net::TcpListener;

use super::StartError;

/// Size of the kernel's accept queue. Large enough to absorb a reconnect storm.
pub(crate) const LISTEN_BACKLOG: u32 = 4096;

/// Binds a TCP listener. `setting_name` is the setting to name in errors.
pub async fn bind(
    setting_name: &'static str,
    address: SocketAddr,
) -> Result<TcpListener, StartError> {
    let error = |source| StartError::BindListener {
        setting_name,
        address,
        source,
    };
    let listener = listen_tcp(address, LISTEN_BACKLOG);
    listener.and_then(TcpListener::from_std).map_err(error)
}

/// File in the data directory that lists the bound addresses, which matters when a port is
/// configured as 0.
const ADDRESSES_FILE: &str = "listening.json";

/// The addresses that a running node is bound to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListenAddresses {
    /// Public listener, for clients.
    pub public: SocketAddr,
    /// Private listener, for backends and operators.
    pub private: SocketAddr,
    /// Redis protocol listener, for Socket.IO emitters.
    #[serde(default)]
    pub redis: Option<SocketAddr>,
    /// Redis protocol listener, for publish and subscribe.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pubsub: Option<SocketAddr>,
    /// UDP address for WebTransport clients.
    #[serde(default)]
    pub quic: Option<SocketAddr>,
    /// UDP address for other nodes of the cluster.
    pub cluster: Option<SocketAddr>,
    /// Names of the listeners that came from systemd socket activation, overriding the settings.
    #[serde(default)]
    #[serde(rename = "handed")]
    pub socket_activated_listeners: Vec<String>,
}

impl ListenAddresses {
    /// Writes the addresses to the data directory atomically.
    pub fn write_file(&self, data_dir: &Path) -> io::Result<()> {
        let partial = data_dir.join(format!("{ADDRESSES_FILE}.new"));
        fs::write(&partial, serde_json::to_string(self)?)?;
        fs::rename(partial, data_dir.join(ADDRESSES_FILE))
    }

    /// Reads the addresses that a running node has written. Returns `None` if it is not listening
    /// yet.
    pub fn read_file(data_dir: &Path) -> io::Result<Option<Self>> {
        let text = ignore_not_found(fs::read(data_dir.join(ADDRESSES_FILE)))?;
        Ok(text.map(|it| serde_json::from_slice(&it)).transpose()?)
    }

    /// Removes the file left by an earlier run.
    pub(crate) fn remove_file(data_dir: &Path) -> io::Result<()> {
        ignore_not_found(fs::remove_file(data_dir.join(ADDRESSES_FILE))).map(drop)
    }
}

#[cfg(test)]
mod golden {
    use tidings_test_support::golden::GoldenSamples;

    use super::*;

    #[test]
    fn addresses_file_format_is_stable() {
        GoldenSamples::load("node", "listening").assert_round_trip::<ListenAddresses>();
    }
}
