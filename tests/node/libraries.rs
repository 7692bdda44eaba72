//! The backend libraries for JavaScript and Python. The scripts start their own nodes.

use tidings_tests::cases;

use crate::logins::run_script;

cases! {
    api_calls_return_or_fail: run_script("libraries/api.mjs"),
    requests_move_between_nodes: run_script("libraries/failover.mjs"),
    kept_events_survive_crashes_in_order: run_script("libraries/crashes.mjs"),
    resumed_node_skips_abandoned_calls: run_script("libraries/paused.mjs"),
    hook_requests_are_verified: run_script("libraries/hooks.mjs"),
    emitters_report_and_release: run_script("libraries/emitter.mjs"),
    api_works_in_each_runtime: run_script("libraries/runtimes.mjs"),
    types_match_the_openapi_description: run_script("libraries/types.mjs"),
}
