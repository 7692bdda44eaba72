//! Writes raw DEFLATE blocks (RFC 1951). Each call's output is self-contained and ends on a byte
//! boundary, so the outputs of several calls can be concatenated into one stream.

use std::cell::RefCell;

use flate2::{Compress, Compression, FlushCompress};

/// Compression level. Higher levels save little on JSON, and take much longer on large input.
const LEVEL: u32 = 4;

/// The length fields of an empty stored block, with which the output of `append_compressed` ends.
pub(super) const SYNC_MARKER: [u8; 4] = [0, 0, 0xff, 0xff];

/// An empty stored block that is marked as the last of its stream.
pub(super) const FINAL_BLOCK: [u8; 5] = [1, 0, 0, 0xff, 0xff];

/// Maximum size of a stored block's data.
pub(super) const MAX_STORED_BLOCK_BYTES: usize = u16::MAX as usize;

thread_local! {
    /// Allocated at first use. Creating one takes longer than compressing a typical event.
    static COMPRESSOR: RefCell<Compress> =
        RefCell::new(Compress::new(Compression::new(LEVEL), false));
}

/// Appends `input` to `output` as compressed blocks, followed by an empty stored block.
pub(super) fn append_compressed(input: &[u8], output: &mut Vec<u8>) {
    /// Room for block headers, so that short input needs one pass.
    const OVERHEAD_BYTES: usize = 64;
    COMPRESSOR.with_borrow_mut(|compressor| {
        compressor.reset();
        loop {
            let rest = &input[compressor.total_in() as usize..];
            output.reserve(input.len() / 2 + OVERHEAD_BYTES);
            compressor
                .compress_vec(rest, output, FlushCompress::Sync)
                .expect("a compressor that was reset accepts any input");
            // The flush is complete once it leaves space unused.
            if output.len() < output.capacity() {
                return;
            }
        }
    });
}

/// Appends `input` to `output` as stored blocks, which are not compressed.
pub(super) fn append_stored(input: &[u8], output: &mut Vec<u8>) {
    for block in input.chunks(MAX_STORED_BLOCK_BYTES) {
        let len = block.len() as u16;
        output.push(0);
        output.extend(len.to_le_bytes());
        output.extend((!len).to_le_bytes());
        output.extend_from_slice(block);
    }
}
