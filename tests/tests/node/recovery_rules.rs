//! Checks the cross-references between `docs/recovery.md` and the code. The page names the
//! functions that enforce each rule and the checks that fail without it, and comments cite the
//! rules.

use std::collections::BTreeSet;
use std::fs;

use super::docs::root;

const RECOVERY_DOC: &str = "docs/recovery.md";

/// Base directory of the page's paths, unless they are relative to the repository root.
const SLOTS_DIR: &str = "cluster/history/src/slots";

#[test]
fn documented_functions_exist() {
    let mut missing = Vec::new();
    for (rule, named) in rules(&read(RECOVERY_DOC)) {
        let mut source = None;
        for name in named {
            if name.ends_with(".rs") {
                source = Some(read(name));
            } else if name.starts_with(char::is_lowercase) {
                let function = format!("fn {name}(");
                let found = source.as_ref().is_some_and(|it| it.contains(&function));
                missing.extend((!found).then(|| format!("{rule}: {name}")));
            }
        }
        missing.extend(source.is_none().then(|| format!("{rule}: any file")));
    }
    assert!(missing.is_empty(), "{missing:?}");
}

#[test]
fn doc_lists_every_rule_the_simulation_can_disable() {
    let page = read(RECOVERY_DOC);
    let named = rules(&page).into_iter().flat_map(|(_, named)| named);
    let named: BTreeSet<&str> = named
        .filter(|name| name.starts_with(char::is_uppercase))
        .collect();
    let source = read("rules.rs");
    let list = source
        .split("enum Rule {")
        .nth(1)
        .expect("`enum Rule` exists");
    let list = list.split("\n}").next().unwrap_or_default();
    let variants = list
        .lines()
        .filter_map(|line| line.trim().strip_suffix(','));
    let left_out = variants.filter(|name| name.starts_with(char::is_uppercase));
    assert_eq!(named, left_out.collect::<BTreeSet<_>>());
}

#[test]
fn comments_cite_only_documented_rules() {
    let page = read(RECOVERY_DOC);
    let known: BTreeSet<&str> = rules(&page).into_iter().map(|(rule, _)| rule).collect();
    let (mut dirs, mut cited) = (vec![root().join(SLOTS_DIR)], BTreeSet::new());
    while let Some(dir) = dirs.pop() {
        for entry in fs::read_dir(&dir).expect("read source dir") {
            let path = entry.expect("read dir entry").path();
            if path.is_dir() {
                dirs.push(path);
                continue;
            }
            let text = fs::read_to_string(&path).expect("sources are text");
            let text = text.to_lowercase();
            let names = text.split("rule *").skip(1);
            cited.extend(names.filter_map(|rest| Some(rest.split_once('*')?.0.to_owned())));
        }
    }
    assert!(!cited.is_empty());
    cited.retain(|rule| !known.contains(&**rule));
    assert!(
        cited.is_empty(),
        "rules missing from {RECOVERY_DOC}: {cited:?}"
    );
}

/// Parses the rule tables into each rule's name and the code spans in its other columns.
fn rules(page: &str) -> Vec<(&str, Vec<&str>)> {
    let rows = page.lines().filter_map(|line| line.strip_prefix("| **"));
    rows.map(|row| {
        let (rule, row) = row.split_once("**").expect("a rule has a name");
        let (_, named) = row.split_once(" | ").expect("rule row has a code column");
        (rule, named.split('`').skip(1).step_by(2).collect())
    })
    .collect()
}

/// Reads a file named on the page.
fn read(name: &str) -> String {
    let in_slots_dir = root().join(SLOTS_DIR).join(name);
    let path = if in_slots_dir.exists() {
        in_slots_dir
    } else {
        root().join(name)
    };
    fs::read_to_string(&path).unwrap_or_else(|e| panic!("{}: {e}", path.display()))
}
