//! Configuration and temporary data directory for `tidings demo`.

use std::{
    fs::{self, DirBuilder},
    io,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    os::unix::{
        fs::{DirBuilderExt, MetadataExt},
        net::UnixStream,
    },
    path::{Path, PathBuf},
};

use tidings_config::{Config, NodeSettings};

use super::args::DemoArgs;
use crate::demo::trader::TraderSetup;

/// Per-IP connection limit, raised so that reloading the demo page repeatedly does not hit it.
const CONNECTIONS_PER_MINUTE_PER_IP: u32 = 120;

/// Variable that the container image sets. The prefix `TIDINGS_` is reserved for settings.
const IMAGE_VAR: &str = "IN_TIDINGS_IMAGE";

/// Error from preparing the demo's data directory.
#[derive(Debug, thiserror::Error)]
pub(super) enum DemoError {
    /// `--fresh` would delete the directory of a running demo.
    #[error("a demo is running in {}; stop it first, or omit --fresh", .0.display())]
    AlreadyRunning(PathBuf),
    /// The path is not a directory of this user. Anyone can create it in the shared temporary
    /// directory.
    #[error("{} is not a directory that you own; remove it, or set TMPDIR", .0.display())]
    DirNotOwnedByUser(PathBuf),
    /// Creating, inspecting or emptying the directory failed.
    #[error("cannot {action} {}: {error}", dir.display())]
    Io {
        action: &'static str,
        dir: PathBuf,
        error: io::Error,
    },
}

/// Prepares the data directory and returns the demo's configuration, plus the trader's setup if
/// `tidings-trader` is installed.
pub(super) fn prepare_demo(
    options: &DemoArgs,
    config: Config,
) -> Result<(Config, Option<TraderSetup>), DemoError> {
    let mut config = demo_config(
        config,
        std::env::temp_dir().join("tidings-demo"),
        page_host(),
        options.port,
    );
    prepare_data_dir(&config.node, options.fresh)?;
    let mut trader = TraderSetup::new(&config.node.data_dir);
    if let Some(plan) = &mut trader {
        plan.node_api_key = config
            .auth
            .api_key
            .get_or_insert(plan.node_api_key.clone())
            .clone();
        config.hooks.push(plan.order_webhook_config());
    }
    Ok((config, trader))
}

/// Returns the page's address. The passwords are public, so it is loopback, except in a container:
/// a published port does not reach the container's loopback.
fn page_host() -> IpAddr {
    match std::env::var_os(IMAGE_VAR) {
        Some(_) => Ipv4Addr::UNSPECIFIED.into(),
        None => Ipv4Addr::LOCALHOST.into(),
    }
}

fn demo_config(mut config: Config, dir: PathBuf, host: IpAddr, port: Option<u16>) -> Config {
    let port = port.unwrap_or(config.listen.public.port());
    config.node.data_dir = dir;
    config.listen.public = SocketAddr::from((host, port));
    config.listen.private = SocketAddr::from((Ipv4Addr::LOCALHOST, api_port(port)));
    config.tls = None;
    config.acme.domains.clear();
    config.limits.connections_per_minute_per_ip = Some(CONNECTIONS_PER_MINUTE_PER_IP);
    // The demo page needs the built-in channels, so a linked server must not take them over.
    config.has_explicit_namespaces = true;
    config
}

/// Returns the port after `port`, or 0 (any free port) if `port` is 0 or the last one.
fn api_port(port: u16) -> u16 {
    if port == 0 {
        0
    } else {
        port.checked_add(1).unwrap_or(0)
    }
}

fn prepare_data_dir(node: &NodeSettings, fresh: bool) -> Result<(), DemoError> {
    let dir = &node.data_dir;
    let io = |action| {
        move |error| DemoError::Io {
            action,
            dir: dir.to_owned(),
            error,
        }
    };
    if fresh && is_existing_user_owned_dir(dir)? {
        if UnixStream::connect(node.admin_socket_path()).is_ok() {
            return Err(DemoError::AlreadyRunning(dir.to_owned()));
        }
        fs::remove_dir_all(dir).map_err(io("empty"))?;
    }
    if !is_existing_user_owned_dir(dir)? {
        DirBuilder::new()
            .mode(0o700)
            .create(dir)
            .map_err(io("create"))?;
    }
    Ok(())
}

/// Returns whether `dir` exists. Fails if it is not a directory owned by the current user.
fn is_existing_user_owned_dir(dir: &Path) -> Result<bool, DemoError> {
    let uid = rustix::process::geteuid().as_raw();
    // Do not follow a symlink: it could point to any of this user's directories.
    match fs::symlink_metadata(dir) {
        Ok(found) if found.is_dir() && found.uid() == uid => Ok(true),
        Ok(_) => Err(DemoError::DirNotOwnedByUser(dir.to_owned())),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(DemoError::Io {
            action: "inspect",
            dir: dir.to_owned(),
            error,
        }),
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixListener;

    use super::*;

    fn node_settings_in_temp_dir(temporary: &tempfile::TempDir, dir: &str) -> NodeSettings {
        NodeSettings {
            data_dir: temporary.path().join(dir),
            ..NodeSettings::default()
        }
    }

    #[test]
    fn data_dir_is_wiped_only_with_fresh_flag() {
        let temporary = tempfile::tempdir().unwrap();
        let node = node_settings_in_temp_dir(&temporary, "tidings-demo");
        prepare_data_dir(&node, true).unwrap();
        assert_eq!(fs::metadata(&node.data_dir).unwrap().mode() & 0o777, 0o700);
        let data = node.data_dir.join("data");
        fs::write(&data, "x").unwrap();
        prepare_data_dir(&node, false).unwrap();
        assert!(data.exists());
        prepare_data_dir(&node, true).unwrap();
        assert!(!data.exists());
    }

    #[test]
    fn fresh_flag_refuses_to_wipe_in_use_or_symlinked_dir() {
        let temporary = tempfile::tempdir().unwrap();
        let used = node_settings_in_temp_dir(&temporary, "tidings-demo");
        prepare_data_dir(&used, false).unwrap();
        let _running = UnixListener::bind(used.admin_socket_path()).unwrap();
        assert!(matches!(
            prepare_data_dir(&used, true),
            Err(DemoError::AlreadyRunning(_))
        ));
        prepare_data_dir(&used, false).unwrap();

        let link = node_settings_in_temp_dir(&temporary, "link");
        std::os::unix::fs::symlink(&used.data_dir, &link.data_dir).unwrap();
        assert!(matches!(
            prepare_data_dir(&link, true),
            Err(DemoError::DirNotOwnedByUser(_))
        ));
        assert!(used.data_dir.exists());
    }

    #[test]
    fn api_stays_on_loopback() {
        let host = Ipv4Addr::UNSPECIFIED.into();
        let listen = demo_config(Config::default(), "/tmp/demo".into(), host, None).listen;
        let addresses = [listen.public, listen.private].map(|address| address.to_string());
        assert_eq!(addresses, ["0.0.0.0:8080", "127.0.0.1:8081"]);
    }

    #[test]
    fn api_has_the_next_port() {
        let listen = |port| {
            let host = Ipv4Addr::LOCALHOST.into();
            let config = demo_config(Config::default(), "/tmp/demo".into(), host, port);
            assert_eq!(config.warnings(), [""; 0]);
            [config.listen.public, config.listen.private].map(|address| address.to_string())
        };
        assert_eq!(listen(None), ["127.0.0.1:8080", "127.0.0.1:8081"]);
        assert_eq!(listen(Some(9000)), ["127.0.0.1:9000", "127.0.0.1:9001"]);
        assert_eq!(listen(Some(65535)), ["127.0.0.1:65535", "127.0.0.1:0"]);
        assert_eq!(listen(Some(0)), ["127.0.0.1:0", "127.0.0.1:0"]);
    }
}
