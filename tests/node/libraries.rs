//! The backend libraries for JavaScript and Python. The scripts start their own nodes.

use tidings_tests::cases;

use crate::logins::run_script;

cases! {
    api_calls_return_or_fail: run_script("scenarios/backend-libraries/api.test.mjs"),
    requests_move_between_nodes: run_script("scenarios/backend-libraries/failover.test.mjs"),
    kept_events_survive_crashes_in_order: run_script("scenarios/backend-libraries/crashes.test.mjs"),
    resumed_node_skips_abandoned_calls: run_script("scenarios/backend-libraries/paused.test.mjs"),
    hook_requests_are_verified: run_script("scenarios/backend-libraries/hooks.test.mjs"),
    emitters_report_and_release: run_script("scenarios/backend-libraries/emitter.test.mjs"),
    api_works_in_each_runtime: run_script("scenarios/backend-libraries/runtimes.test.mjs"),
    types_match_the_openapi_description: run_script("scenarios/backend-libraries/types.test.mjs"),
}
