//! Checks the layering: each module may use only those listed before it in the table of its
//! program's `lib.rs`, and likewise for the submodules in `dataplane/src/shard.rs`.

use std::fs;
use std::path::{Path, PathBuf};

/// Source directories of the daemon's crates.
const SOURCE_DIRS: [&str; 5] = [
    "common/src",
    "protocol/src",
    "config/src",
    "dataplane/src",
    "src",
];

/// Folders of the data plane whose submodules are layers of their own.
const GROUPS: [&str; 1] = ["ingress"];

/// The only use of a higher layer within `shard`: a command can be a closure over the state.
const ALLOWED_SHARD_LAYER_VIOLATION: &str = "command.rs uses state";

/// Returns the module names from the table at the top of `file`, lowest layer first.
fn read_layer_order(file: &str) -> Vec<String> {
    let text = fs::read_to_string(crate_path(file)).expect("the sources can be read");
    let rows = text.lines().filter_map(|line| line.strip_prefix("//! | `"));
    let names = rows.filter_map(|row| row.split_once("` |"));
    let names = names.flat_map(|(names, _)| names.split("`, `").map(str::to_owned));
    names.collect()
}

fn crate_path(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(path)
}

fn collect_source_files(dir: &Path, found: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(dir).expect("the sources can be read") {
        let path = entry.expect("the sources can be read").path();
        if path.is_dir() {
            collect_source_files(&path, found);
        } else if path.extension().is_some_and(|kind| kind == "rs") {
            found.push(path);
        }
    }
}

/// Returns the modules that `text` refers to directly after `prefix`, in imports or inline.
fn find_used_modules(text: &str, prefix: &str) -> Vec<String> {
    let is_code = |line: &&str| !line.trim_start().starts_with("//");
    let code: Vec<&str> = text.lines().filter(is_code).collect();
    let code = code.join("\n");
    let paths = code.split(prefix).skip(1);
    paths.flat_map(first_path_segments).collect()
}

/// Returns the first segment of a path, or of each path in a `{…}` group.
fn first_path_segments(paths: &str) -> Vec<String> {
    let is_name = |c: char| c.is_ascii_alphanumeric() || c == '_';
    let Some(group) = paths.strip_prefix('{') else {
        return vec![paths.chars().take_while(|it| is_name(*it)).collect()];
    };
    let (mut names, mut depth, mut is_first) = (vec![String::new()], 0, true);
    for c in group.chars() {
        match c {
            '{' => depth += 1,
            '}' if depth == 0 => break,
            '}' => depth -= 1,
            ',' if depth == 0 => {
                names.push(String::new());
                is_first = true;
            }
            ':' => is_first = false,
            _ if depth == 0 && is_first && is_name(c) => {
                names.last_mut().expect("the sources can be read").push(c);
            }
            _ => {}
        }
    }
    names
}

#[test]
fn modules_depend_only_on_lower_layers() {
    assert_module_layer_order("src/lib.rs", &SOURCE_DIRS, 200);
}

#[test]
fn trader_modules_depend_only_on_lower_layers() {
    assert_module_layer_order("../trading/src/lib.rs", &["../trading/src"], 150);
    assert_module_layer_order(
        "../trading/common/src/lib.rs",
        &["../trading/common/src"],
        5,
    );
}

/// Asserts that the modules in `source_dirs` follow the order of the table in the file `table`,
/// and that more than `min_files` files were checked.
fn assert_module_layer_order(table: &str, source_dirs: &[&str], min_files: usize) {
    let layers = read_layer_order(table);
    let layer_of = |name: &str| layers.iter().position(|it| it == name);
    let (mut files, mut violations) = (0, Vec::new());
    for dir in source_dirs {
        let mut paths = Vec::new();
        collect_source_files(&crate_path(dir), &mut paths);
        for path in paths {
            let inner = path
                .strip_prefix(crate_path(dir))
                .expect("the sources can be read");
            let first = inner
                .iter()
                .next()
                .expect("the sources can be read")
                .to_str()
                .expect("file names are UTF-8");
            let parts: Vec<_> = inner.iter().take(2).filter_map(|it| it.to_str()).collect();
            let nested = parts.join("::");
            let module = match first.trim_end_matches(".rs") {
                // A crate root declares all of its modules.
                "lib" | "main" => continue,
                _ if dir.starts_with("protocol") => "protocol",
                _ if dir.starts_with("config") => "config",
                _ if GROUPS.contains(&first) => nested.trim_end_matches(".rs"),
                group if GROUPS.contains(&group) => continue,
                module => module,
            };
            let own = layer_of(module);
            let own = own.unwrap_or_else(|| panic!("{module} is not in the table of {table}"));
            files += 1;
            let text = fs::read_to_string(&path).expect("the sources can be read");
            let mut used = find_used_modules(&text, "crate::");
            for group in GROUPS {
                let names = find_used_modules(&text, &format!("{group}::"));
                used.extend(names.iter().map(|name| format!("{group}::{name}")));
            }
            for name in used {
                if let Some(above) = layer_of(&name).filter(|other| *other > own) {
                    let above = &layers[above];
                    violations.push(format!(
                        "{} uses {above}, which is in a higher layer",
                        path.display()
                    ));
                }
            }
        }
    }
    assert!(files > min_files, "{files}");
    assert!(violations.is_empty(), "{}", violations.join("\n"));
}

#[test]
fn shard_modules_depend_only_on_lower_layers() {
    let layers = read_layer_order("dataplane/src/shard.rs");
    let layer_of = |name: &str| layers.iter().position(|it| it == name);
    let root = crate_path("dataplane/src/shard");
    let (mut paths, mut upward) = (Vec::new(), Vec::new());
    collect_source_files(&root, &mut paths);
    for path in paths {
        let inner = path.strip_prefix(&root).unwrap();
        let first = inner.iter().next().unwrap().to_str().unwrap();
        let module = first.trim_end_matches(".rs");
        let own = layer_of(module);
        let own = own.unwrap_or_else(|| panic!("{module} is not in the table of shard.rs"));
        let text = fs::read_to_string(&path).unwrap();
        let relative_prefix = "super::".repeat(inner.iter().count());
        for prefix in ["shard::", &relative_prefix] {
            for name in find_used_modules(&text, prefix) {
                if layer_of(&name).is_some_and(|other| other > own) {
                    upward.push(format!("{} uses {name}", inner.display()));
                }
            }
        }
    }
    assert_eq!(upward, [ALLOWED_SHARD_LAYER_VIOLATION]);
}

#[test]
fn finds_modules_in_grouped_and_inline_paths() {
    let text = "use crate::{\n    app::{a, b},\n    hub,\n    node::Node,\n};\nuse crate::event::Event;\n\
                // crate::cli\nfn f() { crate::http::g(); }";
    let mut used_modules = find_used_modules(text, "crate::");
    used_modules.retain(|name| !name.is_empty());
    assert_eq!(used_modules, ["app", "hub", "node", "event", "http"]);
}
