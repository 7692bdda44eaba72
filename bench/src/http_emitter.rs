//! A keep-alive HTTP connection for posting emits. Requests are pipelined, so a slow response does
//! not delay later emits.

use std::{
    collections::VecDeque,
    io::{self, Write},
    net::TcpStream,
    os::fd::{AsFd, BorrowedFd},
    time::Duration,
};

use anyhow::{Context, Result, bail, ensure};
use httparse::{EMPTY_HEADER, Response, Status};
use rustix::{
    buffer::spare_capacity,
    event::{PollFd, PollFlags, Timespec, poll},
    io::Errno,
};

use crate::{clock, stats::LatencyHistogram};

/// Time after which a missing response counts as a server failure.
pub(crate) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(20);
const READ_BUFFER_BYTES: usize = 64 * 1024;
/// Bytes whose presence in a response shows that at least one emit was rejected.
const REJECTED_EMIT_MARKER: &[u8] = b"\"error\"";

/// A connection that posts emits to one URL: either one request per body, or a single streaming
/// request with one response line per emit.
pub(crate) struct HttpEmitter {
    stream: TcpStream,
    /// Request line and headers, up to the value of `Content-Length`. `None` in streaming mode.
    request_head: Option<String>,
    /// Whether the head of the streaming response has been received.
    has_streaming_response_started: bool,
    /// Output that the socket has not accepted yet.
    unsent_bytes: Vec<u8>,
    /// For each outstanding response, its due time and the number of emits it covers.
    pending_responses: VecDeque<(u64, u64)>,
    /// Number of emits sent that have no response yet.
    pub(crate) emits_in_flight: u64,
    /// Bytes received so far of a response that is still incomplete.
    partial_response: Vec<u8>,
    pub(crate) response_times: LatencyHistogram,
}

impl AsFd for HttpEmitter {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.stream.as_fd()
    }
}

impl HttpEmitter {
    /// Connects to `http://IP:PORT/PATH`; host names are not resolved. `headers` are complete
    /// `Name: value` lines.
    pub(crate) fn connect(url: &str, headers: &[String], is_stream: bool) -> Result<Self> {
        let url_parts = url
            .strip_prefix("http://")
            .and_then(|rest| rest.split_once('/'));
        let (address, path) = url_parts.context("emits go to http://IP:PORT/PATH")?;
        let stream = TcpStream::connect_timeout(&address.parse()?, RESPONSE_TIMEOUT)
            .context("connecting to emit")?;
        stream.set_nodelay(true)?;
        stream.set_nonblocking(true)?;
        let extra_headers: String = headers.iter().map(|line| format!("{line}\r\n")).collect();
        let request_head = format!(
            "POST /{path} HTTP/1.1\r\nHost: {address}\r\nContent-Type: application/json\r\n{extra_headers}"
        );
        let (request_head, unsent_bytes) = match is_stream {
            true => (
                None,
                format!("{request_head}Transfer-Encoding: chunked\r\n\r\n").into(),
            ),
            false => (Some(format!("{request_head}Content-Length: ")), Vec::new()),
        };
        Ok(Self {
            stream,
            request_head,
            has_streaming_response_started: false,
            unsent_bytes,
            pending_responses: VecDeque::new(),
            emits_in_flight: 0,
            partial_response: Vec::new(),
            response_times: LatencyHistogram::default(),
        })
    }

    /// Sends a body that contains `emits` emits, without waiting for the response. The response
    /// time is measured from `due_at`. Reads responses while the socket is not writable.
    pub(crate) fn send(&mut self, body: &str, emits: u64, due_at: u64) -> Result<()> {
        let length = body.len();
        self.emits_in_flight += emits;
        match &self.request_head {
            Some(request_head) => {
                self.pending_responses.push_back((due_at, emits));
                write!(self.unsent_bytes, "{request_head}{length}\r\n\r\n{body}")?;
            }
            None => {
                self.pending_responses
                    .extend((0..emits).map(|_| (due_at, 1)));
                write!(self.unsent_bytes, "{length:x}\r\n{body}\r\n")?;
            }
        }
        while !self.write_unsent()? {
            let ready =
                self.wait_for_readiness(PollFlags::IN | PollFlags::OUT, RESPONSE_TIMEOUT)?;
            ensure!(!ready.is_empty(), "the server takes no more emits");
            if ready.intersects(PollFlags::IN) {
                self.read_responses()?;
            }
        }
        Ok(())
    }

    /// Writes as much as the socket accepts, and returns whether everything was written.
    fn write_unsent(&mut self) -> Result<bool> {
        while !self.unsent_bytes.is_empty() {
            match self.stream.write(&self.unsent_bytes) {
                Ok(count) => drop(self.unsent_bytes.drain(..count)),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(false),
                Err(error) => return Err(error).context("sending an emit"),
            }
        }
        Ok(true)
    }

    /// Waits up to `time` for `flags`. The timeout of `poll` is precise enough for pacing.
    fn wait_for_readiness(&self, flags: PollFlags, time: Duration) -> Result<PollFlags> {
        let mut polled = [PollFd::new(&self.stream, flags)];
        poll(&mut polled, Some(&Timespec::try_from(time)?))?;
        Ok(polled[0].revents())
    }

    /// Reads once and records all complete responses. Fails if one is not 2xx or contains an error.
    pub(crate) fn read_responses(&mut self) -> Result<()> {
        self.partial_response.reserve(READ_BUFFER_BYTES);
        match rustix::io::read(&self.stream, spare_capacity(&mut self.partial_response)) {
            Err(Errno::WOULDBLOCK) => {}
            Ok(0) => bail!("the server has closed the connection for emits"),
            other => drop(other.context("reading an emit's answer")?),
        }
        let (now, mut used) = (clock::monotonic_nanos(), 0);
        while let Some(length) = self.complete_response_len(&self.partial_response[used..])? {
            let response = &self.partial_response[used..used + length];
            used += length;
            if self.request_head.is_none() && !self.has_streaming_response_started {
                self.has_streaming_response_started = true;
                continue;
            }
            let refused = response
                .windows(REJECTED_EMIT_MARKER.len())
                .any(|bytes| bytes == REJECTED_EMIT_MARKER);
            ensure!(!refused, "emit refused: {}", response_preview(response));
            let (due_at, emits) = self
                .pending_responses
                .pop_front()
                .context("an answer to nothing")?;
            self.response_times.record(now.saturating_sub(due_at));
            self.emits_in_flight -= emits;
        }
        self.partial_response.drain(..used);
        Ok(())
    }

    /// Returns the length of the response at the start of `input`, or `None` if it is incomplete.
    fn complete_response_len(&self, input: &[u8]) -> Result<Option<usize>> {
        if self.has_streaming_response_started {
            // Chunk sizes and chunks end in CRLF; the response lines inside them end in a bare LF.
            let ends = |at: &usize| input[*at] == b'\n' && (*at == 0 || input[at - 1] != b'\r');
            return Ok((0..input.len()).find(ends).map(|at| at + 1));
        }
        let mut headers = [EMPTY_HEADER; 32];
        let mut response = Response::new(&mut headers);
        let Status::Complete(request_head) = response.parse(input)? else {
            return Ok(None);
        };
        ensure!(
            matches!(response.code, Some(200..300)),
            "emit refused: {}",
            response_preview(input)
        );
        if self.request_head.is_none() {
            return Ok(Some(request_head));
        }
        let length = response
            .headers
            .iter()
            .find(|header| header.name.eq_ignore_ascii_case("content-length"));
        let length: usize =
            std::str::from_utf8(length.context("an answer of unknown length")?.value)?.parse()?;
        Ok(Some(request_head + length).filter(|end| *end <= input.len()))
    }
}

/// Returns the first 400 bytes of a response, for error messages.
fn response_preview(response: &[u8]) -> String {
    String::from_utf8_lossy(&response[..response.len().min(400)]).replace("\r\n", " ")
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::{net::TcpListener, thread};

    use super::*;

    /// Sends two emits to a server that replies with `responses`, and returns the number of
    /// responses recorded. Asserts that the result is the same for several chunk sizes.
    fn count_responses_to_two_emits(responses: &str, is_stream: bool) -> Result<u64, String> {
        let outcomes: Vec<_> = [1, 7, 999]
            .map(|chunk_size| count_responses_read_in_chunks(responses, is_stream, chunk_size))
            .into();
        assert!(
            outcomes.iter().all(|outcome| *outcome == outcomes[0]),
            "{outcomes:?}"
        );
        outcomes[0].clone()
    }

    fn count_responses_read_in_chunks(
        responses: &str,
        is_stream: bool,
        chunk_size: usize,
    ) -> Result<u64, String> {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}/emit", listener.local_addr().unwrap());
        let responses = responses.to_owned();
        thread::spawn(move || {
            let (mut stream, _) = listener.accept().unwrap();
            stream.set_nodelay(true).unwrap();
            let _ = stream.read(&mut [0; 4096]);
            for bytes in responses.as_bytes().chunks(chunk_size) {
                let _ = stream.write_all(bytes);
                thread::sleep(Duration::from_micros(100));
            }
            // Keep the connection open until the client has read everything.
            let _ = stream.set_read_timeout(Some(Duration::from_millis(200)));
            let _ = io::copy(&mut stream, &mut io::sink());
        });
        let mut emitter = HttpEmitter::connect(&url, &[], is_stream).unwrap();
        let mut emit = || -> Result<u64> {
            emitter.send("{}", 1, 0)?;
            emitter.send("{}", 1, 0)?;
            while !emitter.pending_responses.is_empty() {
                emitter.wait_for_readiness(PollFlags::IN, RESPONSE_TIMEOUT)?;
                emitter.read_responses()?;
            }
            assert_eq!(emitter.emits_in_flight, 0);
            Ok(emitter.response_times.count())
        };
        emit().map_err(|error| error.to_string())
    }

    #[test]
    fn parses_pipelined_and_streamed_responses() {
        let one = "HTTP/1.1 202 Accepted\r\ncontent-length: 2\r\n\r\n{}";
        assert_eq!(
            count_responses_to_two_emits(&format!("{one}{one}"), false),
            Ok(2)
        );
        let open = "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n";
        assert_eq!(
            count_responses_to_two_emits(&format!("{open}3\r\n{{}}\n\r\n3\r\n{{}}\n\r\n"), true),
            Ok(2)
        );
        assert_eq!(
            count_responses_to_two_emits(&format!("{open}5\r\n{{}}\n{{}}\r\n1\r\n\n\r\n"), true),
            Ok(2)
        );
    }

    #[test]
    fn reports_rejected_emits() {
        let refused = "HTTP/1.1 500 No\r\nContent-Length: 0\r\n\r\n";
        let error = "HTTP/1.1 200 OK\r\nContent-Length: 11\r\n\r\n{\"error\":1}";
        let line = "HTTP/1.1 200 OK\r\n\r\nc\r\n{\"error\":1}\n\r\n";
        for (responses, is_stream) in [
            (refused, false),
            (refused, true),
            (error, false),
            (line, true),
        ] {
            let error = count_responses_to_two_emits(responses, is_stream).unwrap_err();
            assert!(error.starts_with("emit refused: "), "{error}");
        }
        let unknown = count_responses_to_two_emits("HTTP/1.1 200 OK\r\n\r\n", false).unwrap_err();
        assert_eq!(unknown, "an answer of unknown length");
    }
}
