//! Fetches one order from Alpaca, with its replacements and exits.

use std::collections::HashSet;

use hyper::Method;

use super::{AlpacaBroker, order_row::OrderRow};
use crate::{
    broker::{
        BrokerError,
        rate_limit::Permit,
        response::{parse_body, required},
    },
    order::{FillTotals, Order, OrderReport},
};

impl AlpacaBroker {
    pub(super) async fn fetch_order(
        &self,
        permit: Permit,
        id: &str,
    ) -> Result<Option<OrderRow>, BrokerError> {
        let path = format!("/v2/orders/{id}?nested=true");
        let body = self.send_request(permit, Method::GET, &path, None).await?;
        Ok(body.as_deref().map(parse_body).transpose()?)
    }

    /// Looks an order up by its client id. The caller has paid for one request.
    pub(super) async fn find_by_client_id(
        &self,
        order: &Order,
    ) -> Result<Option<OrderReport>, BrokerError> {
        let query = form_urlencoded::Serializer::new(String::new())
            .append_pair("client_order_id", &order.client_id())
            .finish();
        let path = format!("/v2/orders:by_client_order_id?{query}");
        let Some(body) = self
            .send_request(Permit::Prepaid, Method::GET, &path, None)
            .await?
        else {
            return Ok(None);
        };
        let mut found: OrderRow = parse_body(&body)?;
        if !found.matches_sent_order(order)? {
            return Err(BrokerError::DuplicateClientId);
        }
        if order.has_exit_legs()
            && let Some(id) = &found.id
        {
            // Exits are included only when the order is fetched by broker id.
            found = required(self.fetch_order(Permit::Wait, id).await?, "the order")?;
        }
        self.build_report_with_legs(found, None).await.map(Some)
    }

    /// Fetches the next order of a chain of replacements. Fails if the chain is broken or circular.
    async fn fetch_linked_order(
        &self,
        id: &str,
        visited: &mut HashSet<String>,
    ) -> Result<OrderRow, BrokerError> {
        let found = match visited.insert(id.to_owned()) {
            true => self.fetch_order(Permit::Wait, id).await?,
            false => None,
        };
        Ok(required(found, "a replacement")?)
    }

    /// Builds the report of an order, including its chain of replacements and its exits.
    pub(super) async fn build_report_with_legs(
        &self,
        found: OrderRow,
        last_report: Option<&OrderReport>,
    ) -> Result<OrderReport, BrokerError> {
        let (found, mut full_report) = self.fetch_latest_replacement(found, last_report).await?;
        let known = last_report
            .map(|last_report| &last_report.exit_legs[..])
            .unwrap_or_default();
        for leg in found.active_exit_legs()? {
            let last_report = known
                .iter()
                .find(|known| leg.id.as_ref() == Some(&known.id));
            full_report
                .exit_legs
                .push(self.fetch_latest_replacement(leg, last_report).await?.1);
        }
        Ok(full_report)
    }

    /// Follows a chain of replacements to its last order. The returned report includes the fills of
    /// the whole chain.
    async fn fetch_latest_replacement(
        &self,
        mut found: OrderRow,
        last_report: Option<&OrderReport>,
    ) -> Result<(OrderRow, OrderReport), BrokerError> {
        let mut report = found.to_report()?;
        let known = last_report.filter(|last_report| last_report.id == report.id);
        let known = known.and_then(|last_report| last_report.replace_chain.as_ref());
        let mut earlier = match known {
            Some(known) => FillTotals {
                quantity: known.predecessor_filled_quantity,
                cost: known.predecessor_fill_cost,
            },
            None => self.fetch_replaced_order_fills(&found).await?,
        };
        let mut visited = HashSet::new();
        // Until its status is `replaced`, the old order can still fill.
        while found.is_replaced()
            && let Some(next) = &found.replaced_by
        {
            earlier = earlier + report.fill_totals();
            found = self.fetch_linked_order(next, &mut visited).await?;
            report = found.to_report()?;
        }
        if found.replaces.is_some() {
            report.replace_chain = Some(found.replacement_chain_totals(earlier)?.into());
            let FillTotals { quantity, cost } = earlier + report.fill_totals();
            (report.filled_quantity, report.filled_cost) = (quantity, cost);
        }
        Ok((found, report))
    }

    /// Returns the total fills of the orders that this order replaced.
    async fn fetch_replaced_order_fills(
        &self,
        found: &OrderRow,
    ) -> Result<FillTotals, BrokerError> {
        let mut fills = FillTotals::default();
        let (mut previous_id, mut visited) = (found.replaces.clone(), HashSet::new());
        while let Some(id) = previous_id {
            let found = self.fetch_linked_order(&id, &mut visited).await?;
            fills = fills + found.to_report()?.fill_totals();
            previous_id = found.replaces;
        }
        Ok(fills)
    }
}
