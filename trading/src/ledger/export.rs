//! PURE: a statement in JSON and in CSV, written row by row.

use std::io::{self, Write};

use rust_decimal::Decimal;
use serde_json::{Value, json};

use super::{Entry, Statement, Trade, day};
use crate::{
    fees::{Charge, Fee, Reason},
    instrument::AssetClass,
    json_fields::shown,
    order_json::moment,
};

/// The columns of the table. Programs rely on their positions, so new ones go to the end.
const COLUMNS: [&str; 19] = [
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

impl Entry {
    /// The fee of the trade, if the broker tells such fees.
    fn fee(&self) -> Option<Decimal> {
        match self.trade.fee {
            Fee::Told(fee) => Some(fee),
            Fee::Unknown | Fee::InDay => None,
        }
    }

    /// What is left of what it has won, if that can be said of this trade alone.
    fn own_net(&self) -> Option<Decimal> {
        self.net.filter(|_| self.trade.fee != Fee::InDay)
    }
}

fn show(entry: &Entry) -> Value {
    let trade = &entry.trade;
    let mut row = json!({
        "tradeId": trade.id,
        "orderId": trade.order,
        "time": moment(trade.at),
        "date": day(trade.at).to_string(),
        "symbol": trade.symbol,
        "side": trade.side.name(),
        "quantity": shown(trade.quantity),
        "price": shown(price(trade)),
        "amount": amount(trade).map(shown),
        "profit": entry.won.map(shown),
        "elsewhere": trade.elsewhere,
        "fee": entry.fee().map(shown),
        "netProfit": entry.own_net().map(shown),
        "note": entry.no_profit.map(|reason| reason.to_string()),
    });
    trade.instrument.describe(&mut row);
    row
}

/// What was charged for no trade by itself: the broker's word for it, the symbol, and the fee; none, if it is for a trade.
fn apart(charge: &Charge) -> Option<(&str, Option<&str>, Decimal)> {
    match &charge.reason {
        Reason::Account { kind, symbol } => {
            // What was taken back has cost nothing.
            let fee = charge.fee.filter(|fee| !fee.is_zero())?;
            Some((kind, symbol.as_deref(), fee))
        }
        Reason::Shares { .. } => None,
    }
}

impl Statement {
    /// Writes the trades and what was charged beside them, with the sums.
    pub(crate) fn write_json(&self, out: &mut impl Write) -> io::Result<()> {
        let sums = self.sums().to_string();
        write!(out, "{},\"trades\":", &sums[..sums.len() - 1])?;
        write_array(out, self.entries.iter().map(show))?;
        out.write_all(b",\"charges\":")?;
        let charges = self.charges.iter().filter_map(|charge| {
            let (kind, symbol, fee) = apart(charge)?;
            Some(json!({
                "chargeId": charge.id,
                "date": day(charge.at).to_string(),
                "kind": kind,
                "symbol": symbol,
                "fee": shown(fee),
            }))
        });
        write_array(out, charges)?;
        out.write_all(b"}")
    }

    fn sums(&self) -> Value {
        let (entries, charges) = (self.entries.iter(), self.charges.iter());
        let beside = sum(charges.filter_map(apart).map(|(.., fee)| Some(fee)));
        let fees = entries.clone().map(|entry| entry.trade.fee.own());
        let fee = sum(fees.chain([beside]));
        let closing = entries.clone().filter(|entry| entry.won.is_some());
        let net = closing.clone().map(|entry| entry.net);
        let net = fee.and(sum(net.chain([beside.map(|fee| -fee)])));
        json!({
            "profit": sum(closing.map(|entry| entry.won)).map(shown),
            "unknownProfits": entries.filter(|entry| entry.no_profit.is_some()).count(),
            "fee": fee.map(shown),
            "netProfit": net.map(shown),
        })
    }

    /// Writes a table as in RFC 4180. What was charged for a day stands behind its trades.
    pub(crate) fn write_csv(&self, out: &mut impl Write) -> io::Result<()> {
        write!(out, "{}\r\n", COLUMNS.join(","))?;
        let mut charges: Vec<&Charge> = self.charges.iter().collect();
        charges.sort_by_key(|charge| day(charge.at));
        let mut charges = charges.into_iter().peekable();
        for entry in &self.entries {
            while let Some(charge) = charges.next_if(|it| day(it.at) < day(entry.trade.at)) {
                self.write_charge(out, charge)?;
            }
            self.write_trade(out, entry)?;
        }
        charges.try_for_each(|charge| self.write_charge(out, charge))
    }

    fn write_trade(&self, out: &mut impl Write, entry: &Entry) -> io::Result<()> {
        let perhaps = |value: Option<Decimal>| value.map(number).unwrap_or_default();
        let (trade, instrument) = (&entry.trade, &entry.trade.instrument);
        let fields: [String; COLUMNS.len()] = [
            day(trade.at).to_string(),
            moment(trade.at),
            text(&self.account),
            text(&trade.symbol),
            trade.side.name().to_owned(),
            number(trade.quantity),
            number(price(trade)),
            perhaps(amount(trade)),
            perhaps(entry.won),
            if trade.elsewhere { "yes" } else { "no" }.to_owned(),
            text(&trade.order),
            text(&trade.id),
            perhaps(entry.fee()),
            perhaps(entry.own_net()),
            String::new(),
            instrument.class.name().to_owned(),
            text(instrument.known_currency().unwrap_or_default()),
            perhaps(instrument.multiplier),
            (entry.no_profit).map_or_else(String::new, |reason| text(&reason.to_string())),
        ];
        write!(out, "{}\r\n", fields.join(","))
    }

    fn write_charge(&self, out: &mut impl Write, charge: &Charge) -> io::Result<()> {
        let Some((kind, symbol, fee)) = apart(charge) else {
            return Ok(());
        };
        let fields = COLUMNS.map(|column| match column {
            "date" => day(charge.at).to_string(),
            "account" => text(&self.account),
            "symbol" => text(symbol.unwrap_or_default()),
            "fee" => number(fee),
            "charge" => text(kind),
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

/// None if a term is not known, or the sum overflows.
fn sum(mut terms: impl Iterator<Item = Option<Decimal>>) -> Option<Decimal> {
    terms.try_fold(Decimal::ZERO, |sum, term| sum.checked_add(term?))
}

fn price(trade: &Trade) -> Decimal {
    trade.price().round_dp(6).normalize()
}

fn amount(trade: &Trade) -> Option<Decimal> {
    let has_none = matches!(
        trade.instrument.class,
        AssetClass::Stock | AssetClass::Crypto
    );
    let multiplier = trade
        .instrument
        .multiplier
        .or(has_none.then_some(Decimal::ONE))?;
    Some(trade.cost.saturating_mul(multiplier).round_dp(6))
}

fn number(number: Decimal) -> String {
    number.normalize().to_string()
}

/// A text as a field. A spreadsheet may split it at any common separator, so each part that it would take for a
/// formula gets an apostrophe in front.
fn text(text: &str) -> String {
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

    fn written(entry: Entry, charges: &[Charge], is_csv: bool) -> String {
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
            reason: Reason::Account {
                kind: "=TAF".into(),
                symbol: None,
            },
        }
    }

    #[test]
    fn what_is_charged_for_a_day_is_a_row_and_a_part_of_the_sums() {
        let entry = |fee| {
            let mut trade = trade(1_798_740_000_001, Side::Sell, 1, 100);
            trade.fee = fee;
            let (won, net) = (Some(9.into()), fee.own().map(|_| 9.into()));
            Entry {
                won,
                net,
                ..trade.into()
            }
        };
        // The second one was taken back.
        let charges = [charge(2), charge(0)];
        let sums = |fee| {
            let shown: Value = serde_json::from_str(&written(entry(fee), &charges, false)).unwrap();
            assert_eq!(shown["charges"].as_array().map(Vec::len), Some(1));
            assert_eq!(shown["trades"][0]["netProfit"], Value::Null);
            [&shown["profit"], &shown["fee"], &shown["netProfit"]].map(Value::as_f64)
        };
        assert_eq!(sums(Fee::InDay), [Some(9.0), Some(2.0), Some(7.0)]);
        assert_eq!(sums(Fee::Unknown), [Some(9.0), None, None]);
        let table = written(entry(Fee::InDay), &charges, true);
        let rows: Vec<&str> = table.lines().collect();
        assert_eq!(rows.len(), 3);
        assert!(rows[1].ends_with(",,,,stock,USD,,"), "{table}");
        assert_eq!(rows[2], "2026-12-31,,ann,,,,,,,,,,2,,\"'=TAF\",,,,");
        let columns = |row: &str| row.split(',').count();
        assert!(rows.iter().all(|row| columns(row) == 19), "{table}");
    }

    #[test]
    fn text_stays_text_and_days_are_those_of_the_exchange() {
        let mut odd = trade(1_798_765_200_000, Side::Sell, 1, 100);
        odd.order = "=1+1\",2".into();
        odd.fee = Fee::Told(Decimal::new(101, 2));
        let entry = Entry {
            won: Some((-5).into()),
            ..odd.into()
        };
        let table = written(entry, &[], true);
        let line = table.split("\r\n").nth(1).unwrap();
        // Seven hours later in Greenwich it is another year.
        assert!(
            line.starts_with("2026-12-31,2027-01-01T01:00:00.000Z,ann,AAPL,sell,1,100,100,-5,no,"),
            "{line}"
        );
        assert!(line.contains(",\"'=1+1\"\",2\","), "{line}");
        assert_eq!(table.matches("\r\n").count(), 2);
        for formula in ["+1", "-1", "@a", "=1"] {
            assert_eq!(text(formula), format!("\"'{formula}\""));
            for separator in [",", ";", "|", "\t", " "] {
                let field = text(&format!("a{separator}{formula}"));
                assert_eq!(field, format!("\"a{separator}'{formula}\""));
            }
        }
        assert_eq!(text("\t=1"), "\"\t'=1\"");
        assert_eq!(text("BRK.B"), "BRK.B");
    }
}
