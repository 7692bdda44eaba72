//! Logins that applications already have, and room permissions. The scripts in `clients/logins`
//! start their own nodes, and take their settings and examples from the manual.

use std::time::Duration;

use tidings_tests::{ClientScript, cases};

const SCRIPT_TIMEOUT: Duration = Duration::from_secs(240);

cases! {
    tokens_are_verified_renewed_and_revoked: run_script("scenarios/auth/jwt.test.mjs"),
    key_sets_and_providers_work: run_script("scenarios/auth/key-sets.test.mjs"),
    application_is_asked_about_other_logins: run_script("scenarios/auth/forward.test.mjs"),
    frameworks_work_with_the_settings_of_the_manual: run_script("scenarios/auth/frameworks.test.mjs"),
    claims_decide_on_rooms: run_script("scenarios/auth/permissions.test.mjs"),
    outgoing_requests_use_proxies_and_back_off: run_script("scenarios/auth/outgoing.test.mjs"),
    removal_is_final: run_script("scenarios/auth/removal.test.mjs"),
    linked_servers_respect_logins_and_channels: run_script("scenarios/auth/linked.test.mjs"),
    logouts_are_stored_for_offline_clients: run_script("scenarios/auth/stored-logouts.test.mjs"),
    sessions_in_mongodb_are_logged_out_and_diagnosed: run_script("scenarios/mongodb/sessions.test.mjs"),
    chromium_misses_nothing_with_an_openid_provider: run_script("scenarios/auth/openid.test.mjs"),
    react_example_shows_recovered_trades: run_script("scenarios/client-library/react.test.mjs"),
}

pub(crate) async fn run_script(file: &str) {
    ClientScript::javascript(file)
        .run_timeout(SCRIPT_TIMEOUT)
        .run_with_own_nodes()
        .await;
}
