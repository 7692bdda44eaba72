//! PURE: the broker's answers to a new order, which always have status 200.

use serde_json::{Value, json};

use super::{
    confirmations::Question,
    orders::{NO_REASON, bare},
};
use crate::{
    broker::{Failure, id_text},
    order::{Order, Standing, View},
};

#[derive(Debug, PartialEq, Eq)]
pub(super) enum OrderAnswer {
    /// It is there. Of its exits these are refused, and the broker does not say which they are.
    Taken(Box<View>, Vec<String>),
    Refused(String),
    /// It wants a yes first.
    Asked(Question),
}

/// The rows of an answer about orders, or what else it says.
fn rows(answer: &Value) -> Result<Result<Vec<&Value>, OrderAnswer>, Failure> {
    if let Some(error) = answer["error"].as_str() {
        // It has the order already, or somebody else's has made the question void: look.
        let is_unclear = ["already registered", "reply id not found"];
        return match is_unclear.iter().any(|text| error.contains(text)) {
            true => Err(Failure::Unclear(error.to_owned())),
            false => Ok(Err(OrderAnswer::Refused(error.to_owned()))),
        };
    }
    if let Some(text) = answer["text"].as_str() {
        return Ok(Err(OrderAnswer::Refused(text.to_owned())));
    }
    // One by itself may come without a list.
    let rows = match answer {
        Value::Array(rows) => &rows[..],
        row => std::slice::from_ref(row),
    };
    if let Some(question) = rows.iter().find_map(Question::read) {
        return Ok(Err(OrderAnswer::Asked(question)));
    }
    let is_order = |row: &&Value| id_text(&row["order_id"]).is_some();
    Ok(Ok(rows.iter().filter(is_order).collect()))
}

fn unclear() -> Failure {
    Failure::Unclear("the broker does not say which order it has taken".into())
}

/// An order that the broker has taken, as far as its answer says it.
fn taken(row: &Value) -> View {
    let id = id_text(&row["order_id"]).unwrap_or_default();
    let status = row["order_status"].as_str().unwrap_or("taken");
    bare(id, Standing::Open, status)
}

/// Reads the answer to a change of an order that is there.
pub(super) fn changed(answer: &Value) -> Result<OrderAnswer, Failure> {
    let rows = match rows(answer)? {
        Ok(rows) => rows,
        Err(said) => return Ok(said),
    };
    let row = rows.first().ok_or_else(unclear)?;
    Ok(match refusal(row) {
        Some("") => OrderAnswer::Refused(NO_REASON.to_owned()),
        Some(why) => OrderAnswer::Refused(why.to_owned()),
        None => OrderAnswer::Taken(taken(row).into(), vec![]),
    })
}

/// Reads an answer. One that leaves open whether the order is there is a failure: then it is looked for.
pub(super) fn said(answer: &Value, order: &Order) -> Result<OrderAnswer, Failure> {
    let rows = match rows(answer)? {
        Ok(rows) => rows,
        Err(said) => return Ok(said),
    };
    let entry = entry(&rows, order).ok_or_else(unclear)?;
    let mut exits = rows.iter().filter(|row| !std::ptr::eq(**row, entry));
    let refused: Vec<&str> = exits.clone().filter_map(|row| refusal(row)).collect();
    if let Some(why) = refusal(entry) {
        let stop = exits.find(|row| order.wish.or_stop.is_some() && refusal(row).is_none());
        if let Some(stop) = stop {
            // The stop of held shares stands without it.
            let id = id_text(&entry["order_id"]).unwrap_or_default();
            let view = View {
                legs: vec![taken(stop)],
                ..bare(id, Standing::Rejected, why)
            };
            return Ok(OrderAnswer::Taken(view.into(), vec![]));
        }
        // The reason may stand with the exit for which all were refused.
        let mut reasons = [why].into_iter().chain(refused);
        let reason = reasons.find(|why| !why.is_empty());
        return Ok(OrderAnswer::Refused(reason.unwrap_or(NO_REASON).to_owned()));
    }
    let reason = |why: &str| if why.is_empty() { NO_REASON } else { why }.to_owned();
    Ok(OrderAnswer::Taken(
        taken(entry).into(),
        refused.into_iter().map(reason).collect(),
    ))
}

/// The row of the order itself. Its exits stood before it whenever that was recorded, and no document gives an order:
/// it has the name that we gave it, and exits have its number.
fn entry<'a>(rows: &[&'a Value], order: &Order) -> Option<&'a Value> {
    let name = json!(order.name());
    let mut all = rows.iter().copied();
    if let Some(named) = all.find(|row| row["local_order_id"] == name) {
        return Some(named);
    }
    let others = rows.iter().copied();
    let mut others = others.filter(|row| row["parent_order_id"].is_null());
    // Several that are alike may each be it.
    others.next().filter(|_| others.next().is_none())
}

/// Why a part of an order is refused, if it is: such a row has the number -1, or a status in which nothing is sent on.
fn refusal(row: &Value) -> Option<&str> {
    let status = row["order_status"].as_str().unwrap_or_default();
    let is_numbered = id_text(&row["order_id"]).as_deref() != Some("-1");
    if is_numbered && !["Failed", "Inactive"].contains(&status) {
        return None;
    }
    let texts = ["text", "warning_message"].map(|name| row[name].as_str());
    let text = texts.into_iter().flatten().find(|text| !text.is_empty());
    Some(text.unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use super::{
        super::orders::tests::{order, pair},
        *,
    };

    fn taken(answer: &Value) -> (String, Vec<String>) {
        match said(answer, &order("one", 5)) {
            Ok(OrderAnswer::Taken(view, refused)) => (view.id, refused),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn an_answer_is_an_order_a_question_or_a_refusal() {
        let order = order("one", 5);
        let plain =
            json!([{"order_id": "1", "order_status": "PreSubmitted", "encrypt_message": "1"}]);
        assert_eq!(taken(&plain), ("1".into(), vec![]));
        // As the documents show it, too.
        assert_eq!(taken(&plain[0]), ("1".into(), vec![]));
        let question = json!([{"id": "q", "message": ["Are you sure?"], "messageIds": ["o354"]}]);
        assert!(matches!(said(&question, &order), Ok(OrderAnswer::Asked(_))));
        let poor = json!({"error": "too little money"});
        let refused = OrderAnswer::Refused("too little money".into());
        assert_eq!(said(&poor, &order), Ok(refused));
        let twice = "Order couldn't be submitted: Local order ID=1 is already registered";
        for unclear in [json!({ "error": twice }), json!({}), json!([])] {
            assert!(
                matches!(said(&unclear, &order), Err(Failure::Unclear(_))),
                "{unclear}"
            );
        }
    }

    /// Rows as recorded on paper accounts in July 2026: exits first.
    #[test]
    fn an_entry_is_known_by_its_name_and_not_by_its_place() {
        let recorded = json!([
            {"order_id": "2", "order_status": "PendingSubmit", "parent_order_id": "1"},
            {"order_id": "3", "order_status": "PendingSubmit", "parent_order_id": "1"},
            {"order_id": "1", "order_status": "PreSubmitted", "local_order_id": "one"},
        ]);
        assert_eq!(taken(&recorded).0, "1");
        let mut nameless = recorded.clone();
        nameless[2]
            .as_object_mut()
            .unwrap()
            .remove("local_order_id");
        assert_eq!(taken(&nameless).0, "1");
        let alike = json!([{"order_id": "1"}, {"order_id": "2"}, {"order_id": "3"}]);
        assert!(said(&alike, &order("one", 5)).is_err());
    }

    /// The rows have the names that were sent (a paper account in 2026).
    #[test]
    fn a_stop_that_stands_without_its_profit_is_known() {
        let rows = |profit: &str| {
            json!([
                {"order_id": "2", "order_status": "Submitted", "local_order_id": "one.loss", "oca_group_id": "oco-1"},
                {"order_id": "1", "order_status": profit, "local_order_id": "one", "oca_group_id": "oco-1"},
            ])
        };
        let said = |profit| match said(&rows(profit), &pair()) {
            Ok(OrderAnswer::Taken(view, refused)) if refused.is_empty() => view,
            other => panic!("{other:?}"),
        };
        let both = said("Submitted");
        assert_eq!(&*both.id, "1");
        assert_eq!(both.standing, Standing::Open);
        assert_eq!(both.legs.len(), 0);
        let alone = said("Inactive");
        assert_eq!(alone.standing, Standing::Rejected);
        assert_eq!((&*alone.legs[0].id, alone.legs[0].is_open()), ("2", true));
    }

    #[test]
    fn a_change_is_taken_asked_about_or_refused() {
        let taken =
            json!([{"order_id": "2", "order_status": "PreSubmitted", "parent_order_id": "1"}]);
        assert!(matches!(changed(&taken), Ok(OrderAnswer::Taken(..))));
        let asked = json!([{"id": "q", "message": ["Are you sure?"], "messageIds": ["o10331"]}]);
        assert!(matches!(changed(&asked), Ok(OrderAnswer::Asked(_))));
        let gone = json!({"error": "OrderID 2 doesn't exist"});
        assert!(matches!(changed(&gone), Ok(OrderAnswer::Refused(_))));
        assert!(changed(&json!([])).is_err());
    }

    #[test]
    fn a_part_that_is_refused_is_no_order() {
        let row = |status: &str| {
            json!([
                {"order_id": "-1", "order_status": "Failed", "text": "Invalid price"},
                {"order_id": "1760268467", "order_status": status, "local_order_id": "one"},
            ])
        };
        // Recorded: the entry is refused for its exit.
        let said = said(&row("Inactive"), &order("one", 5));
        assert_eq!(said, Ok(OrderAnswer::Refused("Invalid price".into())));
        let (entry, refused) = taken(&row("PreSubmitted"));
        assert_eq!(&*entry, "1760268467");
        assert_eq!(&*refused, &["Invalid price".to_owned()][..]);
    }
}
