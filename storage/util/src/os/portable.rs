//! The implementation for macOS. It lacks a few diagnostics that only a production server needs.

use std::{
    fs::{self, File},
    io,
    net::{IpAddr, SocketAddr, TcpListener, TcpStream, UdpSocket},
    path::Path,
    thread,
    time::{Duration, SystemTime},
};

use rustix::{
    io::Errno,
    net::{RecvFlags, SendFlags, recv},
    process::{Signal, getpid, getppid, kill_process},
};
use sysctl::{Ctl, Sysctl};
use sysinfo::{MemoryRefreshKind, Pid, Process, ProcessRefreshKind, ProcessesToUpdate, System};
use tokio::{io::Interest, net::UnixStream};

use super::ProcessUsage;

/// Maximum length of the path of a Unix socket.
pub const MAX_SOCKET_PATH_BYTES: usize = 103;

/// Flags for a send. A closed connection raises `SIGPIPE`, which Rust programs ignore.
pub const SEND_FLAGS: SendFlags = SendFlags::empty();

/// Interval of checks for what only Linux announces.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Prepares a listener for [`accept`]. Only the send buffer limits a stream's unsent bytes.
pub fn configure_listener(listener: &TcpListener, _max_unsent_bytes: u32) -> io::Result<()> {
    listener.set_nonblocking(true)
}

/// Does nothing, so the system's limit on retransmissions applies.
pub fn set_delivery_timeout(
    _stream: socket2::SockRef<'_>,
    _timeout: std::time::Duration,
) -> io::Result<()> {
    Ok(())
}

/// Accepts one connection as a non-blocking stream with `TCP_NODELAY`.
pub fn accept(listener: &TcpListener) -> io::Result<(TcpStream, SocketAddr)> {
    let (stream, peer) = listener.accept()?;
    stream.set_nonblocking(true)?;
    // macOS rejects options once the peer has reset the connection, which the first read reports.
    let _ = stream.set_nodelay(true);
    Ok((stream, peer))
}

/// Waits until the peer has closed its end, even if there are unread bytes.
pub async fn wait_for_hangup(socket: &UnixStream) {
    while let Ok(ready) = socket.ready(Interest::READABLE).await
        && !ready.is_read_closed()
    {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Returns whether the peer of a TCP stream has closed its end. Unread bytes hide that.
pub fn has_peer_closed(stream: socket2::SockRef<'_>) -> bool {
    match recv(&*stream, &mut [0], RecvFlags::PEEK | RecvFlags::DONTWAIT) {
        Ok((len, _)) => len == 0,
        Err(error) => ![Errno::AGAIN, Errno::INTR].contains(&error),
    }
}

/// Returns `None`, because only Linux reports the MTU of a socket's route.
pub fn path_mtu(_socket: &UdpSocket) -> Option<u32> {
    None
}

/// Returns whether the default route uses the address `ip`.
pub fn has_default_route(_interface: &str, ip: IpAddr) -> bool {
    // Documentation addresses (RFC 5737, RFC 3849) have no other route. Connecting sends nothing.
    let (local, remote) = match ip {
        IpAddr::V4(_) => ("0.0.0.0:0", "203.0.113.1:9"),
        IpAddr::V6(_) => ("[::]:0", "[2001:db8::1]:9"),
    };
    let source = UdpSocket::bind(local).and_then(|socket| {
        socket.connect(remote)?;
        socket.local_addr()
    });
    source.is_ok_and(|source| source.ip() == ip)
}

/// Returns a kernel parameter, such as `kern.maxfilesperproc`.
pub fn read_sysctl(name: &str) -> Option<String> {
    Ctl::new(name).ok()?.value_string().ok()
}

/// Returns an id that changes when the machine restarts, and only then.
pub fn boot_id() -> Option<String> {
    // Not the boot time, which moves when the clock is set.
    read_sysctl("kern.bootsessionuuid").or_else(|| read_sysctl("kernel.random.boot_id"))
}

fn new_system() -> System {
    System::new().expect("sysinfo supports macOS and Linux")
}

/// Returns the machine's memory.
pub fn memory_bytes() -> u64 {
    let mut system = new_system();
    system.refresh_memory_specifics(MemoryRefreshKind::nothing().with_ram());
    system.total_memory()
}

/// Measures this process. Blocks.
pub fn process_usage() -> ProcessUsage {
    let pid = Pid::from_u32(std::process::id());
    let figures = ProcessRefreshKind::nothing().without_tasks().with_memory();
    let mut system = new_system();
    system.refresh_processes_specifics(ProcessesToUpdate::Some(&[pid]), false, figures);
    let process = system.process(pid);
    ProcessUsage {
        resident_bytes: process.map(Process::memory),
        virtual_bytes: process.map(Process::virtual_memory),
        threads: None,
    }
}

/// Returns the number of open file descriptors. Blocks.
pub fn count_open_files() -> Option<u64> {
    Some(fs::read_dir("/dev/fd").ok()?.count() as u64)
}

/// Returns `false`, because the states of threads are unknown.
pub fn has_thread_in_disk_wait() -> bool {
    false
}

/// Does nothing, because macOS has no transparent huge pages.
#[cfg_attr(test, allow(dead_code, reason = "there is no effect to test"))]
pub fn disable_huge_pages() {}

/// Arranges for this process to get `SIGTERM` when its parent exits.
pub fn terminate_with_parent() -> io::Result<()> {
    let parent = getppid();
    let watch = move || {
        while getppid() == parent {
            thread::sleep(POLL_INTERVAL);
        }
        kill_process(getpid(), Signal::TERM)
    };
    let thread = thread::Builder::new().name("parent-watch".to_owned());
    thread.spawn(watch).map(drop)
}

/// Returns when a file was created, if its file system records that.
pub fn creation_time(file: &File) -> Option<SystemTime> {
    file.metadata().ok()?.created().ok()
}

/// Returns `None`, because only Linux identifies file systems by magic numbers.
pub fn file_system_magic(_path: &Path) -> Option<u64> {
    None
}
