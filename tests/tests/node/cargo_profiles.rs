//! Checks the Cargo build profiles.

#[test]
fn release_and_dist_fully_optimize_every_package() {
    let manifest = include_str!("../../../Cargo.toml");
    for (profile, settings) in [
        ("release", "lto = \"fat\"\ncodegen-units = 1"),
        (
            "dist",
            "inherits = \"release\"\ndebug = \"line-tables-only\"",
        ),
    ] {
        assert!(
            manifest.contains(&format!("[profile.{profile}]\n{settings}\n\n")),
            "{profile}"
        );
        assert!(
            !manifest.contains(&format!("[profile.{profile}.")),
            "{profile} has overrides"
        );
    }
}
