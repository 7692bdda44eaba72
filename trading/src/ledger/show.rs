//! PURE: the ledger in JSON, and as a table.

use rust_decimal::Decimal;
use serde_json::{Value, json};
use time::Date;

use super::{Entry, Trade, day};
use crate::{
    fees::{Charge, Fee, Reason},
    form::shown,
    show::moment,
};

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
        "amount": shown(trade.cost),
        "profit": entry.won.map(shown),
        "elsewhere": trade.elsewhere,
        "fee": entry.fee().map(shown),
        "netProfit": entry.own_net().map(shown),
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

/// The trades and what was charged beside them, with the sums.
pub(crate) fn show_all(entries: &[Entry], charges: &[Charge]) -> Value {
    let won = entries.iter().filter_map(|entry| entry.won);
    let beside: Decimal = charges.iter().filter_map(apart).map(|(.., fee)| fee).sum();
    let fees = entries.iter().map(|entry| entry.trade.fee.own());
    let fee = fees.sum::<Option<Decimal>>().map(|fees| fees + beside);
    let closing = entries.iter().filter(|entry| entry.won.is_some());
    let net = closing.map(|entry| entry.net).sum::<Option<Decimal>>();
    let net = net.filter(|_| fee.is_some()).map(|net| net - beside);
    let charges = charges.iter().filter_map(|charge| {
        let (kind, symbol, fee) = apart(charge)?;
        Some(json!({
            "chargeId": charge.id,
            "date": day(charge.at).to_string(),
            "kind": kind,
            "symbol": symbol,
            "fee": shown(fee),
        }))
    });
    json!({
        "profit": shown(won.sum()),
        "trades": entries.iter().map(show).collect::<Vec<_>>(),
        "fee": fee.map(shown),
        "netProfit": net.map(shown),
        "charges": charges.collect::<Vec<_>>(),
    })
}

fn price(trade: &Trade) -> Decimal {
    let price = trade.cost.checked_div(trade.quantity);
    price.unwrap_or_default().round_dp(6).normalize()
}

/// A table as in RFC 4180, that programs for tables open as text and numbers. What was charged for a day stands behind
/// its trades.
pub(crate) fn csv(account: &str, entries: &[Entry], charges: &[Charge]) -> String {
    let head = "date,time,account,symbol,side,quantity,price,amount,profit,elsewhere,order,trade,\
                fee,net_profit,charge\r\n";
    let number = |number: Decimal| number.normalize().to_string();
    let perhaps = |value: Option<Decimal>| value.map(number).unwrap_or_default();
    let trades = entries.iter().map(|entry| {
        let trade = &entry.trade;
        let fields = [
            day(trade.at).to_string(),
            moment(trade.at),
            text(account),
            text(&trade.symbol),
            trade.side.name().to_owned(),
            number(trade.quantity),
            number(price(trade)),
            number(trade.cost.round_dp(6)),
            perhaps(entry.won),
            if trade.elsewhere { "yes" } else { "no" }.to_owned(),
            text(&trade.order),
            text(&trade.id),
            perhaps(entry.fee()),
            perhaps(entry.own_net()),
            String::new(),
        ];
        (day(trade.at), fields.join(","))
    });
    let charges = charges.iter().filter_map(|charge| {
        let (kind, symbol, fee) = apart(charge)?;
        let (day, symbol) = (day(charge.at), text(symbol.unwrap_or_default()));
        // What only trades have is empty.
        let of_trade = ",".repeat(7);
        let (account, fee, kind) = (text(account), number(fee), text(kind));
        Some((
            day,
            format!("{day},,{account},{symbol},{of_trade},{fee},,{kind}"),
        ))
    });
    let mut rows: Vec<(Date, String)> = trades.chain(charges).collect();
    rows.sort_by_key(|(day, _)| *day);
    let rows = rows.into_iter().map(|(_, row)| row + "\r\n");
    head.to_owned() + &rows.collect::<String>()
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
        let entries = |fee| {
            let mut trade = trade(1_798_740_000_001, Side::Sell, 1, 100);
            trade.fee = fee;
            let (won, net) = (Some(9.into()), fee.own().map(|_| 9.into()));
            [Entry { trade, won, net }]
        };
        // The second one was taken back.
        let charges = [charge(2), charge(0)];
        let sums = |fee| {
            let shown = show_all(&entries(fee), &charges);
            assert_eq!(shown["charges"].as_array().map(Vec::len), Some(1));
            assert_eq!(shown["trades"][0]["netProfit"], Value::Null);
            [&shown["profit"], &shown["fee"], &shown["netProfit"]].map(Value::as_f64)
        };
        assert_eq!(sums(Fee::InDay), [Some(9.0), Some(2.0), Some(7.0)]);
        assert_eq!(sums(Fee::Unknown), [Some(9.0), None, None]);
        let table = csv("ann", &entries(Fee::InDay), &charges);
        let rows: Vec<&str> = table.lines().collect();
        assert_eq!(rows.len(), 3);
        assert!(rows[1].ends_with(",,,"), "{table}");
        assert_eq!(rows[2], "2026-12-31,,ann,,,,,,,,,,2,,\"'=TAF\"");
        let columns = |row: &str| row.split(',').count();
        assert!(rows.iter().all(|row| columns(row) == 15), "{table}");
    }

    #[test]
    fn text_stays_text_and_days_are_those_of_the_exchange() {
        let mut odd = trade(1_798_765_200_000, Side::Sell, 1, 100);
        odd.order = "=1+1\",2".into();
        odd.fee = Fee::Told(Decimal::new(101, 2));
        let entry = Entry {
            trade: odd,
            won: Some((-5).into()),
            net: None,
        };
        let table = csv("ann", &[entry], &[]);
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
