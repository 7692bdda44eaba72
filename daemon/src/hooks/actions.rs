//! Does what an application's answers ask for, in their order.

use std::{sync::Arc, time::Duration};

use tokio::{sync::oneshot, time::timeout};

use super::{
    Hook,
    response::{Emit, Wish},
    wire::Said,
};
use crate::{
    event::{EmitRequest, Event},
    handler::{Effect, Way},
    hub::{Local, order::Order},
};

/// How long it may take until a client is in its rooms.
const SETTLED: Duration = Duration::from_secs(3);

/// Where things are done.
#[derive(Clone)]
pub(super) struct Effects(pub(super) Arc<Local>);

impl Effects {
    /// Does one thing after the other for the client that said this.
    pub(super) async fn carry_out(
        &self,
        hook: &Hook,
        said: &Said,
        way: Option<&Way>,
        wishes: Vec<Wish>,
    ) {
        let mut order = Order::default();
        for (nth, wish) in wishes.into_iter().enumerate() {
            match (wish, way) {
                (Wish::Emit(emit), _) => {
                    let id = format!("{}:{nth}", said.id);
                    let emitted = self.emit(&mut order, &said.namespace, *emit, id).await;
                    let error = emitted.err();
                    hook.figures.emitted(hook.name(), error);
                }
                (Wish::Join(rooms), Some(way)) => join(way, rooms).await,
                (Wish::Leave(rooms), Some(way)) => {
                    let rooms = rooms.into_iter();
                    let leave = rooms.map(|room| Effect::Leave(room.into()));
                    way.send(leave.collect()).await;
                }
                (Wish::Disconnect(close), Some(way)) => {
                    way.send(vec![Effect::Disconnect { close }]).await;
                }
                // The client is gone.
                (_, None) => {}
            }
        }
    }

    async fn emit(
        &self,
        order: &mut Order,
        namespace: &str,
        emit: Emit,
        id: String,
    ) -> Result<(), String> {
        if emit.rooms.is_empty() != emit.broadcast {
            return Err("it must name whom it is for: rooms, users, or all by broadcast".into());
        }
        let request = EmitRequest {
            namespace: emit.namespace.unwrap_or_else(|| namespace.to_owned()),
            rooms: emit.rooms,
            except: emit.except,
            event: Event {
                name: emit.event,
                args: emit.args,
                attachments: Vec::new(),
            },
            volatile: emit.volatile,
            id: Some(id),
            local: false,
        };
        let begun = self.0.hub.begin_in(&self.0, order, request).await;
        let sent = match begun {
            Ok(begun) => begun.kept().await,
            Err(error) => Err(error),
        };
        sent.map(drop).map_err(|error| error.to_string())
    }
}

/// Ready once the client gets what is sent to the rooms.
async fn join(way: &Way, rooms: Vec<String>) {
    let (settled, done) = oneshot::channel();
    let rooms = rooms.into_iter();
    let mut effects: Vec<_> = rooms.map(|room| Effect::Join(room.into())).collect();
    effects.push(Effect::Settled {
        rooms: Vec::new(),
        work: Box::pin(async move {
            let _ = settled.send(());
            Vec::new()
        }),
    });
    way.send(effects).await;
    let _ = timeout(SETTLED, done).await;
}
