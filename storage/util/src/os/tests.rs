//! Runs the same tests on this system's implementation and on the portable one.

use std::{
    fs::File,
    io::{BufRead, BufReader, ErrorKind, Read},
    net::{Ipv4Addr, Shutdown, TcpListener, TcpStream, UdpSocket},
    path::Path,
    process::{Command, Stdio},
    thread,
    time::Duration,
};

use futures_util::FutureExt;
use rustix::{
    event::{PollFd, PollFlags, poll},
    fs::{OFlags, fcntl_getfl},
    io::{Errno, FdFlags, fcntl_getfd},
};
use tokio::{io::AsyncWriteExt, net::UnixStream, time::timeout};

use super::*;

macro_rules! implementation_tests {
    ($module:ident, $implementation:path) => {
        mod $module {
            use $implementation as os;

            use super::*;

            fn connect() -> (TcpStream, TcpStream) {
                let listener = TcpListener::bind("127.0.0.1:0").unwrap();
                os::configure_listener(&listener, 1024).unwrap();
                let error = os::accept(&listener).unwrap_err();
                assert_eq!(error.kind(), ErrorKind::WouldBlock);
                let client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
                poll(&mut [PollFd::new(&listener, PollFlags::IN)], None).unwrap();
                let (accepted, peer) = os::accept(&listener).unwrap();
                assert_eq!(peer, client.local_addr().unwrap());
                (accepted, client)
            }

            #[test]
            fn accepted_stream_has_its_flags() {
                let (stream, _client) = connect();
                assert!(stream.nodelay().unwrap());
                assert!(fcntl_getfl(&stream).unwrap().contains(OFlags::NONBLOCK));
                assert!(fcntl_getfd(&stream).unwrap().contains(FdFlags::CLOEXEC));
            }

            #[test]
            fn stream_with_a_delivery_timeout_carries_data() {
                let (stream, mut client) = connect();
                os::set_delivery_timeout((&stream).into(), Duration::from_secs(30)).unwrap();
                rustix::net::send(&stream, b"x", os::SEND_FLAGS).unwrap();
                assert_eq!(client.read(&mut [0]).unwrap(), 1);
            }

            #[test]
            fn send_to_closed_stream_is_an_error() {
                let (stream, _client) = connect();
                stream.shutdown(Shutdown::Write).unwrap();
                let sent = rustix::net::send(&stream, b"x", os::SEND_FLAGS);
                assert_eq!(sent, Err(Errno::PIPE));
            }

            #[test]
            fn close_by_the_peer_is_seen_without_a_read() {
                let (mut stream, client) = connect();
                let wait_for_input = |stream: &TcpStream| {
                    poll(&mut [PollFd::new(stream, PollFlags::IN)], None).unwrap();
                };
                assert!(!os::has_peer_closed((&stream).into()));
                rustix::net::send(&client, b"x", os::SEND_FLAGS).unwrap();
                wait_for_input(&stream);
                assert!(!os::has_peer_closed((&stream).into()));
                assert_eq!(stream.read(&mut [0]).unwrap(), 1);
                client.shutdown(Shutdown::Write).unwrap();
                wait_for_input(&stream);
                assert!(os::has_peer_closed((&stream).into()));
            }

            #[tokio::test]
            async fn hangup_is_told_apart_from_unread_bytes() {
                let (socket, mut peer) = UnixStream::pair().unwrap();
                peer.write_all(b"x").await.unwrap();
                socket.readable().await.unwrap();
                let mut hangup = Box::pin(os::wait_for_hangup(&socket));
                assert!(hangup.as_mut().now_or_never().is_none());
                drop(peer);
                timeout(Duration::from_secs(30), hangup).await.unwrap();
            }

            #[test]
            fn longest_socket_path_is_a_valid_address() {
                let path = "a".repeat(os::MAX_SOCKET_PATH_BYTES);
                assert!(std::os::unix::net::SocketAddr::from_pathname(path).is_ok());
            }

            #[test]
            fn boot_id_is_a_stable_uuid() {
                assert_eq!(os::boot_id().unwrap().len(), 36);
                assert_eq!(os::boot_id(), boot_id());
                assert_eq!(os::read_sysctl("no.such.name"), None);
            }

            #[test]
            fn memory_figures_are_in_bytes() {
                let held = std::hint::black_box(vec![1_u8; 32 << 20]);
                let usage = os::process_usage();
                let resident_bytes = usage.resident_bytes.unwrap();
                assert!(resident_bytes >= held.len() as u64, "{usage:?}");
                assert!(resident_bytes < usage.virtual_bytes.unwrap(), "{usage:?}");
                assert!(resident_bytes < os::memory_bytes(), "{usage:?}");
            }

            #[test]
            fn open_files_are_counted() {
                let files = [(); 50].map(|()| File::open("/dev/null").unwrap());
                assert!(os::count_open_files().unwrap() > files.len() as u64);
            }

            #[test]
            fn creation_time_is_not_the_modification_time() {
                let file = tempfile::tempfile().unwrap();
                let created_at = creation_time(&file);
                let tomorrow = std::time::SystemTime::now() + Duration::from_secs(86_400);
                file.set_modified(tomorrow).unwrap();
                assert_eq!(os::creation_time(&file), created_at);
            }

            #[test]
            fn process_ends_with_its_parent() {
                assert_ends_with_parent(stringify!($module), os::terminate_with_parent);
            }
        }
    };
}

implementation_tests!(native_implementation, crate::os);
implementation_tests!(portable_implementation, crate::os::portable);

/// Runs the calling test again as a parent and as its child, and kills the parent.
fn assert_ends_with_parent(module: &str, terminate_with_parent: fn() -> io::Result<()>) {
    const ROLE: &str = "OS_TEST_ROLE";
    let test = format!("os::tests::{module}::process_ends_with_its_parent");
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.args(["--exact", &test, "--nocapture"]);
    match std::env::var(ROLE).as_deref() {
        Ok("parent") => drop(command.env(ROLE, "child").status()),
        Ok(_) => {
            terminate_with_parent().unwrap();
            eprintln!("ready");
            thread::sleep(Duration::from_secs(30));
            eprintln!("survived");
        }
        Err(_) => {
            command.stdout(Stdio::null()).stderr(Stdio::piped());
            let mut parent = command.env(ROLE, "parent").spawn().unwrap();
            let mut stderr = BufReader::new(parent.stderr.take().unwrap());
            let mut output = String::new();
            stderr.read_line(&mut output).unwrap();
            parent.kill().unwrap();
            parent.wait().unwrap();
            stderr.read_to_string(&mut output).unwrap();
            assert_eq!(output, "ready\n");
        }
    }
}

#[test]
fn portable_diagnostics_raise_no_false_alarm() {
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    assert_eq!(portable::path_mtu(&socket), None);
    assert_eq!(portable::file_system_magic(Path::new("/")), None);
    assert!(!portable::has_thread_in_disk_wait());
    assert!(!portable::has_default_route(
        "lo",
        Ipv4Addr::LOCALHOST.into()
    ));
}

/// The limits of macOS are those reported in golang/go#30401 and eradman/entr#142.
#[test]
fn soft_limit_stays_within_the_hard_limit_and_the_kernel_limit() {
    for (soft, maximum, kernel_limit, expected) in [
        (1024, Some(524_288), None, 524_288),
        (256, None, Some(24_576), 24_576),
        (256, None, None, 10_240),
        (1024, Some(1024), Some(61_440), 1024),
        (100_000, None, Some(61_440), 100_000),
    ] {
        let current = Some(soft);
        assert_eq!(
            highest_soft_limit(Rlimit { current, maximum }, kernel_limit),
            expected
        );
    }
}
