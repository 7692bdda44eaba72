//! PURE: translates `log.level` into a tracing filter.
//!
//! The setting names modules as if there were one crate (`tidings::shard`), whereas log targets
//! include the actual crate.

use tracing::Level;
use tracing_subscriber::filter::{LevelFilter, Targets};

/// Lower-layer crates with their top-level modules.
const MODULES_BY_CRATE: [(&str, &str); 2] = [
    (
        "tidings_common",
        "bearer claims clock cookies dial expiring_map histogram http_client id json_object locks \
         log_line log_throttle memory open_files pacing passwords pem prometheus random rejection_log \
         reloadable secret service shell_syntax small_map stderr stop_signals tail text_file tls utf8 version",
    ),
    (
        "tidings_dataplane",
        "admin_events byte_permits compression connection_options cursor event handler hub ids \
         ingress limits linked_servers login memory_budget peers rebalance recovery room_index \
         shard transport",
    ),
];

/// The module of chitchat that warns of each full transfer of a node's state, which is routine after a restart.
const GOSSIP_STATE_TARGET: &str = "chitchat::state";

/// Builds the filter for a `log.level` setting. Span filters in brackets are ignored.
pub(super) fn build_log_filter(level: &str) -> Targets {
    let level = qualify_log_targets_with_crate(level);
    let directives = level.split(',').map(str::trim);
    let filter = directives.fold(Targets::new(), |targets, directive| {
        let (target, level) = directive.rsplit_once('=').unwrap_or(("", directive));
        let level = level.parse().unwrap_or(LevelFilter::INFO);
        match target.split('[').next() {
            None | Some("") => targets.with_default(level),
            Some(target) => targets.with_target(target, level),
        }
    });
    if level.contains("chitchat") || filter.would_enable(GOSSIP_STATE_TARGET, &Level::DEBUG) {
        filter
    } else {
        filter.with_target(GOSSIP_STATE_TARGET, LevelFilter::OFF)
    }
}

/// Rewrites the targets in a `log.level` setting to their actual crates.
fn qualify_log_targets_with_crate(level: &str) -> String {
    let rewritten = level.split(',').map(|directive| {
        // The cluster's recovery history is a separate crate.
        if let Some(level) = directive.trim().strip_prefix("tidings_cluster=") {
            return format!("{directive},tidings_history={level}");
        }
        let path = directive.trim().strip_prefix("tidings::");
        let module = path.and_then(|path| path.split([':', '=', '[']).next());
        let owner = MODULES_BY_CRATE
            .iter()
            .find(|(_, modules)| modules.split(' ').any(|it| module == Some(it)));
        match (owner, path) {
            (Some((name, _)), Some(path)) => format!("{name}::{path}"),
            _ => directive.to_owned(),
        }
    });
    rewritten.collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use std::{fs, path::Path};

    use super::*;
    use crate::test_table::parse_test_cases;

    #[test]
    fn log_targets_are_qualified_with_their_crate_name() {
        for (setting, expected) in parse_test_cases(
            "
            info,tidings::shard=debug => info,tidings_dataplane::shard=debug
            tidings::ingress::relay=debug => tidings_dataplane::ingress::relay=debug
            hyper::idle=off => hyper::idle=off
            tidings::http=trace, tidings=debug => tidings::http=trace, tidings=debug
            warn => warn
            tidings_cluster=info => tidings_cluster=info,tidings_history=info
            ",
        ) {
            assert_eq!(qualify_log_targets_with_crate(setting), expected);
        }
    }

    #[test]
    fn filter_applies_per_module_levels() {
        let filter = build_log_filter("warn, tidings::shard=debug,quinn[drive]=off");
        for (target, level, expected) in [
            ("tidings::http", Level::WARN, true),
            ("tidings::http", Level::INFO, false),
            ("tidings_dataplane::shard::socket", Level::DEBUG, true),
            ("tidings_dataplane::shard", Level::TRACE, false),
            ("quinn::endpoint", Level::ERROR, false),
        ] {
            assert_eq!(
                filter.would_enable(target, &level),
                expected,
                "{target} {level}"
            );
        }
    }

    /// The warning is in `compute_partial_delta_respecting_mtu`, in src/state.rs of chitchat 0.11.2.
    #[test]
    fn routine_gossip_warnings_appear_only_on_request() {
        for (setting, target, expected) in [
            ("info", "chitchat::state", false),
            ("info", "chitchat::server", true),
            ("debug", "chitchat::state", true),
            ("info,chitchat=warn", "chitchat::state", true),
        ] {
            let is_logged = build_log_filter(setting).would_enable(target, &Level::WARN);
            assert_eq!(is_logged, expected, "{setting} {target}");
        }
    }

    #[test]
    fn module_lists_match_source_files() {
        for (name, modules) in MODULES_BY_CRATE {
            let dir = name.trim_start_matches("tidings_");
            let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join(dir).join("src");
            let files = fs::read_dir(dir).unwrap().map(|file| file.unwrap().path());
            let files = files.filter(|path| path.is_file());
            let mut found: Vec<String> = files
                .map(|path| path.file_stem().unwrap().to_str().unwrap().to_owned())
                .filter(|module| module != "lib")
                .collect();
            found.sort();
            assert_eq!(found.join(" "), modules, "{name}");
        }
    }
}
