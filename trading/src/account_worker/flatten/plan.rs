//! PURE: plans which positions a flatten job closes, and which it leaves open along with their
//! protective orders.

use rust_decimal::Decimal;

use crate::{
    broker::Position,
    instrument::{AssetClass, Instrument, OptionRight, is_option_on, option_right},
    order_types::Side,
};

/// Shares per option contract, unless the broker reports otherwise.
const OPTION_MULTIPLIER: Decimal = Decimal::ONE_HUNDRED;

/// A position and the quantity of it to close.
#[derive(Debug)]
pub(super) struct CloseTarget {
    pub(super) position: Position,
    /// Quantity to close; never negative.
    pub(super) closable: Decimal,
    /// Reason why the position cannot be closed in full. Its protective orders are then kept.
    pub(super) obstacle: Option<&'static str>,
}

impl CloseTarget {
    /// Returns whether an order would reduce the position. An order with an unknown side is assumed
    /// to.
    pub(super) fn is_reduced_by(
        &self,
        symbol: &str,
        instrument: &Instrument,
        side: Option<Side>,
    ) -> bool {
        let position = &self.position;
        side.is_none_or(|side| side == position.closing_side())
            && instrument.may_be_same(symbol, &position.instrument, &position.symbol)
    }
}

/// Plans the closing of all positions. `lot` is the smallest quantity that the broker trades.
pub(super) fn plan_closes(positions: &[Position], lot: Decimal) -> Vec<CloseTarget> {
    let target = |position: &Position| {
        let (held, cover) = (
            position.quantity.abs(),
            option_cover_shares(position, positions),
        );
        let free = (held - cover).max(Decimal::ZERO);
        let free = if lot == Decimal::ONE {
            free.trunc()
        } else {
            free
        };
        let (closable, obstacle) = if !position.instrument.is_tradable() {
            (Decimal::ZERO, Some("only US stocks are supported"))
        } else if !cover.is_zero() {
            (free, Some("they cover a written option"))
        } else if held < lot {
            (Decimal::ZERO, Some("this broker trades whole shares only"))
        } else {
            (free, None)
        };
        CloseTarget {
            position: position.clone(),
            closable,
            obstacle,
        }
    };
    let open = positions.iter().filter(|it| !it.quantity.is_zero());
    open.map(target).collect()
}

/// Returns the shares of a position that cover written options: calls if it is long, puts if it is
/// short.
fn option_cover_shares(stock: &Position, positions: &[Position]) -> Decimal {
    let covered = match stock.closing_side() {
        Side::Sell => OptionRight::Call,
        Side::Buy => OptionRight::Put,
    };
    let written = positions.iter().filter(|it| {
        it.instrument.class == AssetClass::Option
            && it.quantity < Decimal::ZERO
            && is_option_on(&it.symbol, &stock.symbol)
            && option_right(&it.symbol).is_none_or(|right| right == covered)
    });
    let shares =
        |it: &Position| -it.quantity * it.instrument.multiplier.unwrap_or(OPTION_MULTIPLIER);
    written.map(shares).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn position(symbol: &str, class: AssetClass, quantity: &str) -> Position {
        Position {
            symbol: symbol.into(),
            quantity: quantity.parse().unwrap(),
            instrument: Instrument {
                class,
                ..Instrument::default()
            },
            ..Position::default()
        }
    }

    #[test]
    fn shares_covering_written_option_are_not_closed() {
        let (call, put) = ("AAPL300118C00250000", "AAPL300118P00250000");
        for (shares, option, contracts, closable, is_fully_closable) in [
            ("100", call, "-1", 0, false),
            ("250.5", call, "-2", 50, false),
            ("100", call, "-3", 0, false),
            ("100", call, "1", 100, true),
            ("100", put, "-1", 100, true),
            ("-150", put, "-1", 50, false),
            ("-100", call, "-1", 100, true),
            ("100", "MSFT300118C00250000", "-1", 100, true),
            ("0.5", put, "1", 0, false),
        ] {
            let positions = [
                position("AAPL", AssetClass::Stock, shares),
                position(option, AssetClass::Option, contracts),
            ];
            let [stock, option] = &plan_closes(&positions, Decimal::ONE)[..] else {
                panic!("a position is missing")
            };
            let planned = (stock.closable, stock.obstacle.is_none());
            assert_eq!(
                planned,
                (closable.into(), is_fully_closable),
                "{positions:?}"
            );
            assert!(option.closable.is_zero() && option.obstacle.is_some());
        }
    }
}
