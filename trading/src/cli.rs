//! Command-line interface of `tidings-trader`.

use std::{net::SocketAddr, path::PathBuf, process::ExitCode};

use clap::{Args, CommandFactory, FromArgMatches, Parser, Subcommand};
use rust_decimal::Decimal;
use tidings_common::stop_signals::StopSignals;

use crate::{
    log,
    serve::{self, ServeError},
    settings::SettingsError,
};

/// Prints a line to standard output, ignoring errors such as a pipe closed by `head`.
macro_rules! outln {
    ($($text:tt)*) => {{
        use std::io::Write as _;
        // Names and reasons are untrusted, so escape control and bidirectional characters.
        for line in format!($($text)*).split('\n') {
            let _ = writeln!(std::io::stdout(), "{}", tidings_common::log_line::escape(line));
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
mod service;
mod staging;
mod stress;
mod trades;
mod validate;

/// Exit code for invalid usage or settings, from `sysexits.h`.
const USAGE_ERROR_EXIT_CODE: u8 = 64;

/// Exit code and message of a failed command.
struct CliError(u8, String);

impl From<String> for CliError {
    fn from(message: String) -> Self {
        Self(1, message)
    }
}

impl From<SettingsError> for CliError {
    fn from(error: SettingsError) -> Self {
        Self(USAGE_ERROR_EXIT_CODE, error.to_string())
    }
}

impl From<ServeError> for CliError {
    fn from(error: ServeError) -> Self {
        match error {
            ServeError::InvalidSettings(error) => error.into(),
            other => other.to_string().into(),
        }
    }
}

/// Sends orders to brokers, and includes a simulated exchange for testing.
#[derive(Parser)]
#[command(name = "tidings-trader", version, max_term_width = 100)]
struct Cli {
    /// Exit when the parent process exits
    #[arg(long, global = true, hide = true)]
    with_parent: bool,
    #[command(subcommand)]
    command: Command,
}

/// The `--config` option.
#[derive(Args)]
struct ConfigArg {
    /// Path of the settings file (see docs/trading.md)
    #[arg(long, value_name = "FILE", default_value = service::SERVICE_CONFIG_PATH)]
    config: PathBuf,
}

#[derive(Subcommand)]
enum Command {
    /// Run the trader: accept orders and send them to brokers
    Serve(ConfigArg),
    /// Make the running trader reload its settings: accounts, keys and notifications
    Reload(ConfigArg),
    /// Check the settings and the connections to the brokers and the gateway
    Check(ConfigArg),
    /// List, add, re-key, disconnect and remove accounts while the trader runs
    #[command(subcommand)]
    Account(Box<account::AccountCommand>),
    /// Log in to an account's broker (Schwab, or Alpaca with OAuth)
    Login {
        /// Account name
        account: String,
        #[command(flatten)]
        config: ConfigArg,
    },
    /// Place, list, replace and cancel orders
    #[command(subcommand)]
    Order(Box<api_client::OrderCommand>),
    /// Show an order's event history, with the evidence for each step
    Why {
        #[command(flatten)]
        order: api_client::OrderSelector,
        #[command(flatten)]
        config: ConfigArg,
    },
    /// List trades with realized profit and loss; --csv exports them for tax reporting
    Trades(trades::TradesArgs),
    /// Place a trial order of each type at each broker, and write a report
    Validate(validate::ValidateArgs),
    /// Load-test a broker at its rate limit, and report success rate and latency
    Stress(stress::StressArgs),
    /// Test crash recovery: kill a temporary trader mid-order, on a paper or simulated account
    Drill {
        /// Account name
        account: String,
        /// Stock to buy and sell
        #[arg(long, default_value = "AAPL")]
        symbol: String,
        #[command(flatten)]
        config: ConfigArg,
    },
    /// Show which setup steps a user has completed on the way to a first trade
    Onboard {
        /// User id, as known to the gateway
        user: String,
        #[command(flatten)]
        config: ConfigArg,
    },
    /// Cancel all open orders of an account and close all its positions with market orders
    Flatten(flatten::FlattenArgs),
    /// Stop sending new orders until `resume`; cancels are still sent
    Halt {
        /// Also cancel all open orders, including those placed outside the trader
        #[arg(long)]
        cancel: bool,
        /// Halt only this account (default: all accounts)
        #[arg(long, value_name = "NAME")]
        account: Option<String>,
        #[command(flatten)]
        config: ConfigArg,
    },
    /// Resume sending orders after a halt
    Resume {
        /// Lift the halt of this account (default: lift the halt of all accounts)
        #[arg(long, value_name = "NAME")]
        account: Option<String>,
        #[command(flatten)]
        config: ConfigArg,
    },
    /// Run a simulated exchange that serves all three brokers' APIs, moves prices and fills orders
    #[command(
        after_long_help = "Any key and secret open a separate account with simulated money. To connect a client:
  APCA_API_BASE_URL=http://127.0.0.1:8090            the Go, Node and Python clients
  TradingClient(key, secret, url_override=\"http://127.0.0.1:8090\")      alpaca-py

See docs/exchange.md for the other brokers, setting prices and injecting faults."
    )]
    Exchange {
        /// Address to listen on
        #[arg(long, value_name = "ADDRESS", default_value = "127.0.0.1:8090")]
        listen: SocketAddr,
        /// Random seed; the same seed gives the same prices
        #[arg(long, value_name = "NUMBER", default_value_t = 1)]
        seed: u64,
        /// Starting cash of each account
        #[arg(long, value_name = "DOLLARS", default_value = "100000")]
        cash: Decimal,
        /// Requests allowed per account and minute, 0 for no limit (default: the real broker's
        /// limit)
        #[arg(long, value_name = "REQUESTS")]
        rate: Option<u32>,
    },
}

/// Parses the command line and runs the command.
pub async fn run() -> ExitCode {
    let parsed = Cli::command()
        .long_version(tidings_common::version::long_version())
        .try_get_matches()
        .and_then(|matches| Ok((Cli::from_arg_matches(&matches)?, matches)));
    let (cli, matches) = match parsed {
        Ok(parsed) => parsed,
        Err(error) => {
            log::print_usage(&error);
            return if error.use_stderr() {
                USAGE_ERROR_EXIT_CODE.into()
            } else {
                ExitCode::SUCCESS
            };
        }
    };
    if let Some(result) = service::run_as_service_if_root(&matches) {
        return result.unwrap_or_else(|error| {
            log::print_fatal_error(&error.to_string());
            ExitCode::FAILURE
        });
    }
    log::init();
    if cli.with_parent {
        // Best effort: this only avoids leaving a stray process.
        let _ = tidings_util::os::terminate_with_parent();
    }
    let result = match cli.command {
        Command::Serve(ConfigArg { config }) => {
            let work = serve::serve(&config, |address| {
                print_listen_address("accepting orders", address);
                tidings_common::service::notify_systemd(&[sd_notify::NotifyState::Ready]);
            });
            Box::pin(run_until_shutdown_signal(async { Ok(work.await?) })).await
        }
        Command::Exchange {
            listen,
            seed: price_seed,
            cash: initial_cash,
            rate: requests_per_minute,
        } => {
            let settings = tidings_exchange::ExchangeConfig {
                price_seed,
                initial_cash,
                requests_per_minute,
            };
            let announce = |address| print_listen_address("simulated exchange listening", address);
            let work = tidings_exchange::serve(listen, settings, announce);
            let failed = |error| format!("cannot listen on {listen}: {error}");
            run_until_shutdown_signal(async { Ok(work.await.map_err(failed)?) }).await
        }
        Command::Reload(ConfigArg { config }) => api_client::run_reload_command(&config).await,
        Command::Check(ConfigArg { config }) => check::run_check_command(&config).await,
        Command::Account(command) => account::run_account_command(*command).await,
        Command::Login { account, config } => {
            api_client::run_login_command(&config.config, &account).await
        }
        Command::Order(order) => api_client::run_order_command(*order).await,
        Command::Why { order, config } => {
            api_client::print_order_history(&config.config, &order).await
        }
        Command::Trades(options) => trades::run_trades_command(options).await,
        Command::Validate(options) => validate::run_validate_command(options).await,
        Command::Stress(options) => stress::run_stress_command(options).await,
        Command::Drill {
            account,
            symbol,
            config,
        } => drill::run_crash_recovery_drill(&config.config, &account, &symbol).await,
        Command::Onboard { user, config } => {
            onboard::print_onboarding_checklist(&config.config, &user).await
        }
        Command::Flatten(options) => flatten::run_flatten_command(options).await,
        Command::Halt {
            cancel,
            account,
            config,
        } => flatten::run_halt_command(&config.config, account, cancel).await,
        Command::Resume { account, config } => {
            flatten::run_resume_command(&config.config, account).await
        }
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(CliError(code, message)) => {
            log::print_fatal_error(&message);
            code.into()
        }
    }
}

#[expect(
    clippy::print_stdout,
    reason = "a parent process that passed port 0 reads the address from stdout"
)]
fn print_listen_address(what: &str, address: SocketAddr) {
    println!("{what} at http://{address}");
}

/// Runs `work` until it finishes, or until SIGTERM or Ctrl-C.
async fn run_until_shutdown_signal(
    work: impl Future<Output = Result<(), CliError>>,
) -> Result<(), CliError> {
    let mut signals = StopSignals::new().map_err(|error| error.to_string())?;
    tokio::select! {
        result = work => result,
        () = signals.wait_for_stop() => Ok(()),
    }
}

#[cfg(test)]
mod golden {
    use clap::CommandFactory;
    use tidings_test_support::golden::{assert_matches_golden_file, list_cli_arguments};

    #[test]
    fn commands_and_flags_are_unchanged() {
        assert_matches_golden_file(
            "trader-commands",
            &list_cli_arguments(&super::Cli::command()),
        );
    }
}
