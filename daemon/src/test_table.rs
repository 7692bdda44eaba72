//! Text tables for table-driven tests. Unlike arrays of tuples, rustfmt leaves them one case per
//! line.

/// Splits each non-empty line of `table` at ` => ` into an input and an expected value.
pub(crate) fn parse_test_cases(table: &str) -> impl Iterator<Item = (&str, &str)> {
    let lines = table.lines().filter(|line| !line.trim().is_empty());
    lines.map(|line| {
        let sides = line.split_once(" => ");
        let (one, other) = sides.unwrap_or_else(|| panic!("{line:?} has no ` => ` separator"));
        (one.trim(), other.trim())
    })
}
