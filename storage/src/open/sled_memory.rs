//! Keeps sled's large, nearly unused tables out of resident memory.
//!
//! sled 0.34.7 allocates 20 MiB of histograms (`metrics.rs`) and a page table of 4 and 2 MiB
//! (`pagecache/pagetable.rs`) as zeroed memory, which costs nothing until it is written. mimalloc 2
//! gives each thread segments of 32 MiB, and zeroes by writing once any page of a segment has been
//! freed (`free_is_zero` in `segment.c`). Recovery frees its buffers just before.
//!
//! With another allocator, these functions only reserve address space.

/// Less than either part of the page table, and more than a buffer for sled's log.
const SPACER_BYTES: usize = 1 << 20;

/// Number of spacers and gaps that leave less than 2 MiB at the end of a segment.
const SPACERS_AND_GAPS: usize = 30;

/// Allocates sled's global histograms. Call it at the start of `main`, before memory is freed.
pub fn preallocate_sled_histograms() {
    // Prints nothing, because sled is built with `no_metrics`.
    drop(sled::Config::new().print_profile_on_drop(true));
}

/// Divides a new thread's segment into gaps, until the result is dropped. Recovery's buffers fit
/// into them, whereas the page table gets an unused segment. The spacers are never written.
pub(super) fn reserve_spacers() -> Vec<Vec<u8>> {
    let blocks = (0..SPACERS_AND_GAPS).map(|_| Vec::with_capacity(SPACER_BYTES));
    // The optimizer would remove unused allocations.
    let blocks: Vec<_> = std::hint::black_box(blocks.collect());
    blocks.into_iter().skip(1).step_by(2).collect()
}
