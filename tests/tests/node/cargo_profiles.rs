//! Checks the Cargo build profiles.

use std::collections::BTreeMap;

/// Returns the per-package `opt-level` overrides of a Cargo profile.
fn read_opt_level_overrides(profile: &str) -> BTreeMap<&'static str, &'static str> {
    let text = include_str!("../../../Cargo.toml");
    let section = text.split_once(&format!("[profile.{profile}.package]\n"));
    let lines = section.expect("profile has package overrides").1.lines();
    let lines = lines.take_while(|line| !line.starts_with('['));
    lines
        .filter_map(|line| line.split_once(".opt-level = "))
        .collect()
}

#[test]
fn dist_profile_fully_optimizes_every_package() {
    let manifest = include_str!("../../../Cargo.toml");
    assert!(manifest.contains("[profile.dist]\ninherits = \"release\"\nopt-level = 3\n"));
    let shipped = read_opt_level_overrides("dist");
    let mut lower_levels = read_opt_level_overrides("release");
    lower_levels.retain(|_, level| *level != "3");
    for name in lower_levels.keys() {
        let level = shipped.get(name);
        assert_eq!(
            level,
            Some(&"3"),
            "`dist` inherits a lower opt-level for {name}"
        );
    }
}
