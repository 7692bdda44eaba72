//! Spaces out the requests to the endpoints that IBKR limits separately.

use std::time::{Duration, Instant};

use tokio::{sync::Mutex, time::sleep_until};

/// Minimum interval between requests to an endpoint that IBKR limits separately, such as the order
/// list.
const MIN_ENDPOINT_REQUEST_INTERVAL: Duration =
    Duration::from_millis(if cfg!(test) { 5 } else { 5_000 });

/// Spaces out the requests to one endpoint by `MIN_ENDPOINT_REQUEST_INTERVAL`.
pub(super) struct EndpointRateLimiter(Mutex<Instant>);

/// Permit for one request to a paced endpoint, held until the response arrives. The interval starts
/// then, since it is unknown when the request reached the broker.
pub(super) struct EndpointRequestPermit<'a>(tokio::sync::MutexGuard<'a, Instant>);

impl Drop for EndpointRequestPermit<'_> {
    fn drop(&mut self) {
        *self.0 = Instant::now();
    }
}

impl Default for EndpointRateLimiter {
    /// Creates a pacer that counts as just used, since a previous process may have made a request
    /// right before startup.
    fn default() -> Self {
        Self(Mutex::new(Instant::now()))
    }
}

impl EndpointRateLimiter {
    /// Waits until the endpoint may be called again. Failed requests count too.
    pub(super) async fn acquire(&self) -> EndpointRequestPermit<'_> {
        let last = self.0.lock().await;
        sleep_until((*last + MIN_ENDPOINT_REQUEST_INTERVAL).into()).await;
        EndpointRequestPermit(last)
    }
}
