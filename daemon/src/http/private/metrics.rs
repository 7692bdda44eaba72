//! Figures for Prometheus, as tables.

use crate::prometheus::MetricsPage;

/// One of some kind of thing: its name, what it means, and where it stands.
pub(super) type MetricDef<T, V = f64> = (&'static str, &'static str, fn(&T) -> V);

/// [`Figure`]s, each on a line: what it means stands behind.
macro_rules! metric_defs {
    ($($name:literal = $value:expr, $help:literal;)*) => { [$(($name, $help, $value)),*] };
}

pub(super) use metric_defs;

/// Those of one thing.
pub(super) fn write_metrics<T>(source: &T, defs: &[MetricDef<T>], page: &mut MetricsPage) {
    for (name, help, value) in defs {
        page.metric(name, help, value(source));
    }
}
