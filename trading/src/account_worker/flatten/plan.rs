//! PURE: plans which positions a flatten job closes, and which it leaves open along with their
//! protective orders.

use rust_decimal::Decimal;
use tidings_trading_common::{
    instrument::{AssetClass, Instrument, OptionRight, is_option_on_stock, parse_option_right},
    order_types::Side,
};

use crate::broker::Position;

/// Shares per option contract, unless the broker reports otherwise.
const DEFAULT_SHARES_PER_CONTRACT: Decimal = Decimal::ONE_HUNDRED;

/// A position and the quantity of it to close.
#[derive(Debug)]
pub(super) struct PlannedPositionClose {
    pub(super) position: Position,
    /// Quantity to close; never negative.
    pub(super) closable_quantity: Decimal,
    /// Reason why the position cannot be closed in full. Its protective orders are then kept.
    pub(super) keep_open_reason: Option<&'static str>,
}

impl PlannedPositionClose {
    /// Returns whether an order would reduce the position. An order with an unknown side is assumed
    /// to.
    pub(super) fn is_reduced_by_order(
        &self,
        symbol: &str,
        instrument: &Instrument,
        side: Option<Side>,
    ) -> bool {
        let position = &self.position;
        side.is_none_or(|side| side == position.closing_side())
            && instrument.may_be_same_instrument(symbol, &position.instrument, &position.symbol)
    }
}

/// Plans the closing of all positions. `lot` is the smallest quantity that the broker trades.
pub(super) fn plan_position_closes(
    positions: &[Position],
    lot: Decimal,
) -> Vec<PlannedPositionClose> {
    let target = |position: &Position| {
        let (held, cover) = (
            position.quantity.abs(),
            shares_covering_written_options(position, positions),
        );
        let free = (held - cover).max(Decimal::ZERO);
        let free = if lot == Decimal::ONE {
            free.trunc()
        } else {
            free
        };
        let (closable_quantity, keep_open_reason) = if !position.instrument.is_tradable() {
            (Decimal::ZERO, Some("only US stocks are supported"))
        } else if !cover.is_zero() {
            (free, Some("they cover a written option"))
        } else if held < lot {
            (Decimal::ZERO, Some("this broker trades whole shares only"))
        } else {
            (free, None)
        };
        PlannedPositionClose {
            position: position.clone(),
            closable_quantity,
            keep_open_reason,
        }
    };
    let open = positions.iter().filter(|it| !it.quantity.is_zero());
    open.map(target).collect()
}

/// Returns the shares of a position that cover written options: calls if it is long, puts if it is
/// short.
fn shares_covering_written_options(stock: &Position, positions: &[Position]) -> Decimal {
    let covered = match stock.closing_side() {
        Side::Sell => OptionRight::Call,
        Side::Buy => OptionRight::Put,
    };
    let written = positions.iter().filter(|it| {
        it.instrument.asset_class == AssetClass::Option
            && it.quantity < Decimal::ZERO
            && is_option_on_stock(&it.symbol, &stock.symbol)
            && parse_option_right(&it.symbol).is_none_or(|right| right == covered)
    });
    let shares = |it: &Position| {
        -it.quantity
            * it.instrument
                .contract_multiplier
                .unwrap_or(DEFAULT_SHARES_PER_CONTRACT)
    };
    written.map(shares).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn build_position(symbol: &str, asset_class: AssetClass, quantity: &str) -> Position {
        Position {
            symbol: symbol.into(),
            quantity: quantity.parse().unwrap(),
            instrument: Instrument {
                asset_class,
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
                build_position("AAPL", AssetClass::Stock, shares),
                build_position(option, AssetClass::Option, contracts),
            ];
            let [stock, option] = &plan_position_closes(&positions, Decimal::ONE)[..] else {
                panic!("a position is missing")
            };
            let planned = (stock.closable_quantity, stock.keep_open_reason.is_none());
            assert_eq!(
                planned,
                (closable.into(), is_fully_closable),
                "{positions:?}"
            );
            assert!(option.closable_quantity.is_zero() && option.keep_open_reason.is_some());
        }
    }
}
