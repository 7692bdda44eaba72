//! Counters of simulated events, summed over all runs.

use tidings_test_support::sim_stats;

sim_stats! { pub(in crate::sim), more than 20:
    messages messages_lost starts kills power_cuts drains links_blocked clock_steps
    epochs_opened epochs_with_quorum history_resets opens_aborted
    emitted emits_retried unavailable committed
    recovered replayed recoveries_rejected sockets_interrupted
}

/// Counters of membership changes.
pub(in crate::sim) mod elastic {
    use tidings_test_support::sim_stats;

    sim_stats! { pub(in crate::sim), more than 20:
        joined left returned destroyed cloned forgotten identity_resets
        rosters_agreed removed_dead gaps_appended
    }
}
