# Named steps, in the foreground or the background, and the report at the end of a run. Sourced by tests/run.
# shellcheck shell=bash

SLOWEST_TEST_COUNT=15

report=$(mktemp -d)
# Tests append their file and their seconds, separated by a tab.
export TEST_TIMES=$report/times
touch "$TEST_TIMES" "$report/steps"

# The command that repeats the current step.
repeat=
# Set if a failed test is repeated only with that command, and not by itself.
is_repeated_whole=
# The description of the run, once all its steps have ended.
completed=
step_count=0
# The exit status of the step that was last waited for.
step_status=0
is_in_step=
# The names of the unfinished background steps, indexed by process id.
background_names=()

# Usage: step NAME COMMAND... The run goes on after a failure, and reports it at the end.
step() {
    step_count=$((step_count + 1)) is_in_step=1
    # `||` would turn off `set -e` within the step.
    set +e
    (run_step "$@")
    step_status=$?
    set -e
    is_in_step=
}

# Usage: required_step NAME COMMAND... A failure ends the run, because nothing after it could pass.
required_step() {
    step "$@"
    ((step_status == 0)) || exit "$step_status"
}

# Usage: start_step NAME COMMAND... Runs a step in the background. Its output and its result show as they come.
start_step() {
    step_count=$((step_count + 1))
    # Job control gives the step a process group, so that its children can be stopped with it.
    set -m
    run_step "$@" </dev/null &
    set +m
    background_names[$!]=$1
}

is_step_started() {
    local pid
    for pid in "${!background_names[@]}"; do [[ ${background_names[pid]} != "$1" ]] || return 0; done
    return 1
}

# Usage: finish_steps [NAME]. Waits for the background steps of that name, or for all.
finish_steps() {
    local pid
    for pid in "${!background_names[@]}"; do
        [[ ${background_names[pid]} == "${1-${background_names[pid]}}" ]] || continue
        step_status=0
        wait "$pid" || step_status=$?
        unset "background_names[$pid]"
    done
}

# Usage: run_step NAME COMMAND... Needs a subshell of its own, whose children's CPU time is the step's.
run_step() {
    local began=$SECONDS status verdict=
    # The command can append a name and a command for each test that fails, separated by a tab.
    export TEST_FAILURES=$report/failures-$step_count
    printf '\n==> %s\n' "$1"
    set +e
    (set -e; "${@:2}")
    status=$?
    if ((status != 0)); then
        verdict=', FAILED'
        [[ -s $TEST_FAILURES && -z $is_repeated_whole ]] || printf '%s\t%s\n' "$1" "$repeat" >"$TEST_FAILURES"
    fi
    local wall=$((SECONDS - began)) cpu
    times >"$report/cpu-$step_count"
    cpu=$(awk -F '[ms]' '{ sum += 60 * ($1 + $3) + $2 + $4 } END { printf "%.0f", sum }' "$report/cpu-$step_count")
    printf '<== %s: %d s, %d s of CPU%s\n' "$1" "$wall" "$cpu" "$verdict"
    printf '%s\t%d\t%d\n' "$1$verdict" "$wall" "$cpu" >>"$report/steps"
    return "$status"
}

has_failures() { compgen -G "$report/failures-*" >/dev/null; }

print_times() {
    awk -F '\t' '
        NR == 1 { printf "\n%7s %7s  %s\n", "wall s", "CPU s", "step" }
        { printf "%7d %7d  %s\n", $2, $3, $1 }' "$report/steps"
    awk -F '\t' '{ sums[$1] += $2 } END { for (file in sums) printf "%7d  %s\n", sums[file], file }' "$TEST_TIMES" |
        sort -rn | awk -v count="$SLOWEST_TEST_COUNT" '
            NR == 1 { printf "\n%7s  %s\n", "wall s", "slowest test files, without their waits for a share" }
            NR <= count'
}

# Usage: stop_children PID
stop_children() {
    local child
    for child in $(pgrep -P "$1" 2>/dev/null); do
        stop_children "$child"
        kill "$child" 2>/dev/null || true
    done
}

on_exit() {
    local status=$? pid
    for pid in "${!background_names[@]}"; do kill -- "-$pid" 2>/dev/null || true; done
    # A signal to this process alone has not reached the foreground step.
    [[ -z $is_in_step ]] || stop_children $$
    print_times
    if has_failures; then
        printf '\ntests/run: FAILED after %d s. To repeat each failure:\n' "$SECONDS"
        awk -F '\t' '{ printf "\n  # %s\n  %s\n", $1, $2 }' "$report"/failures-*
        ((status != 0)) || status=1
    elif [[ -n $completed ]]; then
        printf '\ntests/run: passed in %d s: %s\n' "$SECONDS" "$completed"
    fi
    rm -rf "$report"
    exit "$status"
}
trap on_exit EXIT
