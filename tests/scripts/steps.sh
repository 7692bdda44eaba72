# Named steps, in the foreground or the background. Sourced by tests/run.
# shellcheck shell=bash

current=
step_count=0
# The unfinished background steps, indexed by process id.
background_names=() background_logs=()

# Usage: step NAME COMMAND... Prints the step's duration. The first failure ends the run.
step() {
    current=$1
    step_count=$((step_count + 1))
    shift
    local began=$SECONDS
    printf '\n==> %s\n' "$current"
    "$@"
    printf '<== %s: %d s\n' "$current" $((SECONDS - began))
    current=
}

# Usage: start_step NAME COMMAND... Runs a step in the background, until `finish_step NAME`.
start_step() {
    local log
    log=$(mktemp)
    # Job control gives the step a process group, so that its children can be stopped with it.
    set -m
    "${@:2}" </dev/null >"$log" 2>&1 &
    set +m
    background_names[$!]=$1 background_logs[$!]=$log
}

is_step_started() {
    local pid
    for pid in "${!background_names[@]}"; do [[ ${background_names[pid]} != "$1" ]] || return 0; done
    return 1
}

# Usage: finish_step NAME. Reports the output and the result of a background step, if it was started.
finish_step() {
    local pid
    for pid in "${!background_names[@]}"; do
        if [[ ${background_names[pid]} == "$1" ]]; then step "$1" collect_step "$pid"; fi
    done
}

# Usage: collect_step PID
collect_step() {
    local status=0
    wait "$1" || status=$?
    cat "${background_logs[$1]}"
    rm "${background_logs[$1]}"
    unset "background_names[$1]"
    return "$status"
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
    local pid
    for pid in "${!background_names[@]}"; do
        kill -- "-$pid" 2>/dev/null || true
        rm -f "${background_logs[pid]}"
    done
    # A signal to this process alone has not reached the foreground step.
    [[ -z $current ]] || stop_children $$
    [[ -z $current ]] || printf '\ntests/run: FAILED at "%s" after %d s\n' "$current" "$SECONDS" >&2
}
trap on_exit EXIT
