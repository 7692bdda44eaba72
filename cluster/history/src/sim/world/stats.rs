//! Counts of what happened, over all runs.

use tidings_bounds::seen;

seen! { pub(in crate::sim), more than 20:
    messages lost starts kills power_cuts drains cut_ways clocks grown shrunk
    opened kept cuts aborted emitted repeated unavailable committed
    recovered replayed refused cut_sockets
}

/// Counts that only worlds with automatic membership have.
pub(in crate::sim) mod elastic {
    use tidings_bounds::seen;

    seen! { pub(in crate::sim), more than 20:
        joined left returned destroyed cloned forgotten resets rosters removed_dead gaps
    }
}
