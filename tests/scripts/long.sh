# The parts that `tests/run --long` adds to the gate. Sourced by tests/run, after gate.sh.
# shellcheck shell=bash disable=SC2034,SC2154

# The commit of the previous version, 0.5.0, from which a cluster upgrades node by node.
previous_release=ae2b5725

long_parts=(
    builds macos simulated-faults simulated-age simulations unit sled-1 sled-2 node trading cluster reconnects
    failover churn balancer rebalance "upgrade-$previous_release" old-versions aged chaos differential differential-redis
    latency ordering access defaults mobile openapi alerts deploy recipes systemd change-streams mongo-sessions
    portfolio rails
)

# Tests outside the gate are marked `#[ignore]`. These filters move some into parts of their own. The parts `unit`,
# `node`, `cluster` and `trading` run all the others, so a new test needs no entry here.
sled_filters=(sled_does_not_deadlock)
reconnect_filters=(recovery_soak::{client_disconnects,reconnect_storm,rolling_restart}::)
failover_filters=(recovery_soak::{node_crashes,frozen_owner,partition}::)
churn_filters=(discovery:: elastic::replacing_)
upgrade_filters=(version_upgrade)
cluster_filters=("${reconnect_filters[@]}" "${failover_filters[@]}" "${churn_filters[@]}" "${upgrade_filters[@]}")

# Usage: part_of_scenario FILE. Prints the part that runs a scenario with `needs: long`. A new one needs no entry here.
part_of_scenario() {
    case ${1#tests/scenarios/} in
        upgrades/aged.*) echo aged ;;
        upgrades/*) if has_need "$1" "previous=$previous_release"; then echo "upgrade-$previous_release"; else echo old-versions; fi ;;
        mongodb/change-streams.*) echo change-streams ;;
        mongodb/*) echo mongo-sessions ;;
        examples/rails.*) echo rails ;;
        examples/*) echo portfolio ;;
        proxies/*) echo balancer ;;
        rebalance/*) echo rebalance ;;
        trader/*) echo trading ;;
        *) echo cluster ;;
    esac
}

run_long_part() {
    local file scenarios=() steps_before=$step_count
    # These steps set variables that a single test would lack, so only the whole part repeats them.
    is_repeated_whole=1 run_long_steps "$1"
    ! part_needs "$1" programs || for file in $(list_scenarios +long); do
        [[ $(part_of_scenario "$file") != "$1" ]] || scenarios+=("$file")
    done
    ((${#scenarios[@]} == 0)) || step "long scenarios of $1" run_scripts 1 "${scenarios[@]}"
    ((step_count > steps_before)) || { echo "the part $1 has no tests" >&2; return 1; }
}

run_long_steps() {
    case $1 in
        builds)
            step 'docs' docs
            step 'build without MongoDB' without_mongodb
            ;;
        macos)
            step 'check for macOS' check_macos
            step 'nodes with the code for macOS' cargo test --locked --workspace --test e2e \
                --features tidings-util/portable
            ;;
        simulated-faults) step 'simulation of recovery under faults' simulate 20000 sim::invariants_hold_with_ ;;
        simulated-age) step 'simulation of aged logs' simulate 20000 invariants_hold_in_aged_worlds ;;
        simulations)
            # One seed takes two seconds here, and at most 90 ms elsewhere.
            step 'simulation of congestion' simulate 50 sim::congestion::
            step 'other simulations' simulate 20000 sim:: --skip=sim::{invariants_hold_with_,congestion::} \
                --skip=invariants_hold_{in_aged_worlds,through_outages}
            step 'simulation of outages' simulate 2000 invariants_hold_through_outages
            ;;
        unit) step 'long unit and crate tests' tests --tests -- --ignored "${sled_filters[@]/#/--skip=}" ;;
        # The deadlock is a rare race. A hundred rounds are too many for one part, so two parts run fifty each.
        sled-*) step 'sled under churn' tests --tests -- --ignored "${sled_filters[@]}" ;;
        node)
            step 'single-node soak tests' soak node
            step '20 seeds of the subscriptions model' model subscriptions --seeds 4-23 --steps 60
            ;;
        trading) step 'trading soak tests' soak trader ;;
        cluster) step 'cluster soak tests' cluster_soak "${cluster_filters[@]/#/--skip=}" ;;
        reconnects) step 'recovery of reconnecting clients' cluster_soak "${reconnect_filters[@]}" ;;
        failover) step 'recovery from node failures' cluster_soak "${failover_filters[@]}" ;;
        churn) step 'replacement of many nodes' cluster_soak "${churn_filters[@]}" ;;
        balancer) TIDINGS_CLUSTERED=1 step 'protocol tests on three nodes' nodes node "$threads" engine_io:: socket_io:: ;;
        upgrade-*)
            local commit=${1#upgrade-}
            step "build of $commit" earlier_program "$commit"
            TIDINGS_PREVIOUS=$root/.tools/tidings-$commit step "upgrade from $commit" cluster_soak "${upgrade_filters[@]}"
            ;;
        chaos) step 'chaos test with 30 seeds' model chaos --seeds 1-30 --seconds 120 ;;
        ordering) step '2,000 programs against the ordering model' model ordering --seeds 1-20 ;;
        access) step '1,000 seeds against the access model' model access --seeds 1-1000 ;;
        defaults) step '200 seeds with default settings' model defaults --seeds 1-200 ;;
        mobile) step '84 phones on slow links' model mobile --seeds 1-84 ;;
        differential) step '2,000 programs against Socket.IO' model differential --seeds 1-2000 ;;
        differential-redis) step '2,000 programs against Redis' model differential-redis --seeds 1-2000 ;;
        latency) step 'latency limits' bench/latency ;;
        openapi) step 'client generators and Schemathesis' openapi ;;
        alerts) step 'incidents against the alert rules' alerts ;;
        deploy) step 'rollouts with Helm and Compose' deploy ;;
        recipes) step 'routine events with nginx, Caddy, Compose and the chart' deploy -p 'routine_*.py' ;;
        systemd) step 'services under systemd' systemd ;;
    esac
}

tests() { "${cargo_test[@]}" "$@"; }

# Usage: nodes TARGET THREADS FILTER...
nodes() { tests --test "$1" -- --test-threads "$2" "${@:3}"; }

# Usage: soak TARGET FILTER... Soak tests need the whole machine, so they run one at a time.
soak() { nodes "$1" 1 --ignored "${@:2}"; }
cluster_soak() { tests/isolate "${cargo_test[@]}" --test cluster -- --test-threads 1 --ignored "$@"; }

openapi() { run_script tests/system/openapi/main.mjs "$@"; }
alerts() { run_script tests/system/alerts/main.mjs "$@"; }

deploy() {
    [[ $* == *routine_* ]] || earlier_program "$previous_release" || return
    as_root env TIDINGS="$daemon" TIDINGS_PACKAGES="$target/npm" tests/system/deploy/long "$@"
}

systemd() {
    local commit=0c7944ec packages=$target/systemd/packages
    as_root tests/system/systemd/build-image .tools/systemd &&
        earlier_program "$commit" &&
        tests/system/systemd/build-packages "$packages" "${daemon%/*}" "$commit" "$root/.tools/tidings-$commit" &&
        tests/system/systemd/run --packages "$packages" --logs "$target/logs/systemd" --jobs $((cores > 1 ? 2 : 1)) "$@"
}

# Checks what `cargo test --workspace` compiles. It ignores `rust-version`, because conda-forge's Rust is older.
check_macos() {
    local -x CC_aarch64_apple_darwin=$root/tests/scripts/macos-cc AR_aarch64_apple_darwin='zig ar'
    PATH=$root/.tools/rust-macos/bin:$PATH:$root/.tools/zig/bin cargo check --quiet --locked --ignore-rust-version \
        --workspace --all-targets --target-dir "$target/rust-macos" --target aarch64-apple-darwin
}

# Usage: simulate SEED_COUNT FILTER...
simulate() { TIDINGS_SIM_SEEDS=$1 tests --tests -- "${@:2}"; }

docs() {
    RUSTDOCFLAGS='-D warnings' cargo doc --quiet --locked --workspace --no-deps --lib --bins --examples
}

# Checks a build without the MongoDB driver. It has its own target directory, because tests run the default binary.
without_mongodb() {
    local lean=$target/without-mongodb command code said
    cargo build --quiet --locked --no-default-features --target-dir "$lean"
    for command in check serve migrate; do
        code=0
        said=$(TIDINGS_MONGODB__URI=mongodb://127.0.0.1/app timeout 60 "$lean/debug/tidings" "$command" 2>&1) || code=$?
        if [[ $code != 64 || $said != *'built without MongoDB'* ]]; then
            printf 'tidings %s ended with %d:\n%s\n' "$command" "$code" "$said" >&2
            return 1
        fi
    done
}
