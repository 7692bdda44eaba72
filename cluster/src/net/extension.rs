//! The class of the program's own protocol: one stream on each link, with a lane of its own. What nodes say on it may
//! be lost.

use std::{io, sync::Arc};

use bytes::Bytes;
use quinn::RecvStream;
use tokio::sync::Semaphore;

use super::{
    Core,
    outbound::OutboundLink,
    stream::{EXTENSION_STREAM, FrameDecoder},
};
use crate::extension::Extension;

/// Bytes that may wait for one peer; the oldest give way.
pub(super) const SEND_QUEUE_BYTES: usize = 32 << 20;
/// Bytes of peers' frames that may wait for this node. Beyond them the streams are not read.
const RECV_BUDGET_BYTES: usize = 32 << 20;
/// What a frame costs besides its bytes.
const FRAME_OVERHEAD_BYTES: usize = 256;
/// Bytes taken from a stream at a time.
const READ_CHUNK_BYTES: usize = 256 << 10;

/// The extension, as the links see it.
pub(crate) struct AttachedExtension {
    extension: Arc<dyn Extension>,
    recv_budget: Arc<Semaphore>,
}

impl Core {
    /// From now on the links carry this.
    pub(crate) fn set_extension(&self, extension: Option<Arc<dyn Extension>>) {
        let attached = extension.map(|extension| {
            let recv_budget = Arc::new(Semaphore::new(RECV_BUDGET_BYTES));
            Arc::new(AttachedExtension {
                extension,
                recv_budget,
            })
        });
        self.extension.send_replace(attached);
    }

    /// The extension, once there is one.
    async fn wait_for_extension(&self) -> Option<Arc<AttachedExtension>> {
        let mut attached_extension = self.extension.subscribe();
        let attached_extension = attached_extension.wait_for(Option::is_some).await.ok()?;
        attached_extension.clone()
    }
}

/// Feeds the stream; never ends before the link does.
pub(super) async fn write(core: Arc<Core>, link: Arc<OutboundLink>) -> io::Result<()> {
    let _ = write_frames(&core, &link).await;
    // A peer that does not read this is still a peer; what waits for it gives way.
    std::future::pending().await
}

async fn write_frames(core: &Core, link: &OutboundLink) -> io::Result<()> {
    let Some(attached) = core.wait_for_extension().await else {
        return Ok(());
    };
    let mut stream = link.connection.open_uni().await?;
    stream.write_all(&[EXTENSION_STREAM]).await?;
    for frame in attached.extension.initial_frames() {
        stream.write_chunk(frame).await?;
    }
    while let Some(chunk) = link.extension_queue.next().await {
        stream.write_chunk(chunk).await?;
    }
    Ok(())
}

/// Reads the stream of a peer, no faster than what it says is taken.
pub(super) async fn read(core: &Core, name: &str, mut stream: RecvStream) -> io::Result<()> {
    let Some(attached) = core.wait_for_extension().await else {
        return Ok(());
    };
    let mut listener = attached.extension.listener(name);
    let mut frames = FrameDecoder::default();
    while let Some(chunk) = stream.read_chunk(READ_CHUNK_BYTES, true).await? {
        frames.push(&chunk.bytes);
        while let Some(frame) = frames.next().map_err(super::inbound::invalid_data)? {
            // What is said may be kept for long, and shares the frame's memory: that must not be the memory of all
            // that was read with it.
            let frame = Bytes::copy_from_slice(&frame);
            let weight = (FRAME_OVERHEAD_BYTES + frame.len()).min(RECV_BUDGET_BYTES) as u32;
            let permit = attached
                .recv_budget
                .clone()
                .acquire_many_owned(weight)
                .await;
            let Ok(permit) = permit else { return Ok(()) };
            if !listener.on_frame(frame, permit)? {
                return Ok(());
            }
        }
    }
    Ok(())
}
