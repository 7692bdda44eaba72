//! Tests of the backup format, and of writes during a backup.

use std::io::Cursor;

use proptest::collection::vec;
use proptest::prelude::{Strategy, any, proptest};
use tidings_test_support::{assert_memory_bound, with_random_mutations};

use super::decode::{BackupError, Block, Decoder};
use super::format::{BackupInfo, CHECKSUM_LEN, Encoder, MAGIC, Row};
use crate::Session;
use crate::error::StoreError;
use crate::store::tests::open_temp_store;

fn backup_info() -> BackupInfo {
    BackupInfo {
        node_name: "a".to_owned(),
        program_version: "0".to_owned(),
        started_at_ms: 7,
        was_node_running: true,
    }
}

fn decode_backup(bytes: &[u8]) -> Result<Vec<Block>, BackupError> {
    let mut decoder = Decoder::new(Cursor::new(bytes))?;
    assert_eq!(decoder.backup_info(), &backup_info());
    let mut blocks = Vec::new();
    while let Some(block) = decoder.next_block()? {
        blocks.push(block);
    }
    assert_eq!(decoder.contents_summary().total_bytes, bytes.len() as u64);
    Ok(blocks)
}

fn encode_backup(rows: &[Row], file: &[u8]) -> Vec<u8> {
    let (mut encoder, mut bytes) = Encoder::begin_backup(&backup_info());
    bytes.extend(encoder.encode_rows_block("sessions", rows));
    bytes.extend(encoder.encode_file_block("store/slots", file));
    bytes.extend(encoder.encode_end_block());
    bytes
}

proptest! {
    #[test]
    fn backup_round_trips(
        rows in vec((vec(any::<u8>(), 0..20), any::<Option<Vec<u8>>>()), 0..20),
        content: Vec<u8>,
    ) {
        let blocks = decode_backup(&encode_backup(&rows, &content)).unwrap();
        let (table_name, name) = ("sessions".to_owned(), "store/slots".to_owned());
        assert_eq!(blocks, [Block::TableRows { table_name, rows }, Block::File { name, content }]);
    }

    #[test]
    fn decoding_uses_bounded_memory(
        bytes in with_random_mutations(vec((vec(any::<u8>(), 0..3), any::<Option<Vec<u8>>>()), 0..20)
            .prop_map(|rows| encode_backup(&rows, b"table"))),
        rows in with_random_mutations(vec(vec(0..9_u8, 0..9), 0..9).prop_map(|rows| rows.concat())),
    ) {
        assert_memory_bound(40, &bytes, || {
            let mut decoder = Decoder::new(Cursor::new(&bytes)).ok()?;
            while let Ok(Some(_)) = decoder.next_block() {}
            Some(())
        });
        // Arbitrary row data inside a block with a valid checksum.
        let rows = [&[1, 0, 0, 0, 0], &rows[..]].concat();
        assert_memory_bound(40, &rows, || super::decode::parse_rows_block(&rows).is_ok());
    }

    #[test]
    fn arbitrary_bytes_never_panic(bytes in vec(any::<u8>(), 0..200)) {
        let _ = Decoder::new(Cursor::new(&bytes)).map(|mut decoder| decoder.next_block().is_ok());
        let bytes = [MAGIC, &bytes].concat();
        assert!(Decoder::new(Cursor::new(&bytes)).is_err());
    }
}

#[test]
fn every_bit_flip_and_truncation_is_detected() {
    let row = |key: u8| (vec![key], Some(vec![key; 5]));
    let encoded = encode_backup(&[row(1), row(2), (vec![3], None)], b"table");
    decode_backup(&encoded).unwrap();
    for at in 0..encoded.len() {
        let mut changed = encoded.clone();
        changed[at] ^= 1;
        assert!(decode_backup(&changed).is_err(), "byte {at} was changed");
        let error = decode_backup(&encoded[..at]).unwrap_err();
        let is_detected = matches!(error, BackupError::Truncated(_) | BackupError::NotABackup);
        assert!(is_detected || at < MAGIC.len(), "cut at {at}: {error}");
    }
    let more = [&encoded[..], &[0]].concat();
    assert!(
        decode_backup(&more)
            .unwrap_err()
            .to_string()
            .contains("after the end block")
    );
}

#[test]
fn missing_or_reordered_block_is_detected() {
    let (mut encoder, begun) = Encoder::begin_backup(&backup_info());
    let first = encoder.encode_rows_block("users", &[(vec![1], None)]);
    let second = encoder.encode_rows_block("users", &[(vec![2], None)]);
    let end = encoder.encode_end_block();
    decode_backup(&[&begun[..], &first, &second, &end].concat()).unwrap();
    for wrong in [
        [&begun[..], &second, &end].concat(),
        [&begun[..], &second, &first, &end].concat(),
        [&begun[..], &first, &end].concat(),
        [&begun[..], &end].concat(),
    ] {
        let error = decode_backup(&wrong).unwrap_err();
        assert!(error.to_string().contains("checksum"), "{error}");
    }
    assert_eq!(first.len(), second.len());
    assert!(first[first.len() - CHECKSUM_LEN..] != second[second.len() - CHECKSUM_LEN..]);
}

#[test]
fn unknown_format_is_reported() {
    let error = decode_backup(b"tidings-backup 2\n....").unwrap_err();
    assert!(error.to_string().contains("\"2\""), "{error}");
}

fn numbered_session(number: u32) -> Session {
    Session::for_test(format!("{number:08}"), "alice")
}

/// Returns the ids of the sessions in a backup, applying the last row for each.
fn session_ids_in_backup(bytes: &[u8]) -> Vec<String> {
    let mut found = std::collections::BTreeMap::new();
    for block in decode_backup(bytes).unwrap() {
        if let Block::TableRows { table_name, rows } = block
            && table_name == "sessions"
        {
            found.extend(rows);
        }
    }
    let present = found.into_iter().filter(|(_, value)| value.is_some());
    present
        .map(|(key, _)| String::from_utf8(key).unwrap())
        .collect()
}

#[tokio::test]
async fn backup_includes_concurrent_writes() {
    let (_dir, store) = open_temp_store();
    for number in 0..3000 {
        store
            .merge_peer_session(numbered_session(number))
            .await
            .unwrap();
    }
    let mut backup = store.start_backup(backup_info(), Vec::new());
    let mut bytes = Vec::new();
    let mut step = 0;
    while let Some(chunk) = backup.next_chunk().await.unwrap() {
        bytes.extend(chunk);
        // Delete and create sessions both before and after the scan position.
        store
            .delete_session(&numbered_session(step).id)
            .await
            .unwrap();
        store
            .delete_session(&numbered_session(2999 - step).id)
            .await
            .unwrap();
        store
            .merge_peer_session(numbered_session(5000 + step))
            .await
            .unwrap();
        step += 1;
    }
    assert!(step > 4, "the backup had too few chunks");
    // Writes after the last chunk was read are not in the backup; undo them.
    let last = step - 1;
    store
        .merge_peer_session(numbered_session(last))
        .await
        .unwrap();
    store
        .merge_peer_session(numbered_session(2999 - last))
        .await
        .unwrap();
    store
        .delete_session(&numbered_session(5000 + last).id)
        .await
        .unwrap();
    let now = store.list_sessions(None, 10_000).await.unwrap();
    let now: Vec<_> = now.into_iter().map(|session| session.id).collect();
    assert_eq!(session_ids_in_backup(&bytes), now);
    store.close().await.unwrap();
}

#[tokio::test]
async fn only_one_backup_runs_at_a_time() {
    let (_dir, store) = open_temp_store();
    let mut first = store.start_backup(backup_info(), Vec::new());
    first.next_chunk().await.unwrap();
    let mut second = store.start_backup(backup_info(), Vec::new());
    assert_eq!(second.next_chunk().await, Err(StoreError::BackupInProgress));
    drop(first);
    let mut third = store.start_backup(backup_info(), Vec::new());
    while third.next_chunk().await.unwrap().is_some() {}
    let mut fourth = store.start_backup(backup_info(), Vec::new());
    assert!(fourth.next_chunk().await.unwrap().is_some());
    store.close().await.unwrap();
    let error = loop {
        match fourth.next_chunk().await {
            Ok(Some(_)) => {}
            error => break error,
        }
    };
    assert_eq!(error, Err(StoreError::Closed));
}

#[test]
fn encoding_is_stable() {
    let rows = [(b"k".to_vec(), Some(b"vw".to_vec())), (b"x".to_vec(), None)];
    let expected: &[&[u8]] = &[
        b"tidings-backup 1\n",
        // The last line of each block is its checksum.
        b"A\0\0\0\x1b\x01\0\0\0\0\0\0\0\x07\0\0\0\0\0\0\0\x01\0\0\0\x01a\0\0\0\x01\x30",
        b"\xfb\xf8\x32\x7a\x28\xe5\x58\xa6",
        b"R\0\0\0\x21\x01\0\0\0\x08sessions",
        b"\0\0\0\x01k\0\0\0\x02vw\0\0\0\x01x\xff\xff\xff\xff",
        b"\x0b\x72\x2a\x30\xb1\xb6\x09\xfc",
        b"F\0\0\0\x12\x01\0\0\0\x0bstore/slotsyz",
        b"\xd3\xd8\xb3\x2c\xd6\xea\x1b\xe7",
        b"E\0\0\0\x31\x01\0\0\0\0\0\0\0\x02\0\0\0\0\0\0\0\x01",
        b"\x3b\x62\x03\xaa\xf3\x6a\x3d\x23\xce\x14\xfd\x2a\x11\x13\xb8\xaf",
        b"\x3f\x52\x09\xf0\x5f\x79\xf9\xbf\xac\x23\xb1\xd4\xee\x52\x03\xc8",
        b"\x53\x10\x8c\x9b\x8e\x0a\xe8\x08",
    ];
    assert_eq!(encode_backup(&rows, b"yz"), expected.concat());
}
