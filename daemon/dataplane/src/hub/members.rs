//! Emits presence lists, which only the members of their room may get.

use std::sync::Arc;

use super::{EmitError, Hub, query::SocketSelector};
use crate::{event::Emit, recovery::service::AppendPolicy, shard::context::DataPlane};

impl Hub {
    /// Delivers a local emit to those of its recipients that are in `room` when it reaches them.
    pub(crate) async fn emit_to_members(
        &self,
        plane: &DataPlane,
        mut emit: Emit,
        room: Arc<str>,
    ) -> Result<(), EmitError> {
        let (request, handler) = (&mut emit.request, &plane.client_handler);
        // A server that forwards events does not check the room. Only a batch is late enough to be
        // worth a query.
        if plane.linked_servers.has_delivering_server()
            && handler.is_namespace_linked(&request.namespace)
            && handler
                .presence_interval(&request.namespace, &room)
                .is_some()
        {
            let recipients = SocketSelector {
                namespace: Some(request.namespace.clone()),
                rooms: std::mem::take(&mut request.rooms),
                ..SocketSelector::default()
            };
            let sockets = self.list_sockets(recipients).await.into_iter();
            let members = sockets.filter(|it| it.rooms.contains(&room));
            request.rooms.extend(members.map(|it| it.id.to_string()));
            // Without rooms, it would be a broadcast.
            if request.rooms.is_empty() {
                return Ok(());
            }
        }
        let mut planned = self.plan_emit(plane, emit)?;
        if let Some(part) = &mut planned.plan.live {
            part.excluded_rooms.required = Some(room);
        }
        self.execute_emit(plane, &mut planned, &mut AppendPolicy::default())
            .await
            .map(drop)
    }
}
