//! Room for the bodies of all requests together: each alone is bounded, and many at once would still
//! fill the memory. Beyond the bound callers wait, and their bytes with them.

use std::{sync::Arc, time::Duration};

use hyper::body::Body;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Bytes for large bodies at once. What is made of them takes some times as much.
const ROOM: usize = 128 << 20;

/// The unit that room is given out in.
const PIECE: usize = 1 << 10;

/// A smaller body takes no room, so that nobody with little to say waits.
const SMALL: usize = 64 << 10;

/// How long a caller waits for room: as long as a body may take.
const PATIENCE: Duration = Duration::from_secs(30);

/// The room of one listener; clones share it.
#[derive(Clone, Debug)]
pub(crate) struct Bodies {
    pieces: Arc<Semaphore>,
    patience: Duration,
}

/// The room that a body takes, until it is dropped.
#[derive(Debug)]
pub(crate) struct Taken(Option<OwnedSemaphorePermit>);

/// There was no room for too long.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct NoRoom;

impl Bodies {
    /// Room for bodies of at most `limit` bytes each.
    pub(crate) fn new(limit: usize) -> Self {
        let pieces = Arc::new(Semaphore::new(ROOM.max(limit).div_ceil(PIECE)));
        Self {
            pieces,
            patience: PATIENCE,
        }
    }

    /// Waits for room for a body of at most `limit` bytes. One that does not tell its length may have
    /// all of them, until it is there.
    pub(crate) async fn take(&self, body: &impl Body, limit: usize) -> Result<Taken, NoRoom> {
        let told = body
            .size_hint()
            .upper()
            .and_then(|len| usize::try_from(len).ok());
        let len = told.map_or(limit, |len| len.min(limit));
        if len <= SMALL {
            return Ok(Taken(None));
        }
        let pieces = u32::try_from(len.div_ceil(PIECE)).unwrap_or(u32::MAX);
        let room = self.pieces.clone().acquire_many_owned(pieces);
        match tokio::time::timeout(self.patience, room).await {
            Ok(Ok(room)) => Ok(Taken(Some(room))),
            Ok(Err(_)) | Err(_) => Err(NoRoom),
        }
    }
}

impl Taken {
    /// The body is there: what it did not need is free again.
    pub(crate) fn shrink(&mut self, len: usize) {
        let needed = match len {
            ..=SMALL => 0,
            len => len.div_ceil(PIECE),
        };
        let spare = |room: &OwnedSemaphorePermit| room.num_permits().saturating_sub(needed);
        if let Some(room) = &mut self.0 {
            let spare = spare(room);
            drop(room.split(spare));
        }
    }
}

#[cfg(test)]
mod tests {
    use http_body_util::Full as Whole;

    use super::*;

    #[tokio::test]
    async fn large_bodies_wait_for_one_another_and_small_ones_for_nobody() {
        let bodies = Bodies {
            patience: Duration::from_millis(50),
            ..Bodies::new(ROOM / 2)
        };
        let large = Whole::new(&[0; ROOM / 2][..]);
        let small = Whole::new(&b"small"[..]);
        let (one, other) = (
            bodies.take(&large, ROOM / 2).await,
            bodies.take(&large, ROOM / 2).await,
        );
        assert!(one.is_ok() && other.is_ok());
        assert_eq!(bodies.take(&large, ROOM / 2).await.err(), Some(NoRoom));
        assert!(bodies.take(&small, ROOM / 2).await.is_ok());
        let (third, ()) = tokio::join!(bodies.take(&large, ROOM / 2), async { drop(one) });
        // It said that it would be long.
        third.unwrap().shrink(10);
        assert!(bodies.take(&large, ROOM / 2).await.is_ok());
    }

    #[tokio::test]
    async fn a_body_beyond_all_room_is_let_in_alone() {
        let bodies = Bodies::new(2 * ROOM);
        let whole = vec![0; 2 * ROOM];
        assert!(bodies.take(&Whole::new(&whole[..]), 2 * ROOM).await.is_ok());
    }
}
