//! Tests of a desk, as its broker sees it.

mod safety;

use std::{
    collections::HashSet,
    fs,
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering::Relaxed},
    },
};

use async_trait::async_trait;
use rust_decimal::Decimal;

use super::*;
use crate::{
    broker::Changed,
    order::{Standing as Broker_, View},
    order_types::{Kind, Side},
    settings::Settings,
};

/// Takes an order only if the journal has on the disk that it is sent.
struct Strict {
    journal: PathBuf,
    taken: Arc<AtomicU32>,
}

#[async_trait]
impl Broker for Strict {
    async fn ready(&self) {}

    async fn send(&self, order: &Order) -> Result<View, Failure> {
        let known = fs::read_to_string(&self.journal).unwrap();
        let sending = format!("\"order\":\"{}\",\"event\":\"sending\"", order.id);
        assert!(known.contains(&sending), "{known}");
        self.taken.fetch_add(1, Relaxed);
        Ok(View {
            id: order.id.clone(),
            standing: Broker_::Filled,
            status: "filled".into(),
            filled: order.quantity(),
            cost: Decimal::ONE,
            ..View::default()
        })
    }

    async fn look(&self, _: &Order, _: &HashSet<String>) -> Result<Option<View>, Failure> {
        Ok(None)
    }

    async fn change(&self, _: &Order, _: Kind) -> Result<(), Failure> {
        Ok(())
    }

    async fn cancel(&self, _: &str) -> Result<(), Failure> {
        Ok(())
    }

    async fn funds(&self) -> Result<Funds, Failure> {
        Ok(Funds {
            number: "1".into(),
            is_play: true,
            ..Funds::default()
        })
    }

    async fn ping(&self) -> Result<(), Failure> {
        Ok(())
    }

    async fn list(&self, _: bool) -> Result<Vec<Listed>, Failure> {
        Ok(vec![])
    }

    async fn listen(&self, _: &Changed<'_>) -> Result<(), Failure> {
        std::future::pending().await
    }
}

#[tokio::test]
async fn nothing_leaves_before_the_disk_has_it() {
    let folder = tempfile::tempdir().unwrap();
    let settings = folder.path().join("trader.toml");
    let text = "api_key = '0123456789abcdef0123456789abcdef'\ngateway.api_key = 'key'\n\
                [accounts.ann]\nbroker = 'alpaca'\nkey = 'key'\nsecret = 'secret'\n";
    fs::write(&settings, text).unwrap();
    let account = Settings::load(&settings).unwrap().accounts["ann"].clone();
    let (journal, _) = Journal::open(folder.path()).unwrap();
    let taken = Arc::new(AtomicU32::new(0));
    let broker = Strict {
        journal: folder.path().join("orders"),
        taken: taken.clone(),
    };
    let figures = Arc::default();
    let desk = Desk::new(
        "ann",
        account,
        Box::new(broker),
        journal,
        &[],
        folder.path(),
        figures,
    )
    .unwrap();
    let orders = async {
        for number in 0..50 {
            let wish = Wish::new("AAPL", Side::Buy, Kind::Market, 1);
            desk.place(&number.to_string(), wish).await.unwrap();
        }
        while taken.load(Relaxed) < 50 {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::select! {
        lost = desk.run() => panic!("{lost}"),
        () = orders => {}
    }
}
