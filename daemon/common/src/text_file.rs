//! Reading of settings, secrets and PEM files in the encodings that editors and shells produce.

use std::{io, path::Path};

/// Reads a file with [`decode`].
pub fn read(path: &Path) -> io::Result<String> {
    decode(&std::fs::read(path)?)
}

/// Decodes UTF-8, or UTF-16 with a byte-order mark as written by Windows PowerShell's `>`. Strips
/// the mark. Errors never quote the input.
pub fn decode(bytes: &[u8]) -> io::Result<String> {
    let utf16 = |bytes: &[u8], unit: fn([u8; 2]) -> u16| {
        let (pairs, rest) = bytes.as_chunks();
        let units: Vec<u16> = pairs.iter().copied().map(unit).collect();
        String::from_utf16(&units).ok().filter(|_| rest.is_empty())
    };
    let text = match bytes {
        [0xff, 0xfe, rest @ ..] => utf16(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => utf16(rest, u16::from_be_bytes),
        bytes => str::from_utf8(bytes).ok().map(str::to_owned),
    };
    // UTF-16 without a mark can be valid UTF-8, but it contains NUL bytes.
    let text = text.filter(|text| !text.contains('\0'));
    let text = text.ok_or_else(|| {
        io::Error::new(
            io::ErrorKind::InvalidData,
            "the file is not valid UTF-8 text",
        )
    })?;
    Ok(text.trim_start_matches('\u{feff}').to_owned())
}

/// Returns a path for a message, or `***` if it may be a secret that was given in place of its
/// file.
pub fn redact_path(path: &Path) -> String {
    const KNOWN_FILE_EXTENSIONS: [&str; 6] = ["key", "pem", "crt", "toml", "txt", "secret"];
    let text = path.display().to_string();
    let is_plain = |c: char| c.is_alphanumeric() || "/._- ".contains(c);
    // Base64 can start with a slash, but is unlikely to start with the name of an existing
    // directory.
    let top = path
        .ancestors()
        .filter(|it| it.file_name().is_some())
        .last();
    let looks_like_path = top.is_some_and(Path::is_dir)
        || path
            .extension()
            .is_some_and(|it| KNOWN_FILE_EXTENSIONS.iter().any(|known| it == *known));
    match path.exists() || (looks_like_path && text.chars().all(is_plain)) {
        true => text,
        false => "***".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use proptest::{prelude::*, test_runner::RngSeed};

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn decodes_utf8_and_utf16_with_bom(text in "[ -~äß€😀\n]{0,40}") {
            let marked = format!("\u{feff}{text}");
            let utf16 = |bytes: fn(u16) -> [u8; 2]| marked.encode_utf16().flat_map(bytes).collect();
            let files: [Vec<u8>; 4] = [
                text.clone().into(),
                marked.clone().into(),
                utf16(u16::to_le_bytes),
                utf16(u16::to_be_bytes),
            ];
            for file in files {
                prop_assert_eq!(&decode(&file).unwrap(), &text);
            }
        }
    }

    #[test]
    fn rejects_encodings_other_than_utf8_and_utf16() {
        for file in [&b"a\0b\0"[..], b"gr\xfcn", b"\xff\xfea"] {
            assert!(decode(file).is_err(), "{file:?}");
        }
    }
}
