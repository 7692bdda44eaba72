//! Tests of the risk limits.

use tidings_trading_common::order_types::{
    BracketExits, limit_order_with_price, stop_order_with_price,
};

use super::*;

fn parse_limits(text: &str) -> RiskLimits {
    toml::from_str(text).unwrap()
}

fn build_order_request(side: Side, quantity: i64, limit: Option<i64>) -> OrderRequest {
    let kind = limit.map_or(OrderType::Market, limit_order_with_price);
    OrderRequest::new("AAPL", side, kind, quantity)
}

fn build_risk_inputs(price: i64, closable: i64, day_change: i64) -> RiskCheckInputs {
    let some = |number: i64| Some(Decimal::from(number));
    RiskCheckInputs {
        last_price: some(price),
        closable_quantity: some(closable),
        daily_pnl: some(day_change),
    }
}

#[test]
fn violation_message_includes_limit_name_maximum_and_actual_value() {
    let buys = |quantity, limit| build_order_request(Side::Buy, quantity, limit);
    let sells = |quantity, limit| build_order_request(Side::Sell, quantity, limit);
    let violation = |text: &str, order_request: &OrderRequest, day_change| {
        let inputs = build_risk_inputs(150, 0, day_change);
        parse_limits(text)
            .check_order(order_request, RiskCheckKind::NewOrReplacedOrder, &inputs)
            .unwrap_err()
            .to_string()
    };
    for (text, order_request, reason) in [
        ("order_shares = 10", buys(11, None), "order is for 11"),
        ("order_value = 1000", buys(7, None), "worth 1050"),
        ("order_value = 1000", buys(10, Some(101)), "worth 1010"),
        // A sell limit of 1 would fill at the market price of 150.
        ("order_value = 1000", sells(10, Some(1)), "worth 1500"),
        ("price_percent = 2.5", buys(1, Some(154)), "154 is 2.67 %"),
        ("price_percent = 2.5", sells(1, Some(146)), "146 is 2.67 %"),
    ] {
        let violation = violation(text, &order_request, 0);
        let limit = format!("limits.{}, and ", text.replace(" = ", " is "));
        assert!(violation.starts_with(&limit), "{violation}");
        assert!(violation.contains(reason), "{violation}");
    }
    let lost = violation("day_loss = 500", &buys(1, None), -500);
    assert!(lost.starts_with("limits.day_loss is 500, and 500 were lost"));
    let other = violation("symbols = ['SPY', 'QQQ']", &buys(1, None), 0);
    assert_eq!(
        other,
        "limits.symbols is SPY QQQ, and this order is for AAPL"
    );
    let forbidden = violation("no_symbols = ['aapl']", &buys(1, None), 0);
    assert_eq!(forbidden, "limits.no_symbols has AAPL");
    let all = "order_shares = 10\norder_value = 1600\nday_loss = 500\nprice_percent = 5\nsymbols = ['AAPL']";
    let good = buys(10, Some(150));
    assert_eq!(
        parse_limits(all).check_order(
            &good,
            RiskCheckKind::NewOrReplacedOrder,
            &build_risk_inputs(150, 0, -499)
        ),
        Ok(())
    );
    assert_eq!(
        RiskLimits::default().check_order(
            &good,
            RiskCheckKind::NewOrReplacedOrder,
            &RiskCheckInputs::default()
        ),
        Ok(())
    );
}

#[test]
fn limits_allow_closing_a_position() {
    let limits = parse_limits("day_loss = 500\nno_symbols = ['AAPL']");
    let lost = |closable| build_risk_inputs(150, closable, -900);
    assert_eq!(
        limits.check_order(
            &build_order_request(Side::Sell, 5, None),
            RiskCheckKind::NewOrReplacedOrder,
            &lost(5)
        ),
        Ok(())
    );
    assert_eq!(
        limits.check_order(
            &build_order_request(Side::Buy, 5, None),
            RiskCheckKind::NewOrReplacedOrder,
            &lost(5)
        ),
        Ok(())
    );
    let bracket_exits = Some(BracketExits {
        take_profit: limit_order_with_price(140),
        stop_loss: stop_order_with_price(160),
    });
    let bracket = OrderRequest {
        bracket_exits,
        ..build_order_request(Side::Sell, 5, None)
    };
    assert!(
        limits
            .check_order(&bracket, RiskCheckKind::NewOrReplacedOrder, &lost(5))
            .is_err()
    );
    // Selling more than is held would open a short position.
    assert!(
        limits
            .check_order(
                &build_order_request(Side::Sell, 6, None),
                RiskCheckKind::NewOrReplacedOrder,
                &lost(5)
            )
            .is_err()
    );
}

#[test]
fn order_is_rejected_when_required_broker_data_is_missing() {
    let market = build_order_request(Side::Buy, 1, None);
    let priced = build_order_request(Side::Buy, 1, Some(100));
    for (text, order_request, needs_last_price, reason) in [
        ("order_value = 10", &market, true, "the price of AAPL"),
        ("price_percent = 10", &priced, true, "the price of AAPL"),
        ("day_loss = 10", &market, false, "today's loss"),
    ] {
        let limits = parse_limits(text);
        let needs_positions = !needs_last_price;
        assert_eq!(
            limits.required_broker_data(order_request, RiskCheckKind::NewOrReplacedOrder),
            RequiredBrokerData {
                needs_positions,
                needs_daily_pnl: needs_positions,
                needs_last_price
            }
        );
        let violation = limits
            .check_order(
                order_request,
                RiskCheckKind::NewOrReplacedOrder,
                &RiskCheckInputs::default(),
            )
            .unwrap_err()
            .to_string();
        assert!(violation.contains(reason), "{violation}");
    }
    // A buy limit order needs no broker data for these limits.
    let limits = parse_limits("order_value = 100\norder_shares = 1");
    assert_eq!(
        limits.required_broker_data(&priced, RiskCheckKind::NewOrReplacedOrder),
        RequiredBrokerData::default()
    );
    assert_eq!(
        limits.check_order(
            &priced,
            RiskCheckKind::NewOrReplacedOrder,
            &RiskCheckInputs::default()
        ),
        Ok(())
    );
}

#[test]
fn broker_prompts_are_confirmed_depending_on_risk_limits() {
    let own = parse_limits("order_shares = 10");
    assert!(
        own.may_confirm_broker_prompt("o383", false)
            && own.may_confirm_broker_prompt("o354", false)
    );
    assert!(
        !own.may_confirm_broker_prompt("o163", false)
            && !own.may_confirm_broker_prompt("o451", false)
    );
    assert!(RiskLimits::default().may_confirm_broker_prompt("o163", false));
}

#[test]
fn zero_limit_is_invalid() {
    let error = parse_limits("day_loss = 0").validation_error();
    assert_eq!(error.as_deref(), Some("day_loss must be above 0"));
    assert_eq!(
        parse_limits("order_value = '2500.50'").validation_error(),
        None
    );
}

#[test]
fn stop_is_valued_at_expected_fill_price() {
    let limits = parse_limits("order_value = 1000");
    let stop_limit = |stop: i64, limit: i64| OrderType::StopLimit {
        stop_price: stop.into(),
        limit_price: limit.into(),
    };
    for (side, kind, quantity, value) in [
        (Side::Buy, stop_order_with_price(1), 500, "75000"),
        (Side::Buy, stop_order_with_price(200), 6, "1200"),
        (Side::Sell, stop_order_with_price(1), 7, "1050"),
        (Side::Sell, stop_limit(200, 1), 6, "1200"),
        (
            Side::Buy,
            OrderType::TrailingStop(TrailingStopOffset::Amount(50.into())),
            6,
            "1200",
        ),
        (
            Side::Buy,
            OrderType::TrailingStop(TrailingStopOffset::Percent(50.into())),
            6,
            "1350",
        ),
        (
            Side::Buy,
            limit_order_with_price(Decimal::MAX),
            1000,
            &*Decimal::MAX.to_string(),
        ),
    ] {
        let order_request = OrderRequest::new("AAPL", side, kind, quantity);
        let violation = limits
            .check_order(
                &order_request,
                RiskCheckKind::NewOrReplacedOrder,
                &build_risk_inputs(150, 0, 0),
            )
            .unwrap_err()
            .to_string();
        assert!(
            violation.ends_with(&format!("worth {value}")),
            "{violation}"
        );
        assert!(
            limits
                .check_order(
                    &order_request,
                    RiskCheckKind::NewOrReplacedOrder,
                    &RiskCheckInputs::default()
                )
                .is_err()
        );
    }
}

#[test]
fn exit_price_is_limited_only_in_adverse_direction() {
    let limits = parse_limits("price_percent = 5\norder_value = 1600\nday_loss = 1");
    let exit = |side, limit| {
        limits.check_order(
            &build_order_request(side, 100, Some(limit)),
            RiskCheckKind::ExitPriceChange,
            &build_risk_inputs(150, 0, -9),
        )
    };
    assert!(exit(Side::Sell, 300).is_ok() && exit(Side::Buy, 15).is_ok());
    assert!(exit(Side::Sell, 15).is_err() && exit(Side::Buy, 300).is_err());
    let bracket = |profit| {
        let bracket_exits = Some(BracketExits {
            take_profit: limit_order_with_price(profit),
            stop_loss: stop_order_with_price(14),
        });
        let order_request = OrderRequest {
            bracket_exits,
            ..build_order_request(Side::Buy, 10, None)
        };
        limits.check_order(
            &order_request,
            RiskCheckKind::NewOrReplacedOrder,
            &build_risk_inputs(150, 0, 0),
        )
    };
    assert!(bracket(170).is_ok() && bracket(17).is_err());
}

#[test]
fn size_prompts_are_confirmed_for_closing_orders() {
    for text in [
        "day_loss = 1000",
        "order_shares = 10",
        "no_symbols = ['GME']",
    ] {
        assert!(
            parse_limits(text).may_confirm_broker_prompt("o383", true)
                && parse_limits(text).may_confirm_broker_prompt("o451", true)
        );
    }
    assert!(parse_limits("day_loss = 1000").may_confirm_broker_prompt("o163", true));
    assert!(!parse_limits("order_shares = 10").may_confirm_broker_prompt("o163", true));
}

#[test]
fn malformed_symbol_in_limits_is_invalid() {
    for name in ["symbols", "no_symbols"] {
        for entry in ["GME, AMC", "TSLA ", "BRK-B", "BRK/B", ""] {
            let error = parse_limits(&format!("{name} = ['SPY', '{entry}']")).validation_error();
            assert!(error.unwrap().starts_with(&format!("{name} has {entry:?}")));
        }
        assert_eq!(
            parse_limits(&format!("{name} = ['brk.b']")).validation_error(),
            None
        );
    }
}
