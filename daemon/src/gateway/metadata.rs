//! Numbers in the store's metadata.

use tidings_storage::{Store, StoreError};

/// Returns `None` if the row is missing or holds no number.
pub(super) async fn load_number(store: &Store, key: &str) -> Result<Option<u64>, StoreError> {
    let row = store.get_metadata(key).await?;
    Ok(row.and_then(|bytes| Some(u64::from_be_bytes(bytes.try_into().ok()?))))
}

pub(super) async fn store_number(store: &Store, key: &str, value: u64) -> Result<(), StoreError> {
    store.put_metadata(key, value.to_be_bytes().to_vec()).await
}
