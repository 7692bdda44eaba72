//! Features for application developers: history, `@tidings/client`, `tidings tail`, the
//! OpenAPI description and the examples. The scripts start their own nodes.

use tidings_tests::cases;

use crate::logins::run_script;

cases! {
    subscriptions_catch_up: run_script("scenarios/history/catch-up.test.mjs"),
    client_package_resubscribes_and_renews: run_script("scenarios/client-library/client.test.mjs"),
    recovery_knows_what_skipped_a_client: run_script("scenarios/history/overlap.test.mjs"),
    emit_options_apply_in_every_room: run_script("scenarios/channels/emit-options.test.mjs"),
    emits_to_a_user_are_recovered: run_script("scenarios/history/users.test.mjs"),
    unreadable_event_causes_no_loop: run_script("scenarios/history/unreadable.test.mjs"),
    streams_are_rebalanced_and_tailed: run_script("scenarios/sse/operations.test.mjs"),
    streamed_answer_is_whole_or_reported: run_script("scenarios/sse/answer.test.mjs"),
    stream_libraries_resume_after_a_cut: run_script("scenarios/sse/cuts.test.mjs"),
    stream_reopens_with_the_next_login: run_script("scenarios/sse/logouts.test.mjs"),
    proxies_end_closed_streams: run_script("scenarios/sse/proxies.test.mjs"),
    doctor_names_the_missing_proxy_line: run_script("scenarios/operations/doctor-url.test.mjs"),
    repeated_polls_lose_nothing: run_script("scenarios/proxies/repeated-polls.test.mjs"),
    node_works_behind_a_proxy: run_script("scenarios/proxies/behind-proxy.test.mjs"),
    tail_shows_why_an_event_does_not_arrive: run_script("scenarios/operations/tail.test.mjs"),
    nodes_show_their_version_and_commit: run_script("scenarios/operations/version.test.mjs"),
    responses_match_the_openapi_description: run_script("scenarios/http-api/openapi.test.mjs"),
    channels_conflate_per_event_and_warn: run_script("scenarios/channels/settings.test.mjs"),
    emitters_reach_only_their_recipients: run_script("scenarios/backend-libraries/recipients.test.mjs"),
    documented_clients_retry_subscriptions: run_script("scenarios/examples/subscription-retries.test.mjs"),
    examples_work_in_chromium: run_script("scenarios/examples/applications.test.mjs"),
}
