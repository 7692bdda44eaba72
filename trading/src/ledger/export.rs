//! PURE: exports a statement as JSON or CSV, row by row.

use std::io::{self, Write};

use rust_decimal::Decimal;
use serde::Serialize;
use tidings_trading_common::instrument::AssetClass;

use super::{AccountStatement, LedgerEntry, Trade, new_york_date};
use crate::{
    fees::{BrokerCharge, ChargeKind, TradeFee},
    order_json::format_timestamp,
    responses::{Amount, ChargeBody, InstrumentBody, TotalsBody, TradeBody, to_json},
};

/// CSV header. Consumers rely on column positions, so add new columns at the end.
const CSV_COLUMNS: [&str; 19] = [
    "date",
    "time",
    "account",
    "symbol",
    "side",
    "quantity",
    "price",
    "amount",
    "profit",
    "elsewhere",
    "order",
    "trade",
    "fee",
    "net_profit",
    "charge",
    "asset_class",
    "currency",
    "multiplier",
    "note",
];

impl LedgerEntry {
    /// Returns the trade's fee, if the broker reports fees per trade.
    fn reported_fee(&self) -> Option<Decimal> {
        match self.trade.fee {
            TradeFee::Reported(fee) => Some(fee),
            TradeFee::Unknown | TradeFee::IncludedInDailyCharge => None,
        }
    }

    /// Returns the profit after fees, if the fees can be attributed to this trade.
    fn trade_net_pnl(&self) -> Option<Decimal> {
        self.net_pnl
            .filter(|_| self.trade.fee != TradeFee::IncludedInDailyCharge)
    }
}

fn ledger_entry_json(entry: &LedgerEntry) -> TradeBody {
    let trade = &entry.trade;
    TradeBody {
        trade_id: trade.id.clone(),
        order_id: trade.public_order_id().to_owned(),
        time: format_timestamp(trade.traded_at),
        date: new_york_date(trade.traded_at).to_string(),
        symbol: trade.symbol.clone(),
        side: trade.side.name().to_owned(),
        quantity: Amount::from(trade.quantity),
        price: Amount::from(rounded_price(trade)),
        amount: trade_notional_value(trade).map(Amount::from),
        profit: entry.realized_pnl.map(Amount::from),
        is_external: trade.was_placed_externally(),
        fee: entry.reported_fee().map(Amount::from),
        net_profit: entry.trade_net_pnl().map(Amount::from),
        note: entry.unknown_pnl_reason.map(|reason| reason.to_string()),
        instrument: InstrumentBody::unless_us_stock(&trade.instrument),
    }
}

/// Returns the type, symbol and amount of an account-level charge, or `None` for a per-trade fee.
fn charge_type_symbol_and_amount(charge: &BrokerCharge) -> Option<(&str, Option<&str>, Decimal)> {
    match &charge.kind {
        ChargeKind::AccountLevel { fee_type, symbol } => {
            // A reversed charge has an amount of zero.
            let fee = charge.fee.filter(|fee| !fee.is_zero())?;
            Some((fee_type, symbol.as_deref(), fee))
        }
        ChargeKind::PerExecution { .. } => None,
    }
}

impl AccountStatement {
    /// Writes the totals, trades and account-level charges as JSON.
    pub(crate) fn write_json(&self, out: &mut impl Write) -> io::Result<()> {
        let totals = serde_json::to_string(&self.totals_json())?;
        write!(out, "{},\"trades\":", &totals[..totals.len() - 1])?;
        write_json_array(out, self.entries.iter().map(ledger_entry_json))?;
        out.write_all(b",\"charges\":")?;
        let charges = self.charges.iter().filter_map(|charge| {
            let (kind, symbol, fee) = charge_type_symbol_and_amount(charge)?;
            Some(ChargeBody {
                charge_id: charge.id.clone(),
                date: new_york_date(charge.charged_at).to_string(),
                kind: kind.to_owned(),
                symbol: symbol.map(str::to_owned),
                fee: Amount::from(fee),
            })
        });
        write_json_array(out, charges)?;
        out.write_all(b",\"unreadableRows\":")?;
        write_json_array(out, self.gaps.iter().map(|gap| &gap.fill.description))?;
        out.write_all(b"}")
    }

    fn totals_json(&self) -> TotalsBody {
        let (entries, charges) = (self.entries.iter(), self.charges.iter());
        let account_fees = sum_if_all_known(
            charges
                .filter_map(charge_type_symbol_and_amount)
                .map(|(.., fee)| Some(fee)),
        );
        let fees = entries
            .clone()
            .map(|entry| entry.trade.fee.amount_charged_to_trade());
        let fee = sum_if_all_known(fees.chain([account_fees]));
        let closing = entries.clone().filter(|entry| entry.realized_pnl.is_some());
        let net = closing.clone().map(|entry| entry.net_pnl);
        let net = fee.and(sum_if_all_known(net.chain([account_fees.map(|fee| -fee)])));
        TotalsBody {
            profit: sum_if_all_known(closing.map(|entry| entry.realized_pnl)).map(Amount::from),
            unknown_profits: entries
                .filter(|entry| entry.unknown_pnl_reason.is_some())
                .count(),
            fee: fee.map(Amount::from),
            net_profit: net.map(Amount::from),
        }
    }

    /// Writes RFC 4180 CSV. A day's charges follow its trades, and unreadable fills come last.
    pub(crate) fn write_csv(&self, out: &mut impl Write) -> io::Result<()> {
        write!(out, "{}\r\n", CSV_COLUMNS.join(","))?;
        let mut charges: Vec<&BrokerCharge> = self.charges.iter().collect();
        charges.sort_by_key(|charge| new_york_date(charge.charged_at));
        let mut charges = charges.into_iter().peekable();
        for entry in &self.entries {
            while let Some(charge) = charges
                .next_if(|it| new_york_date(it.charged_at) < new_york_date(entry.trade.traded_at))
            {
                self.write_charge_csv_row(out, charge)?;
            }
            self.write_trade_csv_row(out, entry)?;
        }
        charges.try_for_each(|charge| self.write_charge_csv_row(out, charge))?;
        for gap in &self.gaps {
            let fields = CSV_COLUMNS.map(|column| match column {
                "account" => escape_csv_field(&self.account_name),
                "note" => escape_csv_field(&gap.fill.description),
                _ => String::new(),
            });
            write!(out, "{}\r\n", fields.join(","))?;
        }
        Ok(())
    }

    fn write_trade_csv_row(&self, out: &mut impl Write, entry: &LedgerEntry) -> io::Result<()> {
        let optional = |value: Option<Decimal>| value.map(format_csv_number).unwrap_or_default();
        let (trade, instrument) = (&entry.trade, &entry.trade.instrument);
        let fields: [String; CSV_COLUMNS.len()] = [
            new_york_date(trade.traded_at).to_string(),
            format_timestamp(trade.traded_at),
            escape_csv_field(&self.account_name),
            escape_csv_field(&trade.symbol),
            trade.side.name().to_owned(),
            format_csv_number(trade.quantity),
            format_csv_number(rounded_price(trade)),
            optional(trade_notional_value(trade)),
            optional(entry.realized_pnl),
            if trade.was_placed_externally() {
                "yes"
            } else {
                "no"
            }
            .to_owned(),
            escape_csv_field(trade.public_order_id()),
            escape_csv_field(&trade.id),
            optional(entry.reported_fee()),
            optional(entry.trade_net_pnl()),
            String::new(),
            instrument.asset_class.name().to_owned(),
            escape_csv_field(instrument.currency_if_known().unwrap_or_default()),
            optional(instrument.contract_multiplier),
            (entry.unknown_pnl_reason)
                .map_or_else(String::new, |reason| escape_csv_field(&reason.to_string())),
        ];
        write!(out, "{}\r\n", fields.join(","))
    }

    fn write_charge_csv_row(&self, out: &mut impl Write, charge: &BrokerCharge) -> io::Result<()> {
        let Some((kind, symbol, fee)) = charge_type_symbol_and_amount(charge) else {
            return Ok(());
        };
        let fields = CSV_COLUMNS.map(|column| match column {
            "date" => new_york_date(charge.charged_at).to_string(),
            "account" => escape_csv_field(&self.account_name),
            "symbol" => escape_csv_field(symbol.unwrap_or_default()),
            "fee" => format_csv_number(fee),
            "charge" => escape_csv_field(kind),
            _ => String::new(),
        });
        write!(out, "{}\r\n", fields.join(","))
    }
}

fn write_json_array(
    out: &mut impl Write,
    rows: impl Iterator<Item = impl Serialize>,
) -> io::Result<()> {
    out.write_all(b"[")?;
    for (index, row) in rows.map(to_json).enumerate() {
        write!(out, "{}{row}", if index == 0 { "" } else { "," })?;
    }
    out.write_all(b"]")
}

/// Sums the terms. Returns `None` if one is unknown or the sum overflows.
fn sum_if_all_known(mut terms: impl Iterator<Item = Option<Decimal>>) -> Option<Decimal> {
    terms.try_fold(Decimal::ZERO, |sum, term| sum.checked_add(term?))
}

fn rounded_price(trade: &Trade) -> Decimal {
    trade.price().round_dp(6).normalize()
}

fn trade_notional_value(trade: &Trade) -> Option<Decimal> {
    let has_no_multiplier = matches!(
        trade.instrument.asset_class,
        AssetClass::Stock | AssetClass::Crypto
    );
    let multiplier = trade
        .instrument
        .contract_multiplier
        .or(has_no_multiplier.then_some(Decimal::ONE))?;
    Some(trade.cost.saturating_mul(multiplier).round_dp(6))
}

fn format_csv_number(number: Decimal) -> String {
    number.normalize().to_string()
}

/// Escapes a CSV field against formula injection. A spreadsheet may split on any common separator,
/// so every part that looks like a formula gets a leading apostrophe.
fn escape_csv_field(text: &str) -> String {
    const SEPARATORS: [char; 7] = [',', ';', '|', '\t', '\r', '\n', ' '];
    let mut escaped = String::new();
    for part in text.split_inclusive(SEPARATORS) {
        if part
            .trim_start_matches('"')
            .starts_with(['=', '+', '-', '@'])
        {
            escaped.push('\'');
        }
        escaped.push_str(part);
    }
    match escaped != text || text.contains(SEPARATORS) || text.contains('"') {
        true => format!("\"{}\"", escaped.replace('"', "\"\"")),
        false => escaped,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::Value;
    use tidings_trading_common::order_types::Side;

    use super::{super::tests::build_trade, *};

    fn render_statement(entry: LedgerEntry, charges: &[BrokerCharge], is_csv: bool) -> String {
        let statement = AccountStatement {
            account_name: "ann".into(),
            entries: vec![entry],
            charges: charges.to_vec(),
            gaps: Vec::new(),
        };
        let mut out = Vec::new();
        match is_csv {
            true => statement.write_csv(&mut out).unwrap(),
            false => statement.write_json(&mut out).unwrap(),
        }
        String::from_utf8(out).unwrap()
    }

    fn build_account_charge(fee: i64) -> BrokerCharge {
        BrokerCharge {
            id: fee.to_string(),
            charged_at: 1_798_740_000_000,
            fee: Some(fee.into()),
            kind: ChargeKind::AccountLevel {
                fee_type: "=TAF".into(),
                symbol: None,
            },
        }
    }

    #[test]
    fn daily_charge_has_own_row_and_counts_in_totals() {
        let entry = |fee| {
            let mut trade = build_trade(1_798_740_000_001, Side::Sell, 1, 100);
            trade.fee = fee;
            let (realized_pnl, net_pnl) = (
                Some(9.into()),
                fee.amount_charged_to_trade().map(|_| 9.into()),
            );
            LedgerEntry {
                realized_pnl,
                net_pnl,
                ..trade.into()
            }
        };
        // The second charge was reversed.
        let charges = [build_account_charge(2), build_account_charge(0)];
        let totals = |fee| {
            let body: Value =
                serde_json::from_str(&render_statement(entry(fee), &charges, false)).unwrap();
            assert_eq!(body["charges"].as_array().map(Vec::len), Some(1));
            assert_eq!(body["trades"][0]["netProfit"], Value::Null);
            [&body["profit"], &body["fee"], &body["netProfit"]].map(Value::as_f64)
        };
        assert_eq!(
            totals(TradeFee::IncludedInDailyCharge),
            [Some(9.0), Some(2.0), Some(7.0)]
        );
        assert_eq!(totals(TradeFee::Unknown), [Some(9.0), None, None]);
        let table = render_statement(entry(TradeFee::IncludedInDailyCharge), &charges, true);
        let rows: Vec<&str> = table.lines().collect();
        assert_eq!(rows.len(), 3);
        assert!(rows[1].ends_with(",,,,stock,USD,,"), "{table}");
        assert_eq!(rows[2], "2026-12-31,,ann,,,,,,,,,,2,,\"'=TAF\",,,,");
        let columns = |row: &str| row.split(',').count();
        assert!(rows.iter().all(|row| columns(row) == 19), "{table}");
    }

    #[test]
    fn csv_escapes_formulas_and_uses_new_york_dates() {
        let mut odd = build_trade(1_798_765_200_000, Side::Sell, 1, 100);
        odd.order_id = "=1+1\",2".into();
        odd.fee = TradeFee::Reported(Decimal::new(101, 2));
        let entry = LedgerEntry {
            realized_pnl: Some((-5).into()),
            ..odd.into()
        };
        let table = render_statement(entry, &[], true);
        let line = table.split("\r\n").nth(1).unwrap();
        // In UTC it is already the next year.
        assert!(
            line.starts_with("2026-12-31,2027-01-01T01:00:00.000Z,ann,AAPL,sell,1,100,100,-5,no,"),
            "{line}"
        );
        assert!(line.contains(",\"'=1+1\"\",2\","), "{line}");
        assert_eq!(table.matches("\r\n").count(), 2);
        for formula in ["+1", "-1", "@a", "=1"] {
            assert_eq!(escape_csv_field(formula), format!("\"'{formula}\""));
            for separator in [",", ";", "|", "\t", " "] {
                let field = escape_csv_field(&format!("a{separator}{formula}"));
                assert_eq!(field, format!("\"a{separator}'{formula}\""));
            }
        }
        assert_eq!(escape_csv_field("\t=1"), "\"\t'=1\"");
        assert_eq!(escape_csv_field("BRK.B"), "BRK.B");
    }
}
