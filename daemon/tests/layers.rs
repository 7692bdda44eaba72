//! The house stands: each module uses only those before it in the table of `src/lib.rs`.

use std::fs;
use std::path::{Path, PathBuf};

/// The folders of the crates that the house consists of.
const CRATES: [&str; 4] = ["base/src", "config/src", "plane/src", "src"];

/// The modules from the ground up.
fn floors() -> Vec<String> {
    let lib = fs::read_to_string(here("src/lib.rs")).expect("the sources can be read");
    let rows = lib.lines().filter_map(|line| line.strip_prefix("//! | `"));
    let names = rows.filter_map(|row| row.split_once("` |"));
    let names = names.flat_map(|(names, _)| names.split("`, `").map(str::to_owned));
    names.collect()
}

fn here(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(path)
}

fn sources(folder: &Path, found: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(folder).expect("the sources can be read") {
        let path = entry.expect("the sources can be read").path();
        if path.is_dir() {
            sources(&path, found);
        } else if path.extension().is_some_and(|kind| kind == "rs") {
            found.push(path);
        }
    }
}

/// The modules that a text names by `crate::`, in a `use` or in between.
fn used(text: &str) -> Vec<String> {
    let is_code = |line: &&str| !line.trim_start().starts_with("//");
    let code: Vec<&str> = text.lines().filter(is_code).collect();
    let code = code.join("\n");
    let paths = code.split("crate::").skip(1);
    paths.flat_map(first_names).collect()
}

/// The first name of a path, or of each in a group.
fn first_names(paths: &str) -> Vec<String> {
    let is_name = |letter: char| letter.is_ascii_alphanumeric() || letter == '_';
    let Some(group) = paths.strip_prefix('{') else {
        return vec![paths.chars().take_while(|it| is_name(*it)).collect()];
    };
    let (mut names, mut depth, mut is_first) = (vec![String::new()], 0, true);
    for letter in group.chars() {
        match letter {
            '{' => depth += 1,
            '}' if depth == 0 => break,
            '}' => depth -= 1,
            ',' if depth == 0 => {
                names.push(String::new());
                is_first = true;
            }
            ':' => is_first = false,
            _ if depth == 0 && is_first && is_name(letter) => {
                names
                    .last_mut()
                    .expect("the sources can be read")
                    .push(letter);
            }
            _ => {}
        }
    }
    names
}

#[test]
fn each_module_uses_only_what_stands_below_it() {
    let floors = floors();
    let floor = |name: &str| floors.iter().position(|it| it == name);
    let (mut files, mut wrong) = (0, Vec::new());
    for folder in CRATES {
        let mut paths = Vec::new();
        sources(&here(folder), &mut paths);
        for path in paths {
            let inner = path
                .strip_prefix(here(folder))
                .expect("the sources can be read");
            let first = inner
                .iter()
                .next()
                .expect("the sources can be read")
                .to_str()
                .unwrap();
            let module = match first.trim_end_matches(".rs") {
                // The root of a crate names its modules.
                "lib" | "main" => continue,
                _ if folder.starts_with("config") => "config",
                module => module,
            };
            let own = floor(module);
            let own = own.unwrap_or_else(|| panic!("{module} is not in the table of src/lib.rs"));
            files += 1;
            for name in used(&fs::read_to_string(&path).expect("the sources can be read")) {
                if let Some(above) = floor(&name).filter(|other| *other > own) {
                    let above = &floors[above];
                    wrong.push(format!(
                        "{} uses {above}, which stands above",
                        path.display()
                    ));
                }
            }
        }
    }
    assert!(files > 200, "{files}");
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn modules_are_found_however_they_are_named() {
    let text = "use crate::{\n    app::{a, b},\n    hub,\n    node::Node,\n};\nuse crate::event::Event;\n\
                // crate::cli\nfn f() { crate::http::g(); }";
    let mut used = used(text);
    used.retain(|name| !name.is_empty());
    assert_eq!(used, ["app", "hub", "node", "event", "http"]);
}
