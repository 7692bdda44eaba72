//! Tests of each store call: data is read back, survives a restart, and expires on time.

use tidings_storage::{
    ApiKey, CachedMongoSession, EXPIRED_SESSION_RETENTION_MS, HistoryLogBatch, Revocation,
    RevocationPage, StoreError, SweepStats, User,
};

use crate::harness::{TempStoreDir, durable_log_batch, new_session};

#[tokio::test]
async fn sessions_can_be_fetched_by_id_or_user_and_listed_in_order() {
    let (_dir, store) = TempStoreDir::with_open_store();
    for (id, user) in [("b", "ann"), ("a", "ann"), ("c", "annabel"), ("d", "")] {
        store.put_session(new_session(id, user, 10)).await.unwrap();
    }
    assert_eq!(
        store.get_session("a").await,
        Ok(Some(new_session("a", "ann", 10)))
    );
    assert_eq!(store.get_session("x").await, Ok(None));
    let anns = vec![new_session("a", "ann", 10), new_session("b", "ann", 10)];
    assert_eq!(store.list_user_sessions("ann").await, Ok(anns.clone()));
    assert_eq!(
        store.list_user_sessions("").await,
        Ok(vec![new_session("d", "", 10)])
    );
    assert_eq!(store.list_sessions(None, 2).await, Ok(anns.clone()));
    let rest = vec![new_session("c", "annabel", 10), new_session("d", "", 10)];
    assert_eq!(store.list_sessions(Some("b".into()), 9).await, Ok(rest));

    assert_eq!(store.delete_user_sessions("ann").await, Ok(anns));
    assert_eq!(store.list_user_sessions("ann").await, Ok(vec![]));
    assert_eq!(store.delete_session("a").await, Ok(None));
    assert_eq!(
        store.delete_session("c").await,
        Ok(Some(new_session("c", "annabel", 10)))
    );
    assert_eq!(
        store.list_sessions(None, 9).await,
        Ok(vec![new_session("d", "", 10)])
    );
}

#[tokio::test]
async fn session_cache_matches_stored_sessions() {
    let (dir, store) = TempStoreDir::with_open_store();
    for (id, user) in [("a", "ann"), ("b", "ann"), ("c", "bob")] {
        store.put_session(new_session(id, user, 10)).await.unwrap();
        assert_eq!(store.cached_session(id), Some(new_session(id, user, 10)));
    }
    let eves = store
        .put_session(new_session("c", "eve", 20))
        .await
        .unwrap();
    assert_eq!(store.cached_session("c"), Some(eves));
    store.delete_session("c").await.unwrap();
    assert_eq!(store.cached_session("c"), None);
    store.delete_user_sessions("ann").await.unwrap();
    assert_eq!(
        (store.cached_session("a"), store.cached_session("b")),
        (None, None)
    );

    store
        .put_session(new_session("d", "ann", 10))
        .await
        .unwrap();
    let store = dir.reopen_store(store).await;
    assert_eq!(store.cached_session("d"), Some(new_session("d", "ann", 10)));
    assert_eq!(
        store.cached_session("c"),
        None,
        "a deleted session must not be cached"
    );
    store.delete_session("d").await.unwrap();
    assert_eq!(store.cached_session("d"), None);
}

#[tokio::test]
async fn session_cache_preloads_latest_expiring_sessions() {
    const SESSION_COUNT: u64 = 33_000;
    let (dir, store) = TempStoreDir::with_open_store();
    // Expiry order differs from both id order and insertion order.
    let nth = |nth: u64| {
        new_session(
            &(nth % 1000 * 1000 + nth / 1000).to_string(),
            "ann",
            SESSION_COUNT - nth,
        )
    };
    for first in (0..SESSION_COUNT).step_by(500) {
        let copies = (first..first + 500).map(|it| store.merge_peer_session(nth(it)));
        let copied = futures_util::future::join_all(copies).await;
        assert!(copied.into_iter().all(|it| it == Ok(true)));
    }
    let store = dir.reopen_store(store).await;
    let is_recent = |it| store.cached_session(&nth(it).id) == Some(nth(it));
    // Which of the last sessions fit into the cache is random.
    assert!((0..28_000).all(is_recent));
    assert!(
        !is_recent(SESSION_COUNT - 1),
        "must not be cached before its first lookup"
    );
    store.get_session(&nth(SESSION_COUNT - 1).id).await.unwrap();
    assert!(is_recent(SESSION_COUNT - 1));
}

#[tokio::test]
async fn reassigned_session_is_removed_from_old_user() {
    let (_dir, store) = TempStoreDir::with_open_store();
    let anns = store
        .put_session(new_session("s", "ann", 10))
        .await
        .unwrap();
    let bobs = store
        .put_session(new_session("s", "bob", 20))
        .await
        .unwrap();
    assert!(
        bobs.created_ms > anns.created_ms,
        "the reassigned session must be newer"
    );
    assert_eq!(store.list_user_sessions("ann").await, Ok(vec![]));
    assert_eq!(store.list_user_sessions("bob").await, Ok(vec![bobs]));
    assert_eq!(store.merge_peer_session(anns).await, Ok(false));
}

#[tokio::test]
async fn expired_sessions_are_retained_for_an_hour() {
    let (_dir, store) = TempStoreDir::with_open_store();
    store
        .put_session(new_session("s", "ann", 1_000))
        .await
        .unwrap();
    let expires_ms = 1_000 + EXPIRED_SESSION_RETENTION_MS;
    assert_eq!(
        store.sweep_expired_rows(expires_ms - 1, 10).await,
        Ok(SweepStats::default())
    );
    assert!(store.get_session("s").await.unwrap().is_some());
    assert_eq!(
        store.sweep_expired_rows(expires_ms, 10).await,
        Ok(SweepStats {
            removed_sessions: 1,
            ..SweepStats::default()
        })
    );
    assert_eq!(store.get_session("s").await, Ok(None));
    assert_eq!(store.list_user_sessions("ann").await, Ok(vec![]));
}

#[tokio::test]
async fn revocation_survives_restart_until_session_expiry() {
    let (dir, store) = TempStoreDir::with_open_store();
    let created = store
        .put_session(new_session("a", "ann", 100))
        .await
        .unwrap();
    let revocation = Revocation {
        session_id: Some("a".into()),
        user: "ann".into(),
        revoked_ms: created.created_ms,
        expires_ms: 90,
    };
    let ended = store.revoke_sessions(revocation.clone(), 7).await;
    assert_eq!(ended, Ok(vec![created.clone()]));
    assert_eq!(store.cached_session("a"), None);
    let store = dir.reopen_store(store).await;
    assert_eq!(store.merge_peer_session(created.clone()).await, Ok(false));
    assert_eq!(store.get_session("a").await, Ok(None));
    let expected = RevocationPage {
        revocations: vec![Revocation {
            expires_ms: 100,
            ..revocation.clone()
        }],
        next_page_key: None,
    };
    assert_eq!(store.list_revocations(None, 7, 9).await, Ok(expected));
    // Repeating a revocation changes nothing.
    assert_eq!(store.revoke_sessions(revocation, 8).await, Ok(vec![]));
    let later = store.list_revocations(None, 8, 9).await;
    assert_eq!(later, Ok(RevocationPage::default()));
    let swept = store.sweep_expired_rows(100, 9).await.unwrap();
    assert_eq!(swept.removed_revocations, 1);
    assert_eq!(store.merge_peer_session(created).await, Ok(true));
}

#[tokio::test]
async fn revocation_paging_continues_past_filtered_out_rows() {
    let (_dir, store) = TempStoreDir::with_open_store();
    for number in 0..7 {
        let revocation = Revocation {
            session_id: (number % 2 == 0).then(|| number.to_string()),
            user: number.to_string(),
            revoked_ms: 1,
            expires_ms: 50,
        };
        store.revoke_sessions(revocation, number).await.unwrap();
    }
    let (mut users, mut after, mut pages) = (Vec::new(), None, 0);
    loop {
        let page = store.list_revocations(after, 2, 3).await.unwrap();
        users.extend(page.revocations.into_iter().map(|it| it.user));
        pages += 1;
        after = page.next_page_key;
        if after.is_none() {
            break;
        }
    }
    assert_eq!(
        (pages, users),
        (3, ["2", "4", "6", "3", "5"].map(String::from).into())
    );
}

#[tokio::test]
async fn users_admins_and_keys_survive_restart() {
    let dir = TempStoreDir::new();
    let user = User {
        name: "ann".into(),
        password_hash: "$argon2id$".into(),
        created_ms: 5,
    };
    let key = ApiKey {
        id: "k".into(),
        name: "backend".into(),
        secret_hash: "$argon2id$".into(),
        scopes: vec!["emit".into(), "read".into()],
        created_ms: 6,
    };
    let store = dir.open_store();
    store.put_user(user.clone(), 1).await.unwrap();
    store.put_api_key(key.clone()).await.unwrap();
    let admin = User {
        password_hash: "$argon2id$other".into(),
        ..user.clone()
    };
    store.put_admin(admin.clone(), 1).await.unwrap();
    let store = dir.reopen_store(store).await;
    assert_eq!(store.get_user("ann").await, Ok(Some(user.clone())));
    assert_eq!(store.list_users().await, Ok(vec![user]));
    assert_eq!(store.get_admin("ann").await, Ok(Some(admin.clone())));
    assert_eq!(store.list_admins().await, Ok(vec![admin]));
    assert_eq!(store.delete_admin("ann", 9).await, Ok(true));
    assert_eq!(store.delete_admin("ann", 9).await, Ok(false));
    assert_eq!(store.list_admins().await, Ok(vec![]));
    assert_eq!(store.get_api_key("k").await, Ok(Some(key.clone())));
    assert_eq!(store.list_api_keys().await, Ok(vec![key]));
    assert_eq!(store.delete_user("ann", 9).await, Ok(true));
    assert_eq!(store.delete_user("ann", 9).await, Ok(false));
    assert_eq!(store.delete_api_key("k", 9).await, Ok(true));
    assert_eq!(store.delete_api_key("k", 9).await, Ok(false));
    assert_eq!(
        (store.list_users().await, store.list_api_keys().await),
        (Ok(vec![]), Ok(vec![]))
    );
}

#[tokio::test]
async fn connection_records_survive_restart_until_expiry() {
    let (dir, store) = TempStoreDir::with_open_store();
    let record = |key: &[u8], expires_ms| (key.to_vec(), Some((b"who".to_vec(), expires_ms)));
    let records = vec![record(b"a", 10), record(b"b", 30), record(b"c", 30)];
    store.update_connection_records(records).await.unwrap();
    let removed = vec![(b"c".to_vec(), None)];
    store.update_connection_records(removed).await.unwrap();
    let store = dir.reopen_store(store).await;
    let all = store.list_connection_records().await.unwrap();
    let expected = |key: &[u8], expires_ms| (key.to_vec(), b"who".to_vec(), expires_ms);
    assert_eq!(all, [expected(b"a", 10), expected(b"b", 30)]);
    assert_eq!(
        store
            .sweep_expired_rows(20, 10)
            .await
            .unwrap()
            .removed_connection_records,
        1
    );
    assert_eq!(
        store.list_connection_records().await.unwrap(),
        [expected(b"b", 30)]
    );
}

#[tokio::test]
async fn saving_a_counter_again_replaces_its_expiry() {
    let (_dir, store) = TempStoreDir::with_open_store();
    let counter = |value: &[u8], expires_ms| vec![(b"k".to_vec(), value.to_vec(), expires_ms)];
    store.save_counters(counter(b"1", 10)).await.unwrap();
    store.save_counters(counter(b"2", 30)).await.unwrap();
    assert_eq!(
        store.sweep_expired_rows(20, 10).await,
        Ok(SweepStats::default()),
        "an extended counter must not expire yet"
    );
    assert_eq!(
        store.list_counters().await,
        Ok(vec![(b"k".to_vec(), b"2".to_vec())])
    );
    store.save_counters(counter(b"3", 25)).await.unwrap();
    assert_eq!(
        store
            .sweep_expired_rows(25, 10)
            .await
            .unwrap()
            .removed_counters,
        1,
        "a shortened counter must expire early"
    );
    assert_eq!(store.list_counters().await, Ok(vec![]));
    assert_eq!(
        store.sweep_expired_rows(u64::MAX, 10).await,
        Ok(SweepStats::default()),
        "the expiry index must be empty"
    );
}

#[tokio::test]
async fn expiry_sweep_stops_at_limit_and_reports_rows_remain() {
    let (_dir, store) = TempStoreDir::with_open_store();
    let counter = |number: u8| (vec![number], vec![1], u64::from(number));
    let counters = (0..5).map(counter).collect();
    store.save_counters(counters).await.unwrap();
    let first = store.sweep_expired_rows(10, 3).await.unwrap();
    assert_eq!(
        (first.removed_counters, first.has_more_expired_rows),
        (3, true)
    );
    let left = store.list_counters().await.unwrap();
    let keys: Vec<_> = left.into_iter().map(|(key, _)| key).collect();
    assert_eq!(keys, [[3], [4]], "the oldest rows must be swept first");
    let second = store.sweep_expired_rows(10, 3).await.unwrap();
    assert_eq!(
        (second.removed_counters, second.has_more_expired_rows),
        (2, false)
    );
}

#[tokio::test]
async fn history_log_reloads_in_order() {
    let (dir, store) = TempStoreDir::with_open_store();
    let batch = HistoryLogBatch {
        entries_to_put: vec![
            (2, 1, b"c"[..].into()),
            (1, 256, b"b"[..].into()),
            (1, 2, b"a"[..].into()),
            (3, 1, b"gone"[..].into()),
        ],
        split_entries_to_put: vec![(2, 2, b"d"[..].into(), "e".into())],
        entries_to_delete: vec![(3, 1), (9, 9)],
        state_changes: vec![
            (b"y".to_vec(), Some(vec![2])),
            (b"x".to_vec(), Some(vec![1])),
        ],
        is_durable: true,
    };
    store.commit_history_batch(batch).await.unwrap();
    let unset = HistoryLogBatch {
        state_changes: vec![(b"y".to_vec(), None)],
        ..HistoryLogBatch::default()
    };
    store.commit_history_batch(unset).await.unwrap();
    store.close().await.unwrap();

    let dump = dir.open_store().load_history().await.unwrap();
    let entries = vec![
        (1, 2, b"a"[..].into()),
        (1, 256, b"b"[..].into()),
        (2, 1, b"c"[..].into()),
        (2, 2, b"de"[..].into()),
    ];
    assert_eq!(
        (dump.entries, dump.state_rows),
        (entries, vec![(b"x".to_vec(), vec![1])])
    );
}

#[tokio::test]
async fn meta_and_slot_table_survive_restart() {
    let (dir, store) = TempStoreDir::with_open_store();
    assert_eq!(store.get_slot_table().await, Ok(None));
    assert_eq!(store.get_metadata("node").await, Ok(None));
    store.put_slot_table(b"table".to_vec()).await.unwrap();
    store.put_metadata("node", b"id".to_vec()).await.unwrap();
    let store = dir.reopen_store(store).await;
    assert_eq!(store.get_slot_table().await, Ok(Some(b"table".to_vec())));
    assert_eq!(store.get_metadata("node").await, Ok(Some(b"id".to_vec())));
}

#[tokio::test]
async fn oversized_key_is_rejected_before_queueing() {
    let (_dir, store) = TempStoreDir::with_open_store();
    let long = "x".repeat(5_000);
    let refused = store.put_session(new_session(&long, "u", 1)).await;
    let (what, len, max) = ("session id", 5_000, 4_096);
    assert_eq!(refused, Err(StoreError::TooLong { what, len, max }));
    assert_eq!(store.list_sessions(None, 9).await, Ok(vec![]));
}

/// Covers values larger than half a sled segment, which sled stores in separate files.
#[tokio::test]
async fn large_value_survives_restart() {
    let (dir, store) = TempStoreDir::with_open_store();
    let large = vec![7; 3 << 20];
    let row = vec![(1, 1, large.clone())];
    store
        .commit_history_batch(durable_log_batch(row))
        .await
        .unwrap();
    let log = dir.reopen_store(store).await.load_history().await;
    assert_eq!(log.unwrap().entries, [(1, 1, large.into())]);
}

#[tokio::test]
async fn mongo_session_is_cached_until_expired_or_removed() {
    let (dir, store) = TempStoreDir::with_open_store();
    let read = |document: &str, expires_ms| CachedMongoSession {
        document_id: document.into(),
        session_id: "s".into(),
        user: "ann".into(),
        expires_ms,
        read_at_ms: 5,
        content_hash: 7,
    };
    store.put_mongo_session(read("a", 1_000)).await.unwrap();
    store.put_mongo_session(read("a", 2_000)).await.unwrap();
    store.put_mongo_session(read("b", u64::MAX)).await.unwrap();
    assert_eq!(store.cached_mongo_session("a"), Some(read("a", 2_000)));
    let store = dir.reopen_store(store).await;
    assert_eq!(store.cached_mongo_session("a"), None);
    assert_eq!(
        store.get_mongo_session("a").await,
        Ok(Some(read("a", 2_000)))
    );
    assert_eq!(store.cached_mongo_session("a"), Some(read("a", 2_000)));
    store.delete_mongo_session("a").await.unwrap();
    assert_eq!(store.cached_mongo_session("a"), None);
    assert_eq!(store.get_mongo_session("a").await, Ok(None));
    assert_eq!(
        store.sweep_expired_rows(3_000, 10).await,
        Ok(SweepStats::default())
    );
    let swept = store
        .sweep_expired_rows(30 * 24 * 60 * 60 * 1_000, 10)
        .await
        .unwrap();
    assert_eq!(
        swept.removed_mongo_sessions, 1,
        "a session without expiry must still be evicted"
    );
}
