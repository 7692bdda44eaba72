//! Table-driven definitions of Prometheus metrics.

use tidings_common::prometheus::MetricsPage;

/// A metric's name, its help text, and a function that reads its value from a `T`.
pub(super) type MetricDef<T, V = f64> = (&'static str, &'static str, fn(&T) -> V);

/// Builds an array of [`MetricDef`]s from entries of the form `name = getter, help;`.
macro_rules! metric_defs {
    ($($name:literal = $value:expr, $help:literal;)*) => { [$(($name, $help, $value)),*] };
}

pub(super) use metric_defs;

/// Adds each metric in `defs` to `page`, with its value from `source`.
pub(super) fn write_metrics<T>(source: &T, defs: &[MetricDef<T>], page: &mut MetricsPage) {
    for (name, help, value) in defs {
        page.add_metric(name, help, value(source));
    }
}
