//! The certificate that clients are shown, for as long as the node lives.

use super::{Figures, Shown};
use crate::{clock::now_ms, reloadable::Live};

/// What clients are shown, if the node speaks TLS, and what operators see of it.
pub struct Certificate {
    /// What clients are shown; none if they do not speak TLS here.
    pub shown: Option<Live<Shown>>,
    /// What operators see of it.
    pub figures: Figures,
    /// Whether one is on its way, so that there may be none yet.
    is_awaited: bool,
}

impl Certificate {
    /// What is shown from the start.
    pub fn new(shown: Option<Shown>, is_awaited: bool) -> Self {
        let figures = Figures::default();
        if shown.as_ref().is_some_and(|it| it.lifetime.is_some()) {
            figures.renewed();
        }
        Self {
            shown: shown.map(Live::new),
            figures,
            is_awaited,
        }
    }

    /// Shows another one to the clients that come from here on.
    pub fn show(&self, renewed: Shown) {
        if let Some(shown) = &self.shown {
            self.figures.renewed();
            shown.replace(renewed);
            self.warn_if_bare();
        }
    }

    /// Tells the log that clients will refuse what they are shown, or are shown nothing.
    pub fn warn_if_bare(&self) {
        if self.is_bare() {
            tracing::warn!(
                "there is no certificate that is valid now: clients cannot connect over TLS"
            );
        }
    }

    /// Whether the node speaks TLS and has no certificate that is valid now.
    pub fn is_bare(&self) -> bool {
        let now = (now_ms() / 1000) as i64;
        self.shown
            .as_ref()
            .is_some_and(|shown| match shown.now().lifetime {
                Some(lifetime) => !lifetime.holds(now),
                None => self.is_awaited,
            })
    }
}
