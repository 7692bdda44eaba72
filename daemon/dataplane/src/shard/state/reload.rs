//! Applies reloaded settings to a shard's sockets.
//!
//! **Invariant:** a reload checks each socket that exists when it reaches the shard. A CONNECT that
//! began earlier, and creates its socket later, checks that itself.

use std::time::{Duration, Instant};

use tokio::task::JoinHandle;

use super::{ShardState, cell::ShardStateCell};
use crate::shard::keys::SocketKey;

/// Time after which the checks pause for the shard's other work.
const SLICE_DURATION: Duration = Duration::from_millis(1);

impl ShardState {
    /// Starts to check all sockets. The task returns the number of memberships that it has ended.
    pub(crate) fn start_applying_settings(&mut self) -> JoinHandle<usize> {
        self.reload_count = self.reload_count.wrapping_add(1);
        let indexes = self.sockets.iter().map(|(index, _)| index);
        let mut keys: Vec<_> = indexes.map(|it| self.sockets.key_of(it)).collect();
        tokio::task::spawn_local(async move {
            let state = ShardStateCell::current().expect("the task runs on its shard's thread");
            let mut ended_count = 0;
            while !keys.is_empty() {
                ended_count += state
                    .borrow_mut()
                    .run_step_and_flush(|state| state.apply_settings_to_slice(&mut keys));
                tokio::task::yield_now().await;
            }
            ended_count
        })
    }

    /// Checks a new socket whose CONNECT began at `reload_count`. Returns `None` if that ends it.
    pub(super) fn apply_missed_reload(&mut self, key: SocketKey, reload_count: u32) -> Option<()> {
        if reload_count != self.reload_count {
            self.run_step_and_flush(|state| state.apply_settings(key));
        }
        self.sockets.contains(key).then_some(())
    }

    fn apply_settings_to_slice(&mut self, keys: &mut Vec<SocketKey>) -> usize {
        let (deadline, mut ended_count) = (Instant::now() + SLICE_DURATION, 0);
        while let Some(key) = keys.pop() {
            ended_count += self.apply_settings(key);
            if Instant::now() >= deadline {
                break;
            }
        }
        ended_count
    }

    fn apply_settings(&mut self, key: SocketKey) -> usize {
        let (handler, mut ended_count) = (self.data_plane.client_handler.clone(), 0);
        if self.sockets.contains(key) {
            self.call_handler(key.index, |context| {
                ended_count = handler.on_settings_changed(context);
            });
        }
        ended_count
    }
}
