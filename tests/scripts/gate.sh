# The parts of the gate. Sourced by tests/run.
# shellcheck shell=bash disable=SC2034,SC2154

gate_parts=(lints workspace clients faults)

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

python=.tools/venv/bin/python
cores=$(nproc 2>/dev/null || getconf _NPROCESSORS_ONLN)
# The tests of each step that run or wait for their share. The limit on running nodes decides how many do run.
threads=${RUST_TEST_THREADS:-$((4 * cores))}

if [[ $mode == long ]]; then profile=ci; else profile=${TIDINGS_TEST_PROFILE:-dev}; fi
# The manual's commands inherit the environment, and a node refuses this name as an unknown setting.
unset TIDINGS_TEST_PROFILE
daemon=$target/${profile/#dev/debug}/tidings
# Cargo unifies features across the selected packages, so another selection would rebuild nearly everything.
cargo_options=(--locked --profile "$profile" --workspace)
cargo_test=(tests/scripts/cargo-test "${cargo_options[@]}")
behaviour_tests=("${cargo_test[@]}" --test node --test cluster --test trader --)

build_programs() {
    cargo build --quiet "${cargo_options[@]}" --bins --test node --test cluster --test trader
    # Write out the compiler's output, which could otherwise delay the nodes' disk flushes.
    sync
}

# `--tests` would omit the targets with `test = false`, even beside `--test`.
all_targets=(--lib --bins --test '*')

build_everything() { cargo test --quiet --no-run "${cargo_options[@]}" "${all_targets[@]}" && build_programs; }

# Waits for the build in the background, or builds now. Ends the run if the build fails.
finish_build() {
    if is_step_started 'build'; then
        finish_steps 'build'
        ((step_status == 0)) || exit "$step_status"
    else
        required_step 'build' build_programs
    fi
}

# Fails if a test was renamed and its filter was not.
check_filters() {
    local names filter
    names=$("${behaviour_tests[@]}" --list)
    for filter in "$@"; do
        [[ $names == *"$filter"* ]] || { echo "no test matches the filter $filter" >&2; return 1; }
    done
}

# Cargo locks its target directory, so Clippy needs another to run beside a build.
# The profile `test` includes the unit tests.
clippy=(cargo clippy --quiet --locked --target-dir "$target/clippy" --workspace --profile test "${all_targets[@]}" -- -D warnings)

# Uses the CPU time that a run leaves idle while it downloads, and while tests wait.
start_background_builds() {
    start_step 'build' build_everything
    repeat=$(printf '%q ' "${clippy[@]}") start_step 'Clippy' nice -n 19 "${clippy[@]}"
}

run_workspace() {
    ! is_step_started 'build' || finish_build
    step 'workspace tests' tests/scripts/cargo-test --workspace
}

# Usage: lint NAME COMMAND...
lint() { repeat=$(printf '%q ' "${@:2}") step "$@"; }

run_lints() {
    lint 'format' cargo fmt --all --check
    is_step_started 'Clippy' || lint 'Clippy' "${clippy[@]}"
    lint 'Python and JavaScript lints' "$python" tests/lint/check.py
    lint 'dependencies' .tools/venv/bin/cargo-deny --locked check bans licenses sources
    lint 'advisories' tests/scripts/check-advisories
    lint 'exports and types of the npm packages' tests/npm/check
    lint 'tests of the test scripts' "$python" -m unittest discover --quiet -s tests/lint
    lint "the manual's blocks for the virtual machine" tests/system/systemd/run --check
    lint 'bench report' python3 -m unittest discover --quiet -s bench -t bench
}

# Usage: rust_tests TARGET
rust_tests() {
    tests/scripts/without-namespaces "${cargo_test[@]}" --test "$1" -- \
        --test-threads "$threads" "${namespace_filters[@]/#/--skip=}"
}

# The steps of the last two parts run at the same time, so that no step's last tests leave the machine idle.
# shellcheck disable=SC2046  # One argument per file.
run_clients() {
    repeat='tests/run tests/system/deploy/test_*.py' TIDINGS=$daemon \
        step 'Helm chart and Compose file' "$python" -m unittest discover --quiet -s tests/system/deploy
    step 'test filters' check_filters "${namespace_filters[@]}"
    start_step 'clients and services' rust_tests node
    start_step 'clusters' rust_tests cluster
    start_step "the trader's tests" rust_tests trader
    start_step 'scenarios and models' run_scripts "$threads" \
        tests/models/{subscriptions,differential,differential-redis,access}/run \
        'tests/models/ordering/run --programs 1-50' $(list_scenarios -long -namespaces)
}

# shellcheck disable=SC2046  # One argument per file.
run_faults() {
    start_step 'tests in namespaces' \
        tests/isolate "${behaviour_tests[@]}" --test-threads "$threads" "${namespace_filters[@]}"
    start_step 'scenarios and models in namespaces' run_scripts "$threads" \
        'tests/models/chaos/run --seeds 5 --seconds 40 --short' tests/models/{defaults,presence}/run \
        $(list_scenarios -long +namespaces)
}
