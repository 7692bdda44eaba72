//! The `trades` command, which lists trades or exports them as CSV.

use clap::Args;

use super::{
    CliError, ConfigArg,
    api_client::{download_response_body, encode_path_segment, format_amount},
};
use crate::responses::StatementBody;

#[derive(Args)]
pub(super) struct TradesArgs {
    /// Account name
    #[arg(long, value_name = "NAME")]
    account: String,
    /// Only trades of this year, in New York time (default: all years)
    #[arg(long, value_name = "YEAR")]
    year: Option<i32>,
    /// Print CSV, for spreadsheets and tax reporting
    #[arg(long)]
    csv: bool,
    #[command(flatten)]
    config: ConfigArg,
}

pub(super) async fn run_trades_command(options: TradesArgs) -> Result<(), CliError> {
    let config = &options.config.config;
    let year = options.year.map(|year| format!("&year={year}"));
    let format = if options.csv { "csv" } else { "json" };
    let path = format!(
        "accounts/{}/trades?format={format}{}",
        encode_path_segment(&options.account),
        year.unwrap_or_default()
    );
    if options.csv {
        return download_response_body(config, &path, &mut std::io::stdout()).await;
    }
    let mut body = Vec::new();
    download_response_body(config, &path, &mut body).await?;
    let found: StatementBody = serde_json::from_slice(&body).map_err(|error| error.to_string())?;
    for trade in found.trades {
        let profit = format_amount(", profit ", trade.profit);
        let fee = format_amount(", fee ", trade.fee);
        let external = if trade.is_external {
            ", placed externally"
        } else {
            ""
        };
        let note = trade.note.map(|note| format!(" ({note})"));
        let note = note.unwrap_or_default();
        outln!(
            "{}  {} {} {} at {}{profit}{fee}{external}{note}",
            trade.date,
            trade.side,
            trade.quantity,
            trade.symbol,
            trade.price
        );
    }
    for charge in found.charges {
        outln!("{}  fee {} ({})", charge.date, charge.fee, charge.kind);
    }
    for row in found.unreadable_rows {
        outln!("a trade may be missing: {row}");
    }
    outln!("total profit: {}", format_amount("", found.totals.profit));
    if let count @ 1.. = found.totals.unknown_profits {
        outln!("trades with unknown profit, not included in the total: {count}");
    }
    match found.totals.net_profit {
        None => outln!("after fees: unknown, because the broker has not reported all fees"),
        Some(net) => outln!("after fees: {net}"),
    }
    Ok(())
}
