//! The implementation for Linux.

mod memory;
mod routes;

use std::{
    fs::{self, File},
    io,
    net::{SocketAddr, TcpListener, TcpStream, UdpSocket},
    path::Path,
    time::{Duration, SystemTime},
};

pub use memory::memory_bytes;
pub use routes::has_default_route;
use rustix::{
    event::{PollFd, PollFlags, Timespec, poll},
    fs::{AtFlags, StatxFlags, statfs, statx},
    io::Errno,
    net::{SendFlags, SocketFlags, acceptfrom_with, sockopt},
    process::{Signal, set_parent_process_death_signal},
};
use socket2::SockRef;
use tokio::{io::Interest, net::UnixStream};

use super::ProcessUsage;

/// Maximum length of the path of a Unix socket.
pub const MAX_SOCKET_PATH_BYTES: usize = 107;

/// Flags with which a send to a closed connection fails, and raises no `SIGPIPE`.
pub const SEND_FLAGS: SendFlags = SendFlags::NOSIGNAL;

/// Prepares a listener for [`accept`]. The kernel takes no more data for a stream that has
/// `max_unsent_bytes` waiting.
pub fn configure_listener(listener: &TcpListener, max_unsent_bytes: u32) -> io::Result<()> {
    listener.set_nonblocking(true)?;
    // Accepted streams inherit these options.
    SockRef::from(listener).set_tcp_nodelay(true)?;
    SockRef::from(listener).set_tcp_notsent_lowat(max_unsent_bytes)
}

/// Makes a TCP stream fail once its output has been unacknowledged for `timeout`.
pub fn set_delivery_timeout(stream: SockRef<'_>, timeout: std::time::Duration) -> io::Result<()> {
    stream.set_tcp_user_timeout(Some(timeout))
}

/// Accepts one connection as a non-blocking stream with `TCP_NODELAY`.
pub fn accept(listener: &TcpListener) -> io::Result<(TcpStream, SocketAddr)> {
    let flags = SocketFlags::NONBLOCK | SocketFlags::CLOEXEC;
    let (stream, peer) = acceptfrom_with(listener, flags)?;
    let peer = peer.and_then(|peer| SocketAddr::try_from(peer).ok());
    Ok((stream.into(), peer.ok_or(Errno::CONNABORTED)?))
}

/// Waits until the peer has closed its end, even if there are unread bytes.
pub async fn wait_for_hangup(socket: &UnixStream) {
    // Unlike `READABLE`, this completes only at a hangup.
    let _ = socket.ready(Interest::PRIORITY).await;
}

/// Returns whether the peer of a TCP stream has closed its end, even if there are unread bytes.
pub fn has_peer_closed(stream: SockRef<'_>) -> bool {
    // Errors and full hang-ups are reported without being asked for.
    let mut fds = [PollFd::new(&*stream, PollFlags::RDHUP)];
    matches!(poll(&mut fds, Some(&Timespec::default())), Ok(1..))
}

/// Returns the MTU of the route of a connected socket.
pub fn path_mtu(socket: &UdpSocket) -> Option<u32> {
    match socket.local_addr().ok()? {
        SocketAddr::V4(_) => sockopt::ip_mtu(socket).ok(),
        SocketAddr::V6(_) => sockopt::ipv6_mtu(socket).ok(),
    }
}

/// Returns a kernel parameter, such as `net.core.somaxconn`.
pub fn read_sysctl(name: &str) -> Option<String> {
    let value = fs::read_to_string(format!("/proc/sys/{}", name.replace('.', "/"))).ok()?;
    Some(value.trim().to_owned())
}

/// Returns an id that changes when the machine restarts, and only then.
pub fn boot_id() -> Option<String> {
    read_sysctl("kernel.random.boot_id")
}

/// Measures this process. Blocks.
pub fn process_usage() -> ProcessUsage {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let field = |name: &str| {
        let value = status.lines().find_map(|line| line.strip_prefix(name))?;
        value.split_whitespace().next()?.parse::<u64>().ok()
    };
    ProcessUsage {
        resident_bytes: field("VmRSS:").map(|kib| kib << 10),
        virtual_bytes: field("VmSize:").map(|kib| kib << 10),
        threads: field("Threads:"),
    }
}

/// Returns the number of open file descriptors. Blocks.
pub fn count_open_files() -> Option<u64> {
    const DIRECTORY: &str = "/proc/self/fd";
    // Since Linux 6.2 the size is the count, which saves listing an entry for each client.
    match fs::metadata(DIRECTORY).ok()?.len() {
        0 => Some(fs::read_dir(DIRECTORY).ok()?.count() as u64),
        count => Some(count),
    }
}

/// Returns whether a thread of this process is in uninterruptible sleep (state `D`).
///
/// Such a process cannot exit: it would keep its ports and the store's lock without serving anyone.
pub fn has_thread_in_disk_wait() -> bool {
    let threads = fs::read_dir("/proc/self/task").into_iter().flatten();
    threads.flatten().any(|thread| {
        let stat = fs::read_to_string(thread.path().join("stat")).unwrap_or_default();
        // The state follows the thread's name, which may contain any character.
        let state = stat.rsplit(") ").next();
        state.is_some_and(|state| state.starts_with('D'))
    })
}

/// Turns transparent huge pages off for this process and its children. With them, touching one
/// byte of a thread's heap or stack takes 2 MiB, and the kernel fills freed ranges again.
pub fn disable_huge_pages() {
    // A sandbox may refuse the call, which only costs memory.
    let _ = rustix::thread::disable_transparent_huge_pages(true);
}

/// Arranges for this process to get `SIGTERM` when its parent exits.
pub fn terminate_with_parent() -> io::Result<()> {
    Ok(set_parent_process_death_signal(Some(Signal::TERM))?)
}

/// Returns when a file was created, if its file system records that.
pub fn creation_time(file: &File) -> Option<SystemTime> {
    // `Metadata::created` is not available with musl.
    let status = statx(file, "", AtFlags::EMPTY_PATH, StatxFlags::BTIME).ok()?;
    let is_known = StatxFlags::from_bits_retain(status.stx_mask).contains(StatxFlags::BTIME);
    let time = is_known.then_some(status.stx_btime)?;
    SystemTime::UNIX_EPOCH.checked_add(Duration::new(time.tv_sec.try_into().ok()?, time.tv_nsec))
}

/// Returns the type of the file system at `path`, as a magic number of Linux's `statfs(2)`.
pub fn file_system_magic(path: &Path) -> Option<u64> {
    Some(statfs(path).ok()?.f_type as u64 & 0xffff_ffff)
}
