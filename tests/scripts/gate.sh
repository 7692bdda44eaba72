# The parts of the gate. Sourced by tests/run.
# shellcheck shell=bash disable=SC2034,SC2154

gate_parts=(workspace lints clients faults)

# The Rust tests that need namespaces, mounts, ptrace or a fake clock belong to `faults`, the others to `clients`.
namespace_filters=(
    address_fallback:: discovery:: elastic:: full_disk:: network:: pages:: readme:: relayed:: storage::
    conflation::value_missed_during_a_partition
    health::{joining_node_with_hung_storage,only_the_minority_of_a_partition}
    membership::{cloned_node,new_nodes_wait,event_lost_in_partition}
    operator::node_with_a_full_disk
    recovery_soak::partition::
    shared_state::change_is_forwarded_around_broken_link
    systemd::watchdog_
)
# The Rust tests of `clients` that keep every core busy, and so run one at a time.
heavy_filters=(
    link::options::options_hold_ connect_storm:: reconnect_storm::
    demo::demo_page_survives_restart slow_links::excess_emits_
)

python=.tools/venv/bin/python
cores=$(nproc 2>/dev/null || getconf _NPROCESSORS_ONLN)
# Tests with nodes often wait, but more than three per core starve each other on a slow processor.
threads=${RUST_TEST_THREADS:-$((cores < 8 ? 3 * cores : 24))}
# Cluster tests and most scenarios run several nodes each.
cluster_threads=$(((2 * threads + 2) / 3))

if [[ $mode == long ]]; then profile=ci; else profile=${TIDINGS_TEST_PROFILE:-dev}; fi
# The manual's commands inherit the environment, and a node refuses this name as an unknown setting.
unset TIDINGS_TEST_PROFILE
daemon=$target/${profile/#dev/debug}/tidings
# Cargo unifies features across the selected packages, so another selection would rebuild nearly everything.
cargo_options=(--locked --profile "$profile" --workspace)
# Node.js would parse the extra certificates at every start, and tests reach only their own servers.
cargo_test=(env NODE_EXTRA_CA_CERTS= cargo test "${cargo_options[@]}" --no-fail-fast)
behaviour_tests=("${cargo_test[@]}" --test node --test cluster --test trader --)

build_programs() {
    cargo build --quiet "${cargo_options[@]}" --bins --test node --test cluster --test trader
    # Write out the compiler's output, which could otherwise delay the nodes' disk flushes.
    sync
}

# Fails if a test was renamed and its filter was not.
check_filters() {
    local names filter
    names=$("${behaviour_tests[@]}" --list)
    for filter in "$@"; do
        [[ $names == *"$filter"* ]] || { echo "no test matches the filter $filter" >&2; return 1; }
    done
}

clippy=(cargo clippy --quiet --locked --workspace --lib --bins --tests --test '*' -- -D warnings)

# Uses the CPU time that the whole gate leaves idle while it downloads, and while tests wait.
start_background_builds() {
    start_step 'build of the workspace tests' cargo test --quiet --workspace --no-run
    # Cargo locks its target directory, so Clippy needs another.
    start_step 'Clippy' nice -n 19 env CARGO_TARGET_DIR="$target/clippy" "${clippy[@]}"
}

run_workspace() {
    finish_step 'build of the workspace tests'
    step 'workspace tests' cargo test --workspace
}

run_lints() {
    step 'format' cargo fmt --all --check
    is_step_started 'Clippy' || step 'Clippy' "${clippy[@]}"
    step 'dependencies' .tools/venv/bin/cargo-deny --locked check bans licenses sources
    step 'advisories' tests/scripts/check-advisories
    step 'exports and types of the npm packages' tests/npm/check
    step 'Python and JavaScript lints' "$python" tests/lint/check.py
    step 'tests of the test scripts' "$python" -m unittest discover --quiet -s tests/lint
    step "the manual's blocks for the virtual machine" tests/system/systemd/run --check
    step 'bench report' python3 -m unittest discover --quiet -s bench -t bench
}

# shellcheck disable=SC2046  # One argument per file.
run_clients() {
    local others=("${namespace_filters[@]}" "${heavy_filters[@]}")
    TIDINGS=$daemon step 'Helm chart and Compose file' "$python" -m unittest discover --quiet -s tests/system/deploy
    step 'test filters' check_filters "${others[@]}"
    # These mostly wait for the exchange, so a few of them fit beside the others.
    start_step "the trader's tests" tests/scripts/without-namespaces "${cargo_test[@]}" --test trader -- \
        --test-threads $(((threads + 2) / 3)) "${others[@]/#/--skip=}"
    step 'clusters' tests/scripts/without-namespaces "${cargo_test[@]}" --test cluster -- \
        --test-threads "$cluster_threads" "${others[@]/#/--skip=}"
    step 'clients and services' tests/scripts/without-namespaces "${cargo_test[@]}" --test node -- \
        --test-threads "$threads" "${others[@]/#/--skip=}"
    step 'scenarios and short models' run_scripts "$cluster_threads" \
        tests/models/{subscriptions,differential,differential-redis}/run $(list_scenarios -long -alone -namespaces)
    finish_step "the trader's tests"
    step 'heavy tests' tests/scripts/without-namespaces "${behaviour_tests[@]}" --test-threads 1 "${heavy_filters[@]}"
    step 'heavy scenarios' run_scripts 1 $(list_scenarios -long +alone -namespaces)
    step 'ordering test' model ordering --seeds 1-5 --programs 1-50 --jobs 2
    step 'access test' model access --seeds 1-50
}

# shellcheck disable=SC2046  # One argument per file.
run_faults() {
    step 'tests in namespaces' tests/isolate "${behaviour_tests[@]}" --test-threads "$threads" "${namespace_filters[@]}"
    step 'scenarios in namespaces' run_scripts "$threads" $(list_scenarios -long -alone +namespaces)
    step 'heavy scenarios in namespaces' run_scripts 1 $(list_scenarios -long +alone +namespaces)
    step 'presence test' model presence
    step 'chaos test' model chaos --seeds 5 --seconds 40 --short
}
