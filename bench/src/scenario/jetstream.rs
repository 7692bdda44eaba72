//! The `jetstream` scenario: measures acknowledged publishes to a NATS JetStream stream.
//!
//! Protocol: <https://docs.nats.io/reference/reference-protocols/nats-protocol>. A publish with a
//! reply subject is answered once the stream has stored it.

use std::{
    io::{BufRead, BufReader, Write},
    net::{SocketAddr, TcpStream},
    os::fd::AsFd,
    panic::resume_unwind,
    thread,
    time::{Duration, Instant},
};

use anyhow::{Result, bail, ensure};
use clap::Args;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use serde_json::{Value, json};

use super::merge_reports;
use crate::{http_emitter::RESPONSE_TIMEOUT, process::CpuSample, target::parse_seconds};

/// Subject of all events. The stream must include it, and republish it as `DELIVERY_SUBJECT`.
const EVENT_SUBJECT: &str = "events";
const DELIVERY_SUBJECT: &str = "stored";

const WARM_UP: Duration = Duration::from_secs(2);

/// Arguments of `jetstream`.
#[derive(Debug, Args)]
pub(crate) struct JetStreamScenario {
    /// Address of the server to publish to.
    #[arg(long, value_name = "IP:PORT")]
    publish_to: SocketAddr,
    /// Address of the server from which one subscriber receives all stored events.
    #[arg(long, value_name = "IP:PORT")]
    receive_from: SocketAddr,
    /// Process id of a server. May be repeated.
    #[arg(long, required = true)]
    pid: Vec<u32>,
    /// Number of connections that publish.
    #[arg(long, default_value_t = 64)]
    connections: usize,
    /// Number of unacknowledged publishes on each connection.
    #[arg(long, default_value_t = 1)]
    pipeline: u64,
    /// Payload of each event.
    #[arg(long)]
    payload: String,
    /// Duration of the measurement, in seconds.
    #[arg(long, default_value = "10", value_parser = parse_seconds)]
    seconds: Duration,
}

/// A connection with one subscription.
struct NatsConnection {
    stream: BufReader<TcpStream>,
    line: String,
}

impl JetStreamScenario {
    /// Warms up, publishes as fast as the stream acknowledges, and returns the report.
    pub(crate) fn measure(&self) -> Result<Value> {
        let mut subscriber = NatsConnection::open(self.receive_from, DELIVERY_SUBJECT)?;
        let open = |index| NatsConnection::open(self.publish_to, &format!("ack.{index}"));
        let mut publishers = (0..self.connections)
            .map(open)
            .collect::<Result<Vec<_>>>()?;
        // Ends when no event has arrived for a while.
        subscriber
            .stream
            .get_ref()
            .set_read_timeout(Some(WARM_UP))?;
        let receiving = thread::spawn(move || {
            std::iter::from_fn(|| subscriber.read_message().ok()).count() as u64
        });
        let warm_up_emits = self.publish_for(WARM_UP, &mut publishers)?;
        let before = CpuSample::take(self.pid.clone())?;
        let emits = self.publish_for(self.seconds, &mut publishers)?;
        let cpu = before.cpu_used_until(Instant::now())?;
        let deliveries = receiving
            .join()
            .unwrap_or_else(|panic| resume_unwind(panic));
        let report = json!({
            "scenario": "jetstream",
            "valid": deliveries == warm_up_emits + emits,
            "emits": emits,
            "deliveries": deliveries.saturating_sub(warm_up_emits),
            "emits_per_second": emits as f64 / cpu.elapsed_secs,
            "cpu_us_per_emit": cpu.server_cpu_micros_per_item(emits),
        });
        Ok(merge_reports(report, cpu.json_report()))
    }

    /// Keeps every pipeline full for `duration`, and returns the number of acknowledged events.
    fn publish_for(&self, duration: Duration, publishers: &mut [NatsConnection]) -> Result<u64> {
        let (payload, start) = (&self.payload, Instant::now());
        let publish = |index| {
            format!(
                "PUB {EVENT_SUBJECT} ack.{index} {}\r\n{payload}\r\n",
                payload.len()
            )
        };
        let requests: Vec<String> = (0..publishers.len()).map(publish).collect();
        let (mut in_flight, mut acknowledged) = (vec![0; publishers.len()], 0);
        loop {
            if start.elapsed() < duration {
                for (index, publisher) in publishers.iter_mut().enumerate() {
                    publisher.write(
                        &requests[index].repeat((self.pipeline - in_flight[index]) as usize),
                    )?;
                    in_flight[index] = self.pipeline;
                }
            } else if in_flight.iter().all(|count| *count == 0) {
                return Ok(acknowledged);
            }
            for index in wait_for_readable(publishers)? {
                let count = publishers[index].read_acknowledgements()?;
                in_flight[index] -= count;
                acknowledged += count;
            }
        }
    }
}

impl NatsConnection {
    fn open(address: SocketAddr, subject: &str) -> Result<Self> {
        let stream = TcpStream::connect(address)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
        let mut connection = Self {
            stream: BufReader::with_capacity(64 << 10, stream),
            line: String::new(),
        };
        connection.write(&format!(
            "CONNECT {{\"verbose\":false}}\r\nSUB {subject} 1\r\nPING\r\n"
        ))?;
        while connection.read_line()? != "PONG" {}
        Ok(connection)
    }

    /// Reads what has arrived, and returns the number of acknowledgements in it.
    fn read_acknowledgements(&mut self) -> Result<u64> {
        let mut count = 0;
        loop {
            if let Some(response) = self.read_operation()? {
                ensure!(
                    response.contains("\"seq\":") && !response.contains("\"error\""),
                    "a publish failed: {response}"
                );
                count += 1;
            }
            if self.stream.buffer().is_empty() {
                return Ok(count);
            }
        }
    }

    /// Waits for the next message.
    fn read_message(&mut self) -> Result<()> {
        while self.read_operation()?.is_none() {}
        Ok(())
    }

    /// Handles one operation. Returns the payload if it is a message, which must be a single line.
    fn read_operation(&mut self) -> Result<Option<&str>> {
        match self.read_line()? {
            line if line.starts_with("MSG ") => return self.read_line().map(Some),
            line if line.starts_with("-ERR") => bail!("the server sent {line}"),
            "PING" => self.write("PONG\r\n")?,
            _ => {}
        }
        Ok(None)
    }

    fn read_line(&mut self) -> Result<&str> {
        self.line.clear();
        ensure!(
            self.stream.read_line(&mut self.line)? > 0,
            "the server closed the connection"
        );
        Ok(self.line.trim_end())
    }

    fn write(&mut self, text: &str) -> Result<()> {
        Ok(self.stream.get_mut().write_all(text.as_bytes())?)
    }
}

/// Returns the indexes of the connections that have input.
fn wait_for_readable(connections: &[NatsConnection]) -> Result<Vec<usize>> {
    let fds = connections.iter().map(|it| it.stream.get_ref().as_fd());
    let mut fds: Vec<_> = fds
        .map(|fd| PollFd::from_borrowed_fd(fd, PollFlags::IN))
        .collect();
    let timeout = Timespec::try_from(RESPONSE_TIMEOUT)?;
    ensure!(
        poll(&mut fds, Some(&timeout))? > 0,
        "a publish was not acknowledged"
    );
    Ok((0..fds.len())
        .filter(|index| !fds[*index].revents().is_empty())
        .collect())
}
