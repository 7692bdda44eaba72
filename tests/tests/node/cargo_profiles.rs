//! Checks the Cargo build profiles.

use std::collections::BTreeMap;

/// Returns the per-package overrides of one setting in a Cargo profile.
fn read_overrides(profile: &str, setting: &str) -> BTreeMap<&'static str, &'static str> {
    let text = include_str!("../../../Cargo.toml");
    let section = text.split_once(&format!("[profile.{profile}.package]\n"));
    let lines = section.expect("profile has package overrides").1.lines();
    let lines = lines.take_while(|line| !line.starts_with('['));
    lines
        .filter_map(|line| line.split_once(&format!(".{setting} = ")))
        .collect()
}

#[test]
fn dist_profile_fully_optimizes_every_package() {
    let manifest = include_str!("../../../Cargo.toml");
    assert!(manifest.contains("[profile.dist]\ninherits = \"release\"\nopt-level = 3\n"));
    for (setting, best) in [("opt-level", "3"), ("codegen-units", "1")] {
        let shipped = read_overrides("dist", setting);
        for (name, inherited) in read_overrides("release", setting) {
            let value = shipped.get(name).unwrap_or(&inherited);
            assert_eq!(*value, best, "{setting} of {name} in `dist`");
        }
    }
}
