//! Figures for Prometheus, as tables.

use crate::prometheus::Page;

/// One of some kind of thing: its name, what it means, and where it stands.
pub(super) type Figure<T, V = f64> = (&'static str, &'static str, fn(&T) -> V);

/// [`Figure`]s, each on a line: what it means stands behind.
macro_rules! figures {
    ($($name:literal = $value:expr, $help:literal;)*) => { [$(($name, $help, $value)),*] };
}

pub(super) use figures;

/// Those of one thing.
pub(super) fn expose<T>(of: &T, figures: &[Figure<T>], page: &mut Page) {
    for (name, help, value) in figures {
        page.one(name, help, value(of));
    }
}
