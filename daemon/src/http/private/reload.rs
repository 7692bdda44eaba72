//! Having the settings read anew: what an operator asks for, and is told. Who reads them stands above.

use serde::Serialize;
use tokio::sync::{mpsc, oneshot};

use super::Api;

/// What became of a reload that was carried out.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub(crate) struct ReloadReport {
    /// Changed settings that the node goes by now.
    pub(crate) applied: Vec<String>,
    /// Changed settings that need a restart.
    pub(crate) restart: Vec<String>,
}

/// Who asks for a reload, and is told what became of it.
pub(crate) type ReloadRequest = oneshot::Sender<Result<ReloadReport, String>>;

impl Api {
    /// Lets operators have the settings read anew.
    pub(crate) fn with_reload(mut self, reload: mpsc::Sender<ReloadRequest>) -> Self {
        self.reload = Some(reload);
        self
    }

    /// Has the settings read anew; says what came of it, or why nothing did.
    pub(in crate::http) async fn reload(&self) -> Result<ReloadReport, String> {
        let (reply_tx, reply_rx) = oneshot::channel();
        let reload = self
            .reload
            .as_ref()
            .ok_or("this node has no settings to read")?;
        let sent = reload.try_send(reply_tx);
        sent.map_err(|_| "too many reloads are under way, or the node is stopping")?;
        let stopping = |_| Err("the node is stopping".to_owned());
        reply_rx.await.unwrap_or_else(stopping)
    }
}
