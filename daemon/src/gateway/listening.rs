//! Where a node listens, and how others on its machine come to know.

use std::{fs, io, net::SocketAddr, path::Path};

use serde::{Deserialize, Serialize};
use tokio::net::{TcpListener, TcpSocket};

use super::StartError;
use crate::files::ignore_not_found;

/// Connections that the kernel holds until they are accepted: an avalanche of reconnects.
pub(crate) const LISTEN_BACKLOG: u32 = 4096;

/// Binds a listener; `key` names it in errors.
pub async fn bind(key: &'static str, address: SocketAddr) -> Result<TcpListener, StartError> {
    let error = |source| StartError::Bind {
        key,
        address,
        source,
    };
    let socket = match address {
        SocketAddr::V4(_) => TcpSocket::new_v4(),
        SocketAddr::V6(_) => TcpSocket::new_v6(),
    };
    let socket = socket.map_err(error)?;
    socket.set_reuseaddr(true).map_err(error)?;
    socket.bind(address).map_err(error)?;
    socket.listen(LISTEN_BACKLOG).map_err(error)
}

/// The file in the data folder that says so, for whoever started the node on port 0.
const ADDRESSES_FILE: &str = "listening.json";

/// The addresses that are in use.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListenAddresses {
    /// For clients.
    pub public: SocketAddr,
    /// For backends and operators.
    pub private: SocketAddr,
    /// For programs that emit through Redis.
    #[serde(default)]
    pub redis: Option<SocketAddr>,
    /// For clients that speak WebTransport, over UDP.
    #[serde(default)]
    pub quic: Option<SocketAddr>,
    /// Where other nodes reach it, over UDP.
    pub cluster: Option<SocketAddr>,
    /// Those, by name, of the sockets that systemd has opened, whatever the settings say.
    #[serde(default)]
    #[serde(rename = "handed")]
    pub socket_activated: Vec<String>,
}

impl ListenAddresses {
    /// Writes it into the data folder, as a whole.
    pub fn write(&self, data_dir: &Path) -> io::Result<()> {
        let partial = data_dir.join(format!("{ADDRESSES_FILE}.new"));
        fs::write(&partial, serde_json::to_string(self)?)?;
        fs::rename(partial, data_dir.join(ADDRESSES_FILE))
    }

    /// What the node that runs has written; `None` before it listens.
    pub fn read(data_dir: &Path) -> io::Result<Option<Self>> {
        let text = ignore_not_found(fs::read(data_dir.join(ADDRESSES_FILE)))?;
        Ok(text.map(|it| serde_json::from_slice(&it)).transpose()?)
    }

    /// Takes away what an earlier run has written.
    pub(crate) fn remove(data_dir: &Path) -> io::Result<()> {
        ignore_not_found(fs::remove_file(data_dir.join(ADDRESSES_FILE))).map(drop)
    }
}

#[cfg(test)]
mod golden {
    use tidings_bounds::golden::Samples;

    use super::*;

    #[test]
    fn stored_format_is_unchanged() {
        Samples::load("node", "listening").assert_round_trip::<ListenAddresses>();
    }
}
