//! The class of the program's own protocol: one stream on each link, with a lane of its own. What nodes say on it may
//! be lost.

use std::{io, sync::Arc};

use bytes::Bytes;
use quinn::RecvStream;
use tokio::sync::Semaphore;

use super::{
    Core,
    outbound::Outbound,
    stream::{EXTENSION, Frames},
};
use crate::extension::Extension;

/// Bytes that may wait for one peer; the oldest give way.
pub(super) const QUEUE: usize = 32 << 20;
/// Bytes of peers' frames that may wait for this node. Beyond them the streams are not read.
const HEARD: usize = 32 << 20;
/// What a frame costs besides its bytes.
const FRAME: usize = 256;
/// Bytes taken from a stream at a time.
const READ: usize = 256 << 10;

/// The extension, as the links see it.
pub(crate) struct Attached {
    extension: Arc<dyn Extension>,
    bytes: Arc<Semaphore>,
}

impl Core {
    /// From now on the links carry this.
    pub(crate) fn extend(&self, extension: Option<Arc<dyn Extension>>) {
        let attached = extension.map(|extension| {
            let bytes = Arc::new(Semaphore::new(HEARD));
            Arc::new(Attached { extension, bytes })
        });
        self.extension.send_replace(attached);
    }

    /// The extension, once there is one.
    async fn attached(&self) -> Option<Arc<Attached>> {
        let mut attached = self.extension.subscribe();
        let attached = attached.wait_for(Option::is_some).await.ok()?;
        attached.clone()
    }
}

/// Feeds the stream; never ends before the link does.
pub(super) async fn write(core: Arc<Core>, link: Arc<Outbound>) -> io::Result<()> {
    let _ = feed(&core, &link).await;
    // A peer that does not read this is still a peer; what waits for it gives way.
    std::future::pending().await
}

async fn feed(core: &Core, link: &Outbound) -> io::Result<()> {
    let Some(own) = core.attached().await else {
        return Ok(());
    };
    let mut stream = link.connection.open_uni().await?;
    stream.write_all(&[EXTENSION]).await?;
    for frame in own.extension.greeting() {
        stream.write_chunk(frame).await?;
    }
    while let Some(piece) = link.extension.next().await {
        stream.write_chunk(piece).await?;
    }
    Ok(())
}

/// Reads the stream of a peer, no faster than what it says is taken.
pub(super) async fn read(core: &Core, name: &str, mut stream: RecvStream) -> io::Result<()> {
    let Some(own) = core.attached().await else {
        return Ok(());
    };
    let mut listener = own.extension.listener(name);
    let mut frames = Frames::default();
    while let Some(chunk) = stream.read_chunk(READ, true).await? {
        frames.push(&chunk.bytes);
        while let Some(frame) = frames.next().map_err(super::inbound::invalid)? {
            // What is said may be kept for long, and shares the frame's memory: that must not be the memory of all
            // that was read with it.
            let frame = Bytes::copy_from_slice(&frame);
            let weight = (FRAME + frame.len()).min(HEARD) as u32;
            let permit = own.bytes.clone().acquire_many_owned(weight).await;
            let Ok(permit) = permit else { return Ok(()) };
            if !listener.hear(frame, permit)? {
                return Ok(());
            }
        }
    }
    Ok(())
}
