//! A certificate from a CA, asked for by ACME (RFC 8555) and proved by TLS-ALPN-01 (RFC 8737): on the
//! public port itself, in the handshake, so that no other port is needed.
//!
//! What fails here never keeps a node from starting, nor from showing the certificate that it has. An
//! order that the CA takes is followed to its end, over failures that pass and over restarts: another one
//! would count against the CA's limits, and begin the wait anew.
//!
//! | module | what it is |
//! |---|---|
//! | `plan` | PURE: when to ask the CA, when to ask again, and what comes next for an order |
//! | `kept` | the account, the order and the certificate in the data folder |
//! | `certificate` | a chain and its key |
//! | `answers` | what a handshake is answered with |
//! | `account` | the account with the CA |
//! | `order` | one order, from its making to the certificate |
//! | `renewal` | when the CA wants a certificate renewed |
//! | `https` | the way to the CA |
//! | `failure` | what can go wrong |
//! | `figures` | what operators see |

mod account;
mod acme_error;
mod cert_resolver;
mod certificate;
mod https;
mod metrics;
mod order;
mod renewal;
mod schedule;
mod store;

use std::{
    io,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use rustls::sign::CertifiedKey;
use tokio::sync::Notify;

use crate::{
    backup,
    clock::now_ms,
    config, random,
    tls::{self, Lifetime, Shown},
};
use acme_error::Failure;
use cert_resolver::{Answers, Challenges};
use certificate::Certificate;
use metrics::Figures;
use schedule::{Tries, ari::Advice};
use store::Folder;

pub(crate) use cert_resolver::PROTOCOL;
pub(crate) use metrics::{Awaited, View};

/// The longest sleep until the time of day is looked at again: it may be set, and machines rest.
const LOOK_EVERY: Duration = Duration::from_secs(3600);

/// How long a disk may take.
const DISK: Duration = Duration::from_secs(10);

/// Asks for certificates. A cheap handle.
#[derive(Clone)]
pub(crate) struct Acme(Arc<Inner>);

struct Inner {
    settings: config::Acme,
    folder: Folder,
    challenges: Challenges,
    figures: Figures,
    /// What was kept over a restart.
    begin: Course,
    /// An operator wants another attempt now.
    asked: Notify,
    /// Whether the certificate is to be renewed though it need not be.
    renews: AtomicBool,
}

/// What the next step goes by.
#[derive(Clone, Debug, Default)]
struct Course {
    /// The certificate, if it is the one that is wanted.
    certificate: Option<Lifetime>,
    tries: Tries,
    /// When the CA wants the certificate renewed.
    advice: Advice,
    /// The order that is under way.
    order: Option<store::Order>,
}

impl Course {
    /// When the CA is asked next for a certificate, or for what became of the order.
    fn due(&self, now: i64) -> i64 {
        match &self.order {
            // A clock that was put back must not make it wait for years.
            Some(order) => order.next.min(now + schedule::LONGEST),
            None => schedule::due(self.certificate, &self.advice, self.tries, now),
        }
    }

    /// When the CA is asked next whether it wants the certificate renewed, if it is.
    fn ask(&self, now: i64) -> Option<i64> {
        let holds = self.certificate.is_some_and(|it| now <= it.until);
        (holds && self.order.is_none()).then_some(self.advice.ask)
    }
}

impl Acme {
    /// Reads what an earlier run has kept in the data folder, and gives what clients are shown until
    /// there is something newer: the kept certificate, or none at all, which refuses them. `None` if
    /// no certificate is to be asked for.
    pub(crate) fn open(
        settings: &config::Acme,
        data_dir: &Path,
    ) -> Result<Option<(Self, Shown)>, rustls::Error> {
        if settings.domains.is_empty() {
            return Ok(None);
        }
        let folder = Folder::new(data_dir.join(backup::ACME));
        let kept = folder.certificate().unwrap_or_else(|error| {
            tracing::error!(%error, "the certificate of an earlier run cannot be used");
            None
        });
        let is_wanted = |kept: &&Certificate| {
            kept.directory == settings.directory.expose() && kept.covers(&settings.domains)
        };
        let mut order = folder.order(settings.directory.expose(), &settings.domains);
        if let Some(order) = &mut order
            && order.key.is_none()
        {
            // The CA may be looking for the proof, which nobody shows until the order is looked at.
            order.next = 0;
        }
        let begin = Course {
            certificate: kept.as_ref().filter(is_wanted).map(|kept| kept.lifetime),
            tries: folder.tries(settings.directory.expose(), &settings.domains),
            advice: Advice::default(),
            order,
        };
        let acme = Self(Arc::new(Inner {
            settings: settings.clone(),
            folder,
            challenges: Challenges::default(),
            figures: Figures::new(begin.tries, begin.order.as_ref()),
            begin,
            asked: Notify::new(),
            renews: AtomicBool::new(false),
        }));
        let shown = acme.shown(kept.map(|kept| (kept.pair, kept.lifetime)))?;
        Ok(Some((acme, shown)))
    }

    /// How it stands, for operators.
    pub(crate) fn view(&self) -> View {
        self.0.figures.view()
    }

    /// Which certificates it asks for, and whom.
    pub(crate) fn settings(&self) -> &config::Acme {
        &self.0.settings
    }

    /// Has an attempt that waits after a failure made now.
    pub(crate) fn ask_now(&self) {
        self.0.asked.notify_one();
    }

    /// Has the certificate renewed now, however new it is.
    pub(crate) fn renew(&self) {
        self.0.renews.store(true, Relaxed);
        self.0.asked.notify_one();
    }

    /// Asks for certificates whenever one is due, until it is dropped.
    pub(crate) async fn run(self, certificates: Arc<tls::Certificate>) {
        let mut course = self.0.begin.clone();
        loop {
            let (due, ask) = (course.due(now()), course.ask(now()));
            self.0.figures.next(due);
            if ask.is_some_and(|ask| ask <= now()) {
                // First: it may want the certificate renewed later than one would think.
                self.ask_for_advice(&mut course).await;
                continue;
            }
            if now() < due {
                let until = ask.map_or(due, |ask| ask.min(due));
                if !self.is_asked(&course, until).await {
                    continue;
                }
            }
            if let Err(failure) = self.attempt(&mut course, &certificates).await {
                self.failed(&mut course, &failure).await;
            }
            self.note(course.tries).await;
        }
    }

    /// Sleeps until then at most. Whether an operator wants an attempt now, and it may be of use.
    async fn is_asked(&self, course: &Course, until: i64) -> bool {
        let wait = Duration::from_secs((until - now()).try_into().unwrap_or_default());
        // Both are cancel-safe.
        let asked = tokio::select! {
            () = tokio::time::sleep(LOOK_EVERY.min(wait)) => false,
            () = self.0.asked.notified() => true,
        };
        let waits =
            course.certificate.is_none() || course.tries.failures > 0 || course.order.is_some();
        self.0.renews.swap(false, Relaxed) || (asked && waits)
    }

    /// Asks the CA when it wants the certificate renewed. Most say so, and none has to.
    async fn ask_for_advice(&self, course: &mut Course) {
        let before = std::mem::take(&mut course.advice);
        let (window, now) = (before.window, now());
        let suggested = renewal::suggested(&self.0.settings, &self.0.folder).await;
        course.advice = match suggested {
            Ok(Some((told, draw))) => before.told(told, draw, now),
            Ok(None) => Advice::default().missed(false, 0, now),
            Err(failure) => {
                tracing::debug!(%failure, "the CA does not say when to renew");
                before.missed(failure.may_pass(), failure.rest(), now)
            }
        };
        let Advice {
            window: told, why, ..
        } = &course.advice;
        self.0.figures.explained(why.as_deref());
        if *told != window {
            let next = course.due(now);
            let what = match next <= now {
                true => "wants the certificate renewed now",
                false => "has said when to renew the certificate",
            };
            tracing::info!(next, explanation = why, "the CA {what}");
        }
    }

    /// Goes on with the order that is under way, or makes one. Shows what is issued; an order whose
    /// certificate is not there yet is looked at again later.
    async fn attempt(
        &self,
        course: &mut Course,
        certificates: &tls::Certificate,
    ) -> Result<(), Failure> {
        let Inner {
            settings,
            folder,
            challenges,
            figures,
            ..
        } = &*self.0;
        if course.order.as_ref().is_some_and(|it| it.expires <= now()) {
            tracing::warn!("the CA has issued nothing in an order's whole time; another is made");
            self.end_order(course).await;
        }
        let order = match &mut course.order {
            Some(order) => order,
            none => {
                // Before the attempt: one that ends with the process counts as failed.
                let failed = course.tries.failed(now(), random::bytes(), 0);
                self.keep(failed).await.map_err(Failure::Uncounted)?;
                let (domains, directory) = (&settings.domains, &settings.directory);
                tracing::info!(?domains, %directory, "asking the CA");
                let order = none.insert(order::place(settings, folder).await?);
                // From here on a restart goes on with the order.
                self.note(course.tries).await;
                order
            }
        };
        let issued = order::follow(settings, folder, challenges, figures, order).await?;
        let Some(Certificate { pair, lifetime, .. }) = issued else {
            figures.waits();
            return Ok(());
        };
        certificates.show(self.shown(Some((pair, lifetime)))?);
        let (expires, renewal) = (lifetime.until, schedule::renewal(lifetime));
        tracing::info!(
            domains = ?settings.domains, expires, renewal,
            "the CA has issued a certificate, which is shown"
        );
        challenges.clear();
        figures.issued();
        *course = Course {
            certificate: Some(lifetime),
            tries: course.tries.issued(lifetime, now()),
            ..Course::default()
        };
        Ok(())
    }

    /// Plans another attempt, with the same order if that can still come to something.
    async fn failed(&self, course: &mut Course, failure: &Failure) {
        course.tries = course.tries.failed(now(), random::bytes(), failure.rest());
        let Tries { failures, next, .. } = course.tries;
        if failure.ends_order() {
            self.end_order(course).await;
        } else if let Some(order) = &mut course.order {
            order.next = next;
            if let Err(failure) = order::keep(&self.0.folder, order).await {
                tracing::warn!(%failure, "the order cannot be kept");
            }
        }
        let seconds = next - now();
        tracing::error!(
            %failure, failures,
            "no certificate from the CA; asked again in {seconds} s, or at a reload"
        );
        self.0.figures.failed(failures, failure.to_string());
    }

    async fn end_order(&self, course: &mut Course) {
        course.order = None;
        self.0.challenges.clear();
        self.0.figures.awaits_nothing();
        let folder = self.0.folder.clone();
        if let Err(error) = on_disk(move || folder.end_order()).await {
            tracing::warn!(%error, "an order that has ended stays in the data folder");
        }
    }

    fn shown(
        &self,
        certificate: Option<(Arc<CertifiedKey>, Lifetime)>,
    ) -> Result<Shown, rustls::Error> {
        let (pair, lifetime) = certificate.unzip();
        let answers = Answers::new(pair, self.0.challenges.clone());
        Shown::answering(Arc::new(answers), PROTOCOL, lifetime)
    }

    /// Keeps what the next run needs, so that restarts do not hammer the CA.
    async fn keep(&self, tries: Tries) -> io::Result<()> {
        let acme = self.clone();
        on_disk(move || {
            let settings = &acme.0.settings;
            let folder = &acme.0.folder;
            folder.keep_tries(settings.directory.expose(), &settings.domains, tries)
        })
        .await
    }

    /// The same, where nothing depends on it.
    async fn note(&self, tries: Tries) {
        if let Err(error) = self.keep(tries).await {
            tracing::warn!(%error, "what came of an attempt cannot be kept");
        }
    }
}

/// What is there of a certificate from a CA, for who looks from outside.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Kept {
    /// When the kept certificate is valid.
    pub(crate) lifetime: Option<Lifetime>,
    /// Attempts that have failed in a row.
    pub(crate) failures: u32,
    /// What the CA has yet to do, if an order is under way.
    pub(crate) awaited: Option<Awaited>,
    /// Why it cannot be used, if it cannot.
    pub(crate) unusable: Option<String>,
}

/// Looks at what is kept in a data folder. Waits for the disk.
pub(crate) fn kept(settings: &config::Acme, data_dir: &Path) -> Kept {
    let folder = Folder::new(data_dir.join(backup::ACME));
    let (lifetime, unusable) = match folder.certificate() {
        Ok(kept) => (kept.map(|kept| kept.lifetime), None),
        Err(error) => (None, Some(error.to_string())),
    };
    let order = folder.order(settings.directory.expose(), &settings.domains);
    Kept {
        lifetime,
        failures: folder
            .tries(settings.directory.expose(), &settings.domains)
            .failures,
        awaited: order.map(|order| order.awaited()),
        unusable,
    }
}

/// Does what waits for a disk elsewhere, under a deadline.
async fn on_disk<T, E>(work: impl FnOnce() -> Result<T, E> + Send + 'static) -> Result<T, E>
where
    T: Send + 'static,
    E: From<io::Error> + Send + 'static,
{
    let done = tokio::time::timeout(DISK, tokio::task::spawn_blocking(work)).await;
    match done {
        Ok(Ok(done)) => done,
        Ok(Err(_)) => Err(io::Error::other("the node is leaving").into()),
        Err(_) => Err(io::Error::from(io::ErrorKind::TimedOut).into()),
    }
}

/// The time of day, Unix seconds.
fn now() -> i64 {
    (now_ms() / 1000) as i64
}
