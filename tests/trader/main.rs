//! Behaviour tests of the trader, against the simulated exchange. Each module covers one feature.

mod accounts;
mod broker_delays;
mod broker_scenarios;
mod brokers;
mod exchange;
mod exit_orders;
mod fees;
mod fills;
mod halts;
mod staging;
mod trader_crashes;
