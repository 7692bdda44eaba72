//! Reads the orders and positions on which a step of a flatten job acts.

use rust_decimal::Decimal;

use super::{
    FlattenJob, Flattener,
    plan::{PlannedPositionClose, plan_position_closes},
    step::FlattenProgress,
    unreadable::UnreadablePositions,
};
use crate::{
    broker::{BrokerError, Position},
    order::ListedOrder,
    settings::BrokerName,
};

/// Number of failed symbol lookups after which a position is left open.
const MAX_FAILED_SYMBOL_LOOKUPS: u32 = 5;

#[derive(Default)]
pub(super) struct AccountSurvey {
    /// Open external orders.
    pub(super) external: Vec<ListedOrder>,
    pub(super) targets: Vec<PlannedPositionClose>,
    pub(super) unreadable: UnreadablePositions,
}

/// A failed request, which the next step repeats.
#[derive(Debug, thiserror::Error)]
pub(super) enum SurveyError {
    #[error("failed to list orders: {0}")]
    Orders(BrokerError),
    #[error("failed to fetch positions: {0}")]
    Positions(BrokerError),
    #[error("{0}: {1}")]
    Symbol(String, BrokerError),
}

impl Flattener {
    /// Fetches the open external orders and the positions, and plans how much of each position to
    /// close. A cancel-only job plans only the positions that the trader cannot trade.
    pub(super) async fn fetch_orders_and_plan_closes(
        &self,
        job: &FlattenJob,
        progress: &mut FlattenProgress,
    ) -> Result<AccountSurvey, SurveyError> {
        let listed = self.connection.broker.list_orders(true).await;
        let listed = listed.map_err(SurveyError::Orders)?;
        let mut external = self.orders.order_book().filter_external_orders(listed);
        for order in external.iter_mut().filter(|it| it.instrument.is_tradable()) {
            match self
                .connection
                .broker
                .fetch_instrument_id(&order.symbol)
                .await
            {
                Ok(id) => order.instrument.mark_if_different_listing(id.as_deref()),
                Err(error) => {
                    order.instrument.is_different_listing =
                        matches!(error, BrokerError::Rejected(_))
                }
            }
        }
        if job.is_cancel_only && external.iter().all(|it| it.instrument.is_tradable()) {
            return Ok(AccountSurvey {
                external,
                ..AccountSurvey::default()
            });
        }
        let funds = self.positions.fetch_account_snapshot().await;
        let funds = funds.map_err(SurveyError::Positions)?;
        let mut positions = funds.positions;
        let unreadable =
            UnreadablePositions::new(self.connection.broker.unreadable_rows(), &positions);
        let mut error = None;
        for position in positions
            .iter_mut()
            .filter(|it| it.instrument.is_tradable())
        {
            error = error.or(self
                .check_position_instrument(job, position, progress)
                .await
                .err());
        }
        if job.is_cancel_only {
            positions.retain(|it| !it.instrument.is_tradable());
        }
        let lot = match self.broker_name {
            BrokerName::Alpaca => Decimal::new(1, 9),
            BrokerName::Schwab | BrokerName::Ibkr => Decimal::ONE,
        };
        let mut targets = plan_position_closes(&positions, lot);
        targets.iter_mut().for_each(|it| unreadable.restrict(it));
        error.map_or(
            Ok(AccountSurvey {
                external,
                targets,
                unreadable,
            }),
            Err,
        )
    }

    /// Marks a position as a different listing if an order for its symbol would trade another
    /// instrument. Fails if the symbol lookup should be retried.
    async fn check_position_instrument(
        &self,
        job: &FlattenJob,
        position: &mut Position,
        progress: &mut FlattenProgress,
    ) -> Result<(), SurveyError> {
        let (symbol, instrument) = (&position.symbol, &mut position.instrument);
        let failures = progress
            .failed_lookups_by_symbol
            .entry(symbol.clone())
            .or_default();
        if *failures < MAX_FAILED_SYMBOL_LOOKUPS {
            match self.connection.broker.fetch_instrument_id(symbol).await {
                Ok(id) => instrument.mark_if_different_listing(id.as_deref()),
                Err(BrokerError::Rejected(_)) => *failures = MAX_FAILED_SYMBOL_LOOKUPS,
                Err(error) => {
                    // Never give up on a position whose stops have already been canceled.
                    let was_found = job.saved_stops.iter().any(|stop| stop.symbol == *symbol);
                    *failures +=
                        u32::from(matches!(error, BrokerError::OutcomeUnknown(_)) && !was_found);
                    return Err(SurveyError::Symbol(symbol.clone(), error));
                }
            }
        }
        instrument.is_different_listing |= *failures == MAX_FAILED_SYMBOL_LOOKUPS;
        Ok(())
    }
}
