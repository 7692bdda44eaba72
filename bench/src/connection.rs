//! A client's non-blocking socket, with optional TLS.

use std::{
    io::{self, Read, Write},
    net::{Ipv4Addr, Shutdown, SocketAddr},
    sync::Arc,
};

use anyhow::{Result, bail, ensure};
use mio::{Interest, Registry, Token, net::TcpStream};
use rustls::{
    ClientConfig, ClientConnection, RootCertStore, Stream,
    client::Resumption,
    crypto::aws_lc_rs,
    pki_types::{CertificateDer, ServerName, pem::PemObject},
};
use socket2::{Domain, Protocol, Socket, Type};

use crate::{client::Client, clock, stats::FleetStats, target::TargetOptions};

/// Size of the read buffer that all connections share. An incomplete frame is copied to its
/// connection.
pub(crate) const READ_BUFFER_BYTES: usize = 256 * 1024;
/// Number of loopback source addresses, from 127.0.0.2. Each has its own range of ephemeral ports.
const LOOPBACK_SOURCE_IP_COUNT: usize = 100;

/// A client and its non-blocking socket.
pub(crate) struct Connection {
    stream: TcpStream,
    /// TLS session, if the server uses TLS.
    tls_session: Option<Box<ClientConnection>>,
    pub(crate) client: Client,
    /// Bytes received so far of a WebSocket frame that is still incomplete.
    partial_frame: Vec<u8>,
    /// Output that the socket has not accepted yet.
    unsent_bytes: Vec<u8>,
    pub(crate) is_open: bool,
}

impl Connection {
    /// Starts connecting and queues the HTTP request. Registers the socket under `token`,
    /// edge-triggered.
    pub(crate) fn open(
        client: Client,
        source: usize,
        options: &TargetOptions,
        tls: Option<&Arc<ClientConfig>>,
        (registry, token): (&Registry, Token),
    ) -> Result<Self> {
        let name = ServerName::IpAddress(options.target.ip().into());
        let tls = tls
            .map(|config| ClientConnection::new(config.clone(), name))
            .transpose()?;
        let mut stream = start_tcp_connect(source, options.target)?;
        registry.register(&mut stream, token, Interest::READABLE | Interest::WRITABLE)?;
        Ok(Self {
            stream,
            tls_session: tls.map(Box::new),
            unsent_bytes: client.encode_request(options),
            client,
            partial_frame: Vec::new(),
            is_open: true,
        })
    }

    /// Shuts the socket down; it is not read or written again.
    pub(crate) fn close(&mut self) {
        self.is_open = false;
        // Ignore the error if the socket is already shut down.
        let _ = self.stream.shutdown(Shutdown::Both);
    }

    /// Sends a probe event; see `Client::encode_latency_probe`.
    pub(crate) fn send_latency_probe(&mut self, event: &str, due_at: u64) -> Result<()> {
        self.client
            .encode_latency_probe(event, due_at, &mut self.unsent_bytes);
        self.write_unsent_bytes()
    }

    /// Reads until the socket is drained.
    ///
    /// Readiness is edge-triggered, but a short read means that the socket is empty, which saves
    /// every second system call. The exception is EOF, which may follow the data without an event
    /// of its own; the caller signals that with `is_read_closed`.
    pub(crate) fn read_until_drained(
        &mut self,
        buffer: &mut Vec<u8>,
        is_read_closed: bool,
        options: &TargetOptions,
        stats: &mut FleetStats,
    ) -> Result<()> {
        let stop_on_short_read = !is_read_closed && self.tls_session.is_none();
        loop {
            let buffered = self.partial_frame.len();
            if buffer.len() < buffered + READ_BUFFER_BYTES / 2 {
                buffer.resize(buffered + READ_BUFFER_BYTES, 0);
            }
            buffer[..buffered].copy_from_slice(&self.partial_frame);
            let free = &mut buffer[buffered..];
            let read = match &mut self.tls_session {
                Some(tls) => Stream::new(tls.as_mut(), &mut self.stream).read(free),
                None => self.stream.read(free),
            };
            let Some(count) = none_if_not_ready(read)? else {
                return Ok(());
            };
            ensure!(count > 0, "the connection ended");
            let filled = buffered + count;
            let input = &buffer[..filled];
            let used = self.client.process_input(
                input,
                clock::monotonic_nanos(),
                options,
                stats,
                &mut self.unsent_bytes,
            )?;
            self.partial_frame.clear();
            self.partial_frame.extend_from_slice(&input[used..]);
            if filled < buffer.len() && stop_on_short_read {
                return Ok(());
            }
        }
    }

    /// Writes as much pending output as the socket accepts.
    pub(crate) fn write_unsent_bytes(&mut self) -> Result<()> {
        while !self.unsent_bytes.is_empty() {
            let written = match &mut self.tls_session {
                Some(tls) => Stream::new(tls.as_mut(), &mut self.stream).write(&self.unsent_bytes),
                None => self.stream.write(&self.unsent_bytes),
            };
            match none_if_not_ready(written)? {
                Some(count) => drop(self.unsent_bytes.drain(..count)),
                None => return Ok(()),
            }
        }
        // Flush TLS records that are still buffered.
        while let Some(tls) = self.tls_session.as_mut().filter(|tls| tls.wants_write()) {
            if none_if_not_ready(tls.write_tls(&mut self.stream))?.is_none() {
                break;
            }
        }
        Ok(())
    }
}

/// Maps "not ready" errors to `None`; a readiness event will follow. `NotConnected` means that the
/// connect is still in progress.
fn none_if_not_ready(outcome: io::Result<usize>) -> io::Result<Option<usize>> {
    match outcome {
        Err(error)
            if matches!(
                error.kind(),
                io::ErrorKind::WouldBlock | io::ErrorKind::NotConnected
            ) =>
        {
            Ok(None)
        }
        other => other.map(Some),
    }
}

/// Builds the TLS client config that trusts the CA certificates in the PEM file at `path`.
pub(crate) fn load_tls_config(path: &std::path::Path) -> Result<Arc<ClientConfig>> {
    let mut roots = RootCertStore::empty();
    for certificate in CertificateDer::pem_file_iter(path)? {
        roots.add(certificate?)?;
    }
    ensure!(!roots.is_empty(), "{} holds no certificate", path.display());
    let mut config = ClientConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()))
        .with_safe_default_protocol_versions()?
        .with_root_certificates(roots)
        .with_no_client_auth();
    config.resumption = Resumption::disabled();
    Ok(Arc::new(config))
}

fn start_tcp_connect(source: usize, target: SocketAddr) -> Result<TcpStream> {
    let socket = Socket::new(
        Domain::for_address(target),
        Type::STREAM,
        Some(Protocol::TCP),
    )?;
    socket.set_nonblocking(true)?;
    socket.set_tcp_nodelay(true)?;
    if target.ip().is_loopback() && target.is_ipv4() {
        let source = Ipv4Addr::new(127, 0, 0, 2 + (source % LOOPBACK_SOURCE_IP_COUNT) as u8);
        socket.bind(&SocketAddr::from((source, 0)).into())?;
    }
    match socket.connect(&target.into()) {
        Err(error)
            if error.raw_os_error() != Some(rustix::io::Errno::INPROGRESS.raw_os_error()) =>
        {
            bail!(error)
        }
        _ => Ok(TcpStream::from_std(socket.into())),
    }
}
