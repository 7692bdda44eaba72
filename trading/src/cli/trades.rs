//! The `trades` command, which lists trades or exports them as CSV.

use clap::Args;
use serde_json::Value;

use super::{
    CliError, ConfigArg,
    api_client::{download_response_body, encode_path_segment, format_json_value},
};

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
    let found: Value = serde_json::from_slice(&body).map_err(|error| error.to_string())?;
    for trade in found["trades"].as_array().into_iter().flatten() {
        let part = |name: &str| format_json_value(&trade[name]);
        let profit = match &trade["profit"] {
            Value::Null => String::new(),
            profit => format!(", profit {}", format_json_value(profit)),
        };
        let fee = match &trade["fee"] {
            Value::Null => String::new(),
            fee => format!(", fee {}", format_json_value(fee)),
        };
        let external = if trade["elsewhere"] == true {
            ", placed externally"
        } else {
            ""
        };
        let note = trade["note"].as_str().map(|note| format!(" ({note})"));
        let note = note.unwrap_or_default();
        outln!(
            "{}  {} {} {} at {}{profit}{fee}{external}{note}",
            part("date"),
            part("side"),
            part("quantity"),
            part("symbol"),
            part("price")
        );
    }
    for charge in found["charges"].as_array().into_iter().flatten() {
        let part = |name: &str| format_json_value(&charge[name]);
        outln!("{}  fee {} ({})", part("date"), part("fee"), part("kind"));
    }
    outln!("total profit: {}", format_json_value(&found["profit"]));
    if let Some(count @ 1..) = found["unknownProfits"].as_u64() {
        outln!("trades with unknown profit, not included in the total: {count}");
    }
    match &found["netProfit"] {
        Value::Null => outln!("after fees: unknown, because the broker has not reported all fees"),
        net => outln!("after fees: {}", format_json_value(net)),
    }
    Ok(())
}
