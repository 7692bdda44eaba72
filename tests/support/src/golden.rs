//! Golden files: stored formats, wire formats and user-facing names that must not change.
//!
//! The files are in `tests/golden`. serde and clap derive these names from Rust identifiers, so an
//! innocent rename would change them, and with `#[serde(default)]` silently drop stored data.

use std::{
    env,
    fmt::Debug,
    fmt::Write,
    fs,
    path::{Path, PathBuf},
};

use serde::{
    Serialize,
    de::{self, DeserializeOwned, Visitor},
};
use serde_json::Value;

/// JSON samples from a golden file, which has one `label JSON` pair on each line.
pub struct GoldenSamples(Vec<String>);

impl GoldenSamples {
    /// Loads the samples that have `label` in `tests/golden/{file}.txt`.
    pub fn load(file: &str, label: &str) -> Self {
        let text = fs::read_to_string(golden_file_path(file)).expect("the golden file exists");
        let samples = text.lines().filter_map(|line| line.split_once(' '));
        let samples = samples.filter(|(found, _)| *found == label);
        let samples: Vec<_> = samples.map(|(_, json)| json.to_owned()).collect();
        assert!(!samples.is_empty(), "{file} has no sample of {label}");
        Self(samples)
    }

    /// Asserts that each sample parses as `T` and serializes to the same JSON again.
    #[track_caller]
    pub fn assert_round_trip<T: Serialize + DeserializeOwned>(&self) -> &Self {
        for sample in &self.0 {
            let written = serde_json::to_string(&parse_json::<T>(sample)).expect("`T` serializes");
            assert_eq!(parse_json::<Value>(&written), parse_json::<Value>(sample));
        }
        self.assert_covers_fields_and_variants::<T>()
    }

    /// Asserts that no field of a `{"variant": {fields}}` sample is ignored, for enums that are
    /// only deserialized. Optional fields in the samples must differ from their defaults.
    #[track_caller]
    pub fn assert_no_field_is_ignored<T: DeserializeOwned + PartialEq + Debug>(&self) -> &Self {
        for sample in &self.0 {
            let (complete, json) = (parse_json::<T>(sample), parse_json::<Value>(sample));
            for (variant, fields) in json.as_object().expect("a sample is an object") {
                let fields = fields.as_object().expect("a variant has named fields");
                for name in fields.keys() {
                    let mut others = fields.clone();
                    others.remove(name);
                    let reduced = serde_json::json!({ variant: others }).to_string();
                    let reduced = serde_json::from_str::<T>(&reduced).ok();
                    assert_ne!(reduced.as_ref(), Some(&complete), "`{name}` is ignored");
                }
            }
        }
        self.assert_covers_fields_and_variants::<T>()
    }

    /// Asserts that every field or variant of `T` occurs in some sample.
    #[track_caller]
    pub fn assert_covers_fields_and_variants<T: DeserializeOwned>(&self) -> &Self {
        let mut names: &[&str] = &[];
        let _ = T::deserialize(SerdeNameCollector(&mut names));
        for name in names {
            let quoted = format!("\"{name}\"");
            let is_covered = self.0.iter().any(|sample| sample.contains(&quoted));
            assert!(is_covered, "no golden sample has {quoted}");
        }
        self
    }
}

/// Asserts that `actual` equals `tests/golden/{file}.txt`. With `UPDATE_GOLDEN=1`, writes the file.
#[track_caller]
pub fn assert_matches_golden_file(file: &str, actual: &str) {
    let advice = "Removing a line breaks users. UPDATE_GOLDEN=1 records added ones";
    assert_matches_file(&golden_file_path(file), actual, advice);
}

/// Asserts that `actual` equals `docs/{page}.md`. With `UPDATE_GOLDEN=1`, writes the page.
#[track_caller]
pub fn assert_matches_generated_page(page: &str, actual: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("../../docs/{page}.md"));
    assert_matches_file(&path, actual, "UPDATE_GOLDEN=1 generates it again");
}

#[track_caller]
fn assert_matches_file(path: &Path, actual: &str, advice: &str) {
    if env::var_os("UPDATE_GOLDEN").is_some() {
        fs::write(path, actual).expect("the golden file is writable");
    }
    let expected = fs::read_to_string(path).expect("the golden file exists");
    let only_in = |text: &str, other: &str| -> Vec<String> {
        let lines = text
            .lines()
            .filter(|line| other.lines().all(|it| it != *line));
        lines.map(str::to_owned).collect()
    };
    assert!(
        actual == expected,
        "{} differs. {advice}.\nRemoved: {:#?}\nAdded: {:#?}",
        path.display(),
        only_in(&expected, actual),
        only_in(actual, &expected),
    );
}

/// Lists every subcommand and argument of `command`, one on each line, without help texts.
pub fn list_cli_arguments(command: &clap::Command) -> String {
    let mut lines = String::new();
    write_cli_arguments(&mut lines, command.get_name(), command).expect("a string is writable");
    lines
}

fn write_cli_arguments(out: &mut String, path: &str, command: &clap::Command) -> std::fmt::Result {
    writeln!(out, "{path}")?;
    for argument in command.get_arguments() {
        match argument.get_long() {
            Some(long) => write!(out, "{path} --{long}")?,
            None => write!(out, "{path} <{}>", argument.get_id())?,
        }
        if let Some(short) = argument.get_short() {
            write!(out, " -{short}")?;
        }
        for value in argument.get_possible_values() {
            write!(out, " value={}", value.get_name())?;
        }
        for default in argument.get_default_values() {
            write!(out, " default={}", default.to_string_lossy())?;
        }
        writeln!(out)?;
    }
    for subcommand in command.get_subcommands() {
        let path = format!("{path} {}", subcommand.get_name());
        write_cli_arguments(out, &path, subcommand)?;
    }
    Ok(())
}

fn golden_file_path(file: &str) -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join(format!("../golden/{file}.txt"))
}

#[track_caller]
fn parse_json<T: DeserializeOwned>(json: &str) -> T {
    serde_json::from_str(json).unwrap_or_else(|error| panic!("{error}: {json}"))
}

/// A deserializer that only records the field or variant names that a type asks for.
struct SerdeNameCollector<'a>(&'a mut &'static [&'static str]);

impl<'de> de::Deserializer<'de> for SerdeNameCollector<'_> {
    type Error = de::value::Error;

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Self::Error> {
        Err(de::Error::custom("the probe has no data"))
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Self::Error> {
        *self.0 = fields;
        self.deserialize_any(visitor)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Self::Error> {
        self.deserialize_struct(name, variants, visitor)
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf option
        unit unit_struct newtype_struct seq tuple tuple_struct map identifier ignored_any
    }
}
