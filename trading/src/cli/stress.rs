//! The `stress` command, which sends requests at a broker's rate limit and reports the results.

use std::{
    io::{IsTerminal, Write},
    path::PathBuf,
    sync::Arc,
    time::{Duration, Instant},
};

use clap::{Args, ValueEnum};
use tokio::task::JoinSet;

use super::{CliError, staging, validate::environment_name};
use crate::broker::{Broker, BrokerError};

/// Minimum share of requests that must succeed.
const MIN_SUCCESS_PERCENT: usize = 95;
const MAX_P95_LATENCY: Duration = Duration::from_secs(3);

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum StressTestBroker {
    /// 50 requests a second for 10 s
    Ibkr,
    /// 120 requests a minute for 60 s
    Schwab,
    /// 200 requests a minute for 60 s
    Alpaca,
}

impl StressTestBroker {
    /// Returns the number of requests and the time over which they are spread.
    fn request_count_and_duration(self) -> (u32, Duration) {
        match self {
            Self::Ibkr => (500, Duration::from_secs(10)),
            Self::Schwab => (120, Duration::from_secs(60)),
            Self::Alpaca => (200, Duration::from_secs(60)),
        }
    }

    fn name(self) -> &'static str {
        match self {
            Self::Ibkr => "ibkr",
            Self::Schwab => "schwab",
            Self::Alpaca => "alpaca",
        }
    }
}

#[derive(Args)]
pub(super) struct StressArgs {
    /// Broker to test, which determines the load
    broker: StressTestBroker,
    /// Environment file with the broker credentials (see docs/brokers.md)
    #[arg(long, value_name = "FILE", default_value = ".env.staging")]
    env_file: PathBuf,
    /// Stop after this many seconds
    #[arg(long)]
    seconds: Option<u64>,
}

/// Latency or error of each request.
struct StressReport {
    request_results: Vec<Result<Duration, BrokerError>>,
    /// Time until the last response, including waits for the rate limiter.
    elapsed: Duration,
}

impl StressReport {
    fn success_count(&self) -> usize {
        self.request_results
            .iter()
            .filter(|result| result.is_ok())
            .count()
    }

    /// Returns a percentile of the latency of successful requests.
    fn latency_percentile(&self, percent: usize) -> Duration {
        let mut times: Vec<Duration> = self.request_results.iter().flatten().copied().collect();
        times.sort();
        let at = (times.len() * percent).div_ceil(100).max(1) - 1;
        times.get(at).copied().unwrap_or_default()
    }

    fn format_summary(&self) -> String {
        let busy =
            |result: &&Result<_, BrokerError>| matches!(result, Err(BrokerError::RateLimited(_)));
        let rate_limited = self.request_results.iter().filter(busy).count();
        format!(
            "{} of {} succeeded in {:.1} s, P50 {} ms, P95 {} ms; {rate_limited} were rate-limited (429)",
            self.success_count(),
            self.request_results.len(),
            self.elapsed.as_secs_f64(),
            self.latency_percentile(50).as_millis(),
            self.latency_percentile(95).as_millis(),
        )
    }
}

pub(super) async fn run_stress_command(options: StressArgs) -> Result<(), CliError> {
    let variables = staging::read_env_file(&options.env_file)?;
    let (count, duration) = options.broker.request_count_and_duration();
    let seconds = options
        .seconds
        .map_or(duration, Duration::from_secs)
        .min(duration);
    let count = count * seconds.as_secs() as u32 / duration.as_secs() as u32;
    let find = |is_limited| {
        let mut all = staging::brokers_from_env(&variables, is_limited).into_iter();
        let found = all.find(|(name, _)| *name == options.broker.name());
        let (_, staged) = found.ok_or_else(|| "unknown broker".to_owned())?;
        staged.map_err(|error| CliError::from(error.to_string()))
    };
    let broker: Arc<dyn Broker> = find(true)?.into();
    let funds = broker
        .fetch_account_snapshot()
        .await
        .map_err(|error| error.to_string())?;
    let env_name = environment_name(&funds);
    outln!(
        "{} at {env_name}: {count} requests, planned for {} s",
        options.broker.name(),
        seconds.as_secs()
    );
    let report = send_requests_at_fixed_rate(&broker, count, seconds, true).await;
    outln!("with the rate limiter: {}", report.format_summary());
    if env_name == "exchange" {
        // A real broker would block the account for exceeding its limit.
        let unlimited: Arc<dyn Broker> = find(false)?.into();
        let report = send_requests_at_fixed_rate(&unlimited, count * 2, seconds, false).await;
        outln!(
            "twice as many requests without it: {}",
            report.format_summary()
        );
    }
    let is_ok = report.success_count() * 100 >= report.request_results.len() * MIN_SUCCESS_PERCENT;
    match is_ok && report.latency_percentile(95) < MAX_P95_LATENCY {
        true => Ok(()),
        false => Err(format!(
            "target missed: {MIN_SUCCESS_PERCENT} % must succeed, with P95 under {} s",
            MAX_P95_LATENCY.as_secs()
        )
        .into()),
    }
}

/// Sends requests at an even pace, without waiting for earlier responses.
async fn send_requests_at_fixed_rate(
    broker: &Arc<dyn Broker>,
    count: u32,
    duration: Duration,
    is_limited: bool,
) -> StressReport {
    let (started_at, mut work) = (Instant::now(), JoinSet::new());
    for number in 0..count {
        let due = started_at + duration * number / count;
        tokio::time::sleep_until(due.into()).await;
        let broker = broker.clone();
        work.spawn(async move {
            if !is_limited {
                return broker.ping().await.map(|()| due.elapsed());
            }
            tokio::select! {
                () = broker.wait_for_rate_limit() => {}
                // Fail instead of waiting, since a block can last minutes.
                left = wait_until_rate_limited(&*broker) => return Err(BrokerError::RateLimited(left)),
            }
            // Measure only the broker's latency, not the wait for our rate limiter.
            let sent_at = Instant::now();
            broker.ping().await.map(|()| sent_at.elapsed())
        });
        draw_progress(number + 1, count);
    }
    let request_results = work.join_all().await;
    if std::io::stdout().is_terminal() {
        outln!("");
    }
    StressReport {
        request_results,
        elapsed: started_at.elapsed(),
    }
}

/// Waits until the broker rate-limits the client, and returns the length of the block.
async fn wait_until_rate_limited(broker: &dyn Broker) -> Duration {
    loop {
        if let Some(left) = broker.rate_limit_pause_remaining() {
            return left;
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

fn draw_progress(done: u32, all: u32) {
    const WIDTH: u32 = 40;
    if !std::io::stdout().is_terminal() {
        return;
    }
    let full = (done * WIDTH / all) as usize;
    let bar = format!("{}{}", "█".repeat(full), "·".repeat(WIDTH as usize - full));
    // The progress bar is cosmetic, so errors are ignored.
    let _ = write!(std::io::stdout(), "\r{bar} {done}/{all}");
    let _ = std::io::stdout().flush();
}
