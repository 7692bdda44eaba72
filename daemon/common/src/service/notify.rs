//! Sends state changes to the service manager, as `sd_notify(3)` does.

use std::{
    env,
    ffi::OsStr,
    fmt::Display,
    io,
    os::unix::net::{SocketAddr, UnixDatagram},
};

/// Sends `states`, such as `READY=1`, in one message. Does nothing without a service manager.
///
/// The `sd-notify` crate cannot send to an abstract socket.
pub fn notify_systemd(states: &[impl Display]) {
    let Some(name) = env::var_os("NOTIFY_SOCKET") else {
        return;
    };
    let message: String = states.iter().map(|state| format!("{state}\n")).collect();
    let send = |to| UnixDatagram::unbound()?.send_to_addr(message.as_bytes(), &to);
    if let Err(error) = parse_address(&name).and_then(send) {
        tracing::debug!(%error, "failed to notify the service manager");
    }
}

fn parse_address(name: &OsStr) -> io::Result<SocketAddr> {
    #[cfg(target_os = "linux")]
    if let Some(name) = name.as_encoded_bytes().strip_prefix(b"@") {
        use std::os::linux::net::SocketAddrExt;
        return SocketAddr::from_abstract_name(name);
    }
    SocketAddr::from_pathname(name)
}
