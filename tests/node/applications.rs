//! Features for application developers: history, `@tidings/client`, `tidings tail`, the
//! OpenAPI description and the examples. The scripts start their own nodes.

use tidings_tests::cases;

use crate::logins::run_script;

cases! {
    subscriptions_catch_up: run_script("history/catch-up.mjs"),
    client_package_resubscribes_and_renews: run_script("logins/client.mjs"),
    recovery_knows_what_skipped_a_client: run_script("history/overlap.mjs"),
    emit_options_apply_in_every_room: run_script("emit-options.mjs"),
    emits_to_a_user_are_recovered: run_script("history/users.mjs"),
    unreadable_event_causes_no_loop: run_script("history/unreadable.mjs"),
    streams_are_rebalanced_and_tailed: run_script("sse/operations.mjs"),
    streamed_answer_is_whole_or_reported: run_script("sse/answer.mjs"),
    stream_libraries_resume_after_a_cut: run_script("sse/cuts.mjs"),
    stream_reopens_with_the_next_login: run_script("sse/logouts.mjs"),
    proxies_end_closed_streams: run_script("sse/proxies.mjs"),
    doctor_names_the_missing_proxy_line: run_script("doctor-url.mjs"),
    repeated_polls_lose_nothing: run_script("repeated-polls.mjs"),
    node_works_behind_a_proxy: run_script("behind-proxy.mjs"),
    tail_shows_why_an_event_does_not_arrive: run_script("tail.mjs"),
    nodes_show_their_version_and_commit: run_script("version.mjs"),
    responses_match_the_openapi_description: run_script("openapi.mjs"),
    channels_conflate_per_event_and_warn: run_script("everyday/channels.mjs"),
    emitters_reach_only_their_recipients: run_script("everyday/backends.mjs"),
    documented_clients_retry_subscriptions: run_script("everyday/subscription-retries.mjs"),
    examples_work_in_chromium: run_script("browser/examples.mjs"),
}
