//! Tables of cases for tests, as text: rustfmt would give each part of a long case its own line.

/// The cases, each on a line with ` => ` between its two sides.
pub(crate) fn cases(table: &str) -> impl Iterator<Item = (&str, &str)> {
    let lines = table.lines().filter(|line| !line.trim().is_empty());
    lines.map(|line| {
        let sides = line.split_once(" => ");
        let (one, other) = sides.unwrap_or_else(|| panic!("{line:?} has one side"));
        (one.trim(), other.trim())
    })
}
