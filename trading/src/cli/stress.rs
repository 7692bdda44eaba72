//! The command that sends requests at the pace that a broker allows, and says what came of them.

use std::{
    io::{IsTerminal, Write},
    path::PathBuf,
    sync::Arc,
    time::{Duration, Instant},
};

use clap::{Args, ValueEnum};
use tokio::task::JoinSet;

use super::{Failed, staging, validate::environment};
use crate::broker::{Broker, Failure};

/// What must succeed, in a hundred, and how soon 95 of a hundred are answered.
const SUCCESS: usize = 95;
const SOON: Duration = Duration::from_secs(3);

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Which {
    /// 50 requests a second for 10 s
    Ibkr,
    /// 120 requests a minute for 60 s
    Schwab,
    /// 200 requests a minute for 60 s
    Alpaca,
}

impl Which {
    /// Requests, and the time over which they are spread.
    fn load(self) -> (u32, Duration) {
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
pub(super) struct Stress {
    /// The broker, and with it the load
    broker: Which,
    /// The variables of the environment; `docs/brokers.md` names them
    #[arg(long, value_name = "FILE", default_value = ".env.staging")]
    env_file: PathBuf,
    /// Only so many seconds of it
    #[arg(long)]
    seconds: Option<u64>,
}

/// What came of all requests.
struct Report {
    answers: Vec<Result<Duration, Failure>>,
}

impl Report {
    fn succeeded(&self) -> usize {
        self.answers.iter().filter(|answer| answer.is_ok()).count()
    }

    /// How soon so many of a hundred were answered.
    fn within(&self, of_hundred: usize) -> Duration {
        let mut times: Vec<Duration> = self.answers.iter().flatten().copied().collect();
        times.sort();
        let at = (times.len() * of_hundred).div_ceil(100).max(1) - 1;
        times.get(at).copied().unwrap_or_default()
    }

    fn line(&self) -> String {
        let busy = |answer: &&Result<_, Failure>| matches!(answer, Err(Failure::Busy(_)));
        let refused = self.answers.iter().filter(busy).count();
        format!(
            "{} of {} succeeded, P50 {} ms, P95 {} ms; {refused} were answered 429",
            self.succeeded(),
            self.answers.len(),
            self.within(50).as_millis(),
            self.within(95).as_millis(),
        )
    }
}

pub(super) async fn stress(options: Stress) -> Result<(), Failed> {
    let variables = staging::read(&options.env_file)?;
    let (count, over) = options.broker.load();
    let seconds = options.seconds.map_or(over, Duration::from_secs).min(over);
    let count = count * seconds.as_secs() as u32 / over.as_secs() as u32;
    let find = |is_limited| {
        let mut all = staging::brokers(&variables, is_limited).into_iter();
        let found = all.find(|(name, _)| *name == options.broker.name());
        found.map_or_else(|| Err("it is not known".to_owned()), |(_, staged)| staged)
    };
    let broker: Arc<dyn Broker> = find(true)?.into();
    let funds = broker
        .funds()
        .await
        .map_err(|failure| failure.to_string())?;
    let place = environment(&funds);
    say!(
        "{} at {place}: {count} requests in {} s",
        options.broker.name(),
        seconds.as_secs()
    );
    let report = run(&broker, count, seconds, true).await;
    say!("with our limit: {}", report.line());
    if place == "exchange" {
        // Elsewhere, somebody would be shut out.
        let free: Arc<dyn Broker> = find(false)?.into();
        let report = run(&free, count * 2, seconds, false).await;
        say!("twice as many without it: {}", report.line());
    }
    let is_good = report.succeeded() * 100 >= report.answers.len() * SUCCESS;
    match is_good && report.within(95) < SOON {
        true => Ok(()),
        false => Err(format!("{SUCCESS} % within {} s were wanted", SOON.as_secs()).into()),
    }
}

/// Asks evenly, whether earlier requests are answered or not.
async fn run(broker: &Arc<dyn Broker>, count: u32, over: Duration, is_limited: bool) -> Report {
    let (begun, mut work) = (Instant::now(), JoinSet::new());
    for number in 0..count {
        let due = begun + over * number / count;
        tokio::time::sleep_until(due.into()).await;
        let broker = broker.clone();
        work.spawn(async move {
            if !is_limited {
                return broker.ping().await.map(|()| due.elapsed());
            }
            tokio::select! {
                () = broker.ready() => {}
                // It would be minutes.
                left = shut_out(&*broker) => return Err(Failure::Busy(left)),
            }
            // How long the broker takes; the limit is ours.
            let asked = Instant::now();
            broker.ping().await.map(|()| asked.elapsed())
        });
        progress(number + 1, count);
    }
    let answers = work.join_all().await;
    if std::io::stdout().is_terminal() {
        say!("");
    }
    Report { answers }
}

/// Ready once the broker takes nothing more; for how long.
async fn shut_out(broker: &dyn Broker) -> Duration {
    loop {
        if let Some(left) = broker.shut_out() {
            return left;
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

fn progress(done: u32, all: u32) {
    const WIDTH: u32 = 40;
    if !std::io::stdout().is_terminal() {
        return;
    }
    let full = (done * WIDTH / all) as usize;
    let bar = format!("{}{}", "█".repeat(full), "·".repeat(WIDTH as usize - full));
    // Whoever does not see it misses nothing.
    let _ = write!(std::io::stdout(), "\r{bar} {done}/{all}");
    let _ = std::io::stdout().flush();
}
