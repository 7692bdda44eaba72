//! PURE: exports a statement as JSON or CSV, row by row.

use std::io::{self, Write};

use rust_decimal::Decimal;
use serde_json::{Value, json};

use super::{LedgerEntry, Statement, Trade, trading_day};
use crate::{
    fees::{Charge, ChargeKind, Fee},
    instrument::AssetClass,
    json_fields::decimal_to_json,
    order_json::format_timestamp,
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
            Fee::Reported(fee) => Some(fee),
            Fee::Unknown | Fee::InDailyCharge => None,
        }
    }

    /// Returns the profit after fees, if the fees can be attributed to this trade.
    fn trade_net_pnl(&self) -> Option<Decimal> {
        self.net_pnl
            .filter(|_| self.trade.fee != Fee::InDailyCharge)
    }
}

fn entry_json(entry: &LedgerEntry) -> Value {
    let trade = &entry.trade;
    let mut row = json!({
        "tradeId": trade.id,
        "orderId": trade.order,
        "time": format_timestamp(trade.at),
        "date": trading_day(trade.at).to_string(),
        "symbol": trade.symbol,
        "side": trade.side.name(),
        "quantity": decimal_to_json(trade.quantity),
        "price": decimal_to_json(rounded_price(trade)),
        "amount": trade_amount(trade).map(decimal_to_json),
        "profit": entry.realized_pnl.map(decimal_to_json),
        "elsewhere": trade.is_external,
        "fee": entry.reported_fee().map(decimal_to_json),
        "netProfit": entry.trade_net_pnl().map(decimal_to_json),
        "note": entry.unknown_pnl_reason.map(|reason| reason.to_string()),
    });
    trade.instrument.add_to_json(&mut row);
    row
}

/// Returns the type, symbol and amount of an account-level charge, or `None` for a per-trade fee.
fn account_charge(charge: &Charge) -> Option<(&str, Option<&str>, Decimal)> {
    match &charge.reason {
        ChargeKind::Account { kind, symbol } => {
            // A reversed charge has an amount of zero.
            let fee = charge.fee.filter(|fee| !fee.is_zero())?;
            Some((kind, symbol.as_deref(), fee))
        }
        ChargeKind::Execution { .. } => None,
    }
}

impl Statement {
    /// Writes the totals, trades and account-level charges as JSON.
    pub(crate) fn write_json(&self, out: &mut impl Write) -> io::Result<()> {
        let totals = self.totals().to_string();
        write!(out, "{},\"trades\":", &totals[..totals.len() - 1])?;
        write_array(out, self.entries.iter().map(entry_json))?;
        out.write_all(b",\"charges\":")?;
        let charges = self.charges.iter().filter_map(|charge| {
            let (kind, symbol, fee) = account_charge(charge)?;
            Some(json!({
                "chargeId": charge.id,
                "date": trading_day(charge.at).to_string(),
                "kind": kind,
                "symbol": symbol,
                "fee": decimal_to_json(fee),
            }))
        });
        write_array(out, charges)?;
        out.write_all(b"}")
    }

    fn totals(&self) -> Value {
        let (entries, charges) = (self.entries.iter(), self.charges.iter());
        let account_fees = sum(charges
            .filter_map(account_charge)
            .map(|(.., fee)| Some(fee)));
        let fees = entries.clone().map(|entry| entry.trade.fee.trade_amount());
        let fee = sum(fees.chain([account_fees]));
        let closing = entries.clone().filter(|entry| entry.realized_pnl.is_some());
        let net = closing.clone().map(|entry| entry.net_pnl);
        let net = fee.and(sum(net.chain([account_fees.map(|fee| -fee)])));
        json!({
            "profit": sum(closing.map(|entry| entry.realized_pnl)).map(decimal_to_json),
            "unknownProfits": entries.filter(|entry| entry.unknown_pnl_reason.is_some()).count(),
            "fee": fee.map(decimal_to_json),
            "netProfit": net.map(decimal_to_json),
        })
    }

    /// Writes RFC 4180 CSV. A day's charges follow its trades.
    pub(crate) fn write_csv(&self, out: &mut impl Write) -> io::Result<()> {
        write!(out, "{}\r\n", CSV_COLUMNS.join(","))?;
        let mut charges: Vec<&Charge> = self.charges.iter().collect();
        charges.sort_by_key(|charge| trading_day(charge.at));
        let mut charges = charges.into_iter().peekable();
        for entry in &self.entries {
            while let Some(charge) =
                charges.next_if(|it| trading_day(it.at) < trading_day(entry.trade.at))
            {
                self.write_charge(out, charge)?;
            }
            self.write_trade(out, entry)?;
        }
        charges.try_for_each(|charge| self.write_charge(out, charge))
    }

    fn write_trade(&self, out: &mut impl Write, entry: &LedgerEntry) -> io::Result<()> {
        let optional = |value: Option<Decimal>| value.map(csv_number).unwrap_or_default();
        let (trade, instrument) = (&entry.trade, &entry.trade.instrument);
        let fields: [String; CSV_COLUMNS.len()] = [
            trading_day(trade.at).to_string(),
            format_timestamp(trade.at),
            csv_field(&self.account),
            csv_field(&trade.symbol),
            trade.side.name().to_owned(),
            csv_number(trade.quantity),
            csv_number(rounded_price(trade)),
            optional(trade_amount(trade)),
            optional(entry.realized_pnl),
            if trade.is_external { "yes" } else { "no" }.to_owned(),
            csv_field(&trade.order),
            csv_field(&trade.id),
            optional(entry.reported_fee()),
            optional(entry.trade_net_pnl()),
            String::new(),
            instrument.class.name().to_owned(),
            csv_field(instrument.known_currency().unwrap_or_default()),
            optional(instrument.multiplier),
            (entry.unknown_pnl_reason)
                .map_or_else(String::new, |reason| csv_field(&reason.to_string())),
        ];
        write!(out, "{}\r\n", fields.join(","))
    }

    fn write_charge(&self, out: &mut impl Write, charge: &Charge) -> io::Result<()> {
        let Some((kind, symbol, fee)) = account_charge(charge) else {
            return Ok(());
        };
        let fields = CSV_COLUMNS.map(|column| match column {
            "date" => trading_day(charge.at).to_string(),
            "account" => csv_field(&self.account),
            "symbol" => csv_field(symbol.unwrap_or_default()),
            "fee" => csv_number(fee),
            "charge" => csv_field(kind),
            _ => String::new(),
        });
        write!(out, "{}\r\n", fields.join(","))
    }
}

fn write_array(out: &mut impl Write, rows: impl Iterator<Item = Value>) -> io::Result<()> {
    out.write_all(b"[")?;
    for (index, row) in rows.enumerate() {
        write!(out, "{}{row}", if index == 0 { "" } else { "," })?;
    }
    out.write_all(b"]")
}

/// Sums the terms. Returns `None` if one is unknown or the sum overflows.
fn sum(mut terms: impl Iterator<Item = Option<Decimal>>) -> Option<Decimal> {
    terms.try_fold(Decimal::ZERO, |sum, term| sum.checked_add(term?))
}

fn rounded_price(trade: &Trade) -> Decimal {
    trade.price().round_dp(6).normalize()
}

fn trade_amount(trade: &Trade) -> Option<Decimal> {
    let has_no_multiplier = matches!(
        trade.instrument.class,
        AssetClass::Stock | AssetClass::Crypto
    );
    let multiplier = trade
        .instrument
        .multiplier
        .or(has_no_multiplier.then_some(Decimal::ONE))?;
    Some(trade.cost.saturating_mul(multiplier).round_dp(6))
}

fn csv_number(number: Decimal) -> String {
    number.normalize().to_string()
}

/// Escapes a CSV field against formula injection. A spreadsheet may split on any common separator,
/// so every part that looks like a formula gets a leading apostrophe.
fn csv_field(text: &str) -> String {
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
    use super::{super::tests::trade, *};
    use crate::order_types::Side;

    fn render(entry: LedgerEntry, charges: &[Charge], is_csv: bool) -> String {
        let statement = Statement {
            account: "ann".into(),
            entries: vec![entry],
            charges: charges.to_vec(),
        };
        let mut out = Vec::new();
        match is_csv {
            true => statement.write_csv(&mut out).unwrap(),
            false => statement.write_json(&mut out).unwrap(),
        }
        String::from_utf8(out).unwrap()
    }

    fn charge(fee: i64) -> Charge {
        Charge {
            id: fee.to_string(),
            at: 1_798_740_000_000,
            fee: Some(fee.into()),
            reason: ChargeKind::Account {
                kind: "=TAF".into(),
                symbol: None,
            },
        }
    }

    #[test]
    fn daily_charge_has_own_row_and_counts_in_totals() {
        let entry = |fee| {
            let mut trade = trade(1_798_740_000_001, Side::Sell, 1, 100);
            trade.fee = fee;
            let (realized_pnl, net_pnl) = (Some(9.into()), fee.trade_amount().map(|_| 9.into()));
            LedgerEntry {
                realized_pnl,
                net_pnl,
                ..trade.into()
            }
        };
        // The second charge was reversed.
        let charges = [charge(2), charge(0)];
        let totals = |fee| {
            let body: Value = serde_json::from_str(&render(entry(fee), &charges, false)).unwrap();
            assert_eq!(body["charges"].as_array().map(Vec::len), Some(1));
            assert_eq!(body["trades"][0]["netProfit"], Value::Null);
            [&body["profit"], &body["fee"], &body["netProfit"]].map(Value::as_f64)
        };
        assert_eq!(
            totals(Fee::InDailyCharge),
            [Some(9.0), Some(2.0), Some(7.0)]
        );
        assert_eq!(totals(Fee::Unknown), [Some(9.0), None, None]);
        let table = render(entry(Fee::InDailyCharge), &charges, true);
        let rows: Vec<&str> = table.lines().collect();
        assert_eq!(rows.len(), 3);
        assert!(rows[1].ends_with(",,,,stock,USD,,"), "{table}");
        assert_eq!(rows[2], "2026-12-31,,ann,,,,,,,,,,2,,\"'=TAF\",,,,");
        let columns = |row: &str| row.split(',').count();
        assert!(rows.iter().all(|row| columns(row) == 19), "{table}");
    }

    #[test]
    fn csv_escapes_formulas_and_uses_exchange_dates() {
        let mut odd = trade(1_798_765_200_000, Side::Sell, 1, 100);
        odd.order = "=1+1\",2".into();
        odd.fee = Fee::Reported(Decimal::new(101, 2));
        let entry = LedgerEntry {
            realized_pnl: Some((-5).into()),
            ..odd.into()
        };
        let table = render(entry, &[], true);
        let line = table.split("\r\n").nth(1).unwrap();
        // In UTC it is already the next year.
        assert!(
            line.starts_with("2026-12-31,2027-01-01T01:00:00.000Z,ann,AAPL,sell,1,100,100,-5,no,"),
            "{line}"
        );
        assert!(line.contains(",\"'=1+1\"\",2\","), "{line}");
        assert_eq!(table.matches("\r\n").count(), 2);
        for formula in ["+1", "-1", "@a", "=1"] {
            assert_eq!(csv_field(formula), format!("\"'{formula}\""));
            for separator in [",", ";", "|", "\t", " "] {
                let field = csv_field(&format!("a{separator}{formula}"));
                assert_eq!(field, format!("\"a{separator}'{formula}\""));
            }
        }
        assert_eq!(csv_field("\t=1"), "\"\t'=1\"");
        assert_eq!(csv_field("BRK.B"), "BRK.B");
    }
}
