//! The command line.

use std::{net::SocketAddr, path::PathBuf, process::ExitCode};

use clap::{Args, Parser, Subcommand};
use rust_decimal::Decimal;
use rustix::process::{Signal, set_parent_process_death_signal};
use tokio::signal::unix::{SignalKind, signal};

use crate::{
    exchange, log,
    serve::{self, ServeError},
    settings::SettingsError,
};

/// Prints a line. Who has read enough, as `head`, closes the pipe; then nothing more needs to be said.
macro_rules! outln {
    ($($text:tt)*) => {{
        use std::io::Write as _;
        // Names and reasons come from outside, and must not move the cursor or turn the text.
        for line in format!($($text)*).split('\n') {
            let _ = writeln!(std::io::stdout(), "{}", tidings_line::escape(line));
        }
    }};
}

mod account;
mod api_client;
mod check;
mod drill;
mod flatten;
mod node_check;
mod onboard;
mod staging;
mod stress;
mod trades;
mod validate;

/// Wrong usage or settings, as `sysexits.h` names it.
const EX_USAGE: u8 = 64;

/// Why a command has failed, and what it exits with.
struct CliError(u8, String);

impl From<String> for CliError {
    fn from(message: String) -> Self {
        Self(1, message)
    }
}

impl From<SettingsError> for CliError {
    fn from(error: SettingsError) -> Self {
        Self(EX_USAGE, error.to_string())
    }
}

impl From<ServeError> for CliError {
    fn from(error: ServeError) -> Self {
        match error {
            ServeError::Settings(error) => error.into(),
            other => other.to_string().into(),
        }
    }
}

/// Takes orders to brokers, and has an exchange to try that on.
#[derive(Parser)]
#[command(name = "tidings-trader", version, max_term_width = 100)]
struct Cli {
    /// End when the process that has started it ends
    #[arg(long, global = true, hide = true)]
    with_parent: bool,
    #[command(subcommand)]
    command: Command,
}

/// Where the settings are.
#[derive(Args)]
struct ConfigArg {
    /// The settings: see docs/trading.md
    #[arg(long, value_name = "FILE", default_value = "/etc/tidings-trader.toml")]
    config: PathBuf,
}

#[derive(Subcommand)]
enum Command {
    /// Carry out orders
    Serve(ConfigArg),
    /// Have the running executor read its settings anew: accounts, keys, notices
    Reload(ConfigArg),
    /// Ask brokers and gateway whether orders could be carried out
    Check(ConfigArg),
    /// List, add, re-key, disconnect and remove accounts while the executor runs
    #[command(subcommand)]
    Account(Box<account::AccountCommand>),
    /// Log in at the broker of an account: at Schwab, or at Alpaca with OAuth
    Login {
        /// The account
        account: String,
        #[command(flatten)]
        config: ConfigArg,
    },
    /// Place orders, look at them, end them
    #[command(subcommand)]
    Order(Box<api_client::OrderCommand>),
    /// Tell all that happened to an order, with the proof of each step
    Why {
        /// The order's id
        order: String,
        #[command(flatten)]
        config: ConfigArg,
    },
    /// List trades with what they have won, also as a table for the tax office
    Trades(trades::TradesArgs),
    /// Try all kinds of orders at all brokers, and write a report
    Validate(validate::ValidateArgs),
    /// Ask a broker as often as it allows, and say what came of it
    Stress(stress::StressArgs),
    /// Kill an executor of its own in the middle of an order, on paper or at the exchange
    Drill {
        /// The account
        account: String,
        /// What is bought and sold
        #[arg(long, default_value = "AAPL")]
        symbol: String,
        #[command(flatten)]
        config: ConfigArg,
    },
    /// Say how far a user has come on the way to a first trade
    Onboard {
        /// The user, as the node knows them
        user: String,
        #[command(flatten)]
        config: ConfigArg,
    },
    /// Cancel all open orders of an account, and close all its positions at the market
    Flatten(flatten::FlattenArgs),
    /// Send nothing new until `resume`; cancels are sent
    Halt {
        /// Also cancel all open orders, those made elsewhere included
        #[arg(long)]
        cancel: bool,
        /// Only this account; without it, all
        #[arg(long, value_name = "NAME")]
        account: Option<String>,
        #[command(flatten)]
        config: ConfigArg,
    },
    /// Send new orders again
    Resume {
        /// Lift the halt of this account; without it, the halt of all
        #[arg(long, value_name = "NAME")]
        account: Option<String>,
        #[command(flatten)]
        config: ConfigArg,
    },
    /// A broker to try things on: speaks the APIs of all three, moves prices, fills orders
    #[command(after_long_help = "\
Any key and secret open an account of their own, with play money. Point a program there:
  APCA_API_BASE_URL=http://127.0.0.1:8090            the Go, Node and Python clients
  TradingClient(key, secret, url_override=\"http://127.0.0.1:8090\")      alpaca-py

docs/exchange.md has the other brokers, and how to set prices and to make things fail.")]
    Exchange {
        /// Where it listens
        #[arg(long, value_name = "ADDRESS", default_value = "127.0.0.1:8090")]
        listen: SocketAddr,
        /// The same number gives the same prices
        #[arg(long, value_name = "NUMBER", default_value_t = 1)]
        seed: u64,
        /// What each account begins with
        #[arg(long, value_name = "DOLLARS", default_value = "100000")]
        cash: Decimal,
        /// Requests that an account may make in a minute, 0 for no limit; without it, as many as at the broker
        #[arg(long, value_name = "REQUESTS")]
        rate: Option<u32>,
    },
}

/// Does what the arguments say.
pub async fn run() -> ExitCode {
    let cli = match Cli::try_parse() {
        Ok(cli) => cli,
        Err(error) => {
            // Where nobody reads, there is nobody to tell.
            let _ = error.print();
            return if error.use_stderr() {
                EX_USAGE.into()
            } else {
                ExitCode::SUCCESS
            };
        }
    };
    if cli.with_parent {
        // It is a kindness to whoever cleans up.
        let _ = set_parent_process_death_signal(Some(Signal::TERM));
    }
    let result = match cli.command {
        Command::Serve(ConfigArg { config }) => {
            let work = serve::serve(&config, |address| {
                print_listen_address("orders are taken", address);
                // Without systemd, nobody waits for it.
                let _ = sd_notify::notify(&[sd_notify::NotifyState::Ready]);
            });
            Box::pin(run_until_signal(async { Ok(work.await?) })).await
        }
        Command::Exchange {
            listen,
            seed,
            cash,
            rate: requests_per_minute,
        } => {
            let settings = exchange::ExchangeConfig {
                seed,
                cash,
                requests_per_minute,
            };
            let announce = |address| print_listen_address("play money is traded", address);
            let work = exchange::serve(listen, settings, announce);
            let failed = |error| format!("cannot listen on {listen}: {error}");
            run_until_signal(async { Ok(work.await.map_err(failed)?) }).await
        }
        Command::Reload(ConfigArg { config }) => api_client::reload(&config).await,
        Command::Check(ConfigArg { config }) => check::check(&config).await,
        Command::Account(command) => account::account(*command).await,
        Command::Login { account, config } => api_client::login(&config.config, &account).await,
        Command::Order(order) => api_client::order(*order).await,
        Command::Why { order, config } => api_client::print_history(&config.config, &order).await,
        Command::Trades(options) => trades::trades(options).await,
        Command::Validate(options) => validate::validate(options).await,
        Command::Stress(options) => stress::stress(options).await,
        Command::Drill {
            account,
            symbol,
            config,
        } => drill::drill(&config.config, &account, &symbol).await,
        Command::Onboard { user, config } => onboard::onboard(&config.config, &user).await,
        Command::Flatten(options) => flatten::flatten(options).await,
        Command::Halt {
            cancel,
            account,
            config,
        } => flatten::halt(&config.config, account, cancel).await,
        Command::Resume { account, config } => flatten::resume(&config.config, account).await,
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(CliError(code, message)) => {
            log::fatal(&message);
            code.into()
        }
    }
}

#[expect(
    clippy::print_stdout,
    reason = "whoever started it on port 0 reads it here"
)]
fn print_listen_address(what: &str, address: SocketAddr) {
    println!("{what} at http://{address}");
}

/// Works until SIGTERM or Ctrl-C.
async fn run_until_signal(
    work: impl Future<Output = Result<(), CliError>>,
) -> Result<(), CliError> {
    let mut terminate = signal(SignalKind::terminate()).map_err(|error| error.to_string())?;
    tokio::select! {
        result = work => result,
        _ = terminate.recv() => Ok(()),
        _ = tokio::signal::ctrl_c() => Ok(()),
    }
}

#[cfg(test)]
mod golden {
    use clap::CommandFactory;
    use tidings_bounds::golden::{assert_snapshot, list_arguments};

    #[test]
    fn commands_and_flags_are_unchanged() {
        assert_snapshot("trader-commands", &list_arguments(&super::Cli::command()));
    }
}
