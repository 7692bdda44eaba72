# Runs the tests of single Rust files. Sourced by tests/run, after gate.sh and long.sh.
# shellcheck shell=bash disable=SC2154

# Usage: locate_rust_file FILE. Prints its package's directory, Cargo's option for its target, and its module path.
locate_rust_file() {
    local package=$1 path kind
    until [[ $package == . || -f $package/Cargo.toml ]]; do package=$(dirname "$package"); done
    path=${1#"$package"/}
    path=${path%.rs}/
    if [[ $path == src/* && -f $package/src/lib.rs && $path != src/bin/* && $path != src/main/ ]]; then
        kind=--lib
    elif [[ $package == tests && $path != src/* || $path == tests/* ]]; then
        path=${path#tests/}
        kind=--test=${path%%/*}
    else
        kind=--bins
    fi
    path=${path#*/}
    [[ $path != lib/ && $path != main/ ]] || path=
    echo "$package $kind ${path//\//::}"
}

# Usage: rust_file_needs_namespaces FILE
rust_file_needs_namespaces() {
    local module filter
    [[ $mode != long ]] || return 0
    read -r _ _ module <<<"$(locate_rust_file "$1")"
    for filter in "${namespace_filters[@]}"; do
        [[ $filter != "$module"* && $module != *"$filter"* ]] || return 0
    done
    return 1
}

# Usage: run_target WRAPPER PACKAGE KIND TEST_OPTION...
run_target() {
    # `--package` would rebuild dependencies with other features, so Cargo's runner skips the other packages instead.
    # shellcheck disable=SC2016
    local skip_others='[ ! "$CARGO_MANIFEST_DIR" -ef "$0" ] || exec "$@"'
    local runner="target.'cfg(all())'.runner = ['sh', '-c', '$skip_others', \"$root/$2\"]"
    "$1" "${cargo_test[@]}" --quiet "$3" --config "$runner" -- --format pretty "${@:4}"
}

# Usage: list_tests PACKAGE KIND TEST_OPTION... Shows the compiler's errors.
list_tests() {
    local output
    output=$(run_target env "$1" "$2" --list "${@:3}") || { echo "$output" >&2; return 1; }
    sed -n 's/: test$//p' <<<"$output"
}

# Usage: matches_filter NAME FILTER...
matches_filter() {
    local filter
    for filter in "${@:2}"; do [[ $1 != *"$filter"* ]] || return 0; done
    return 1
}

# Usage: run_modules PACKAGE KIND MODULE... Runs each test as the gate or the long run would.
run_modules() {
    local all ignored name module status=0 plain=() isolated=() long=()
    all=$(list_tests "$1" "$2") && ignored=$(list_tests "$1" "$2" --ignored) || return
    for name in $all; do
        [[ $name == *"$only"* ]] || continue
        for module in "${@:3}"; do [[ $name != "$module"* ]] || break; done
        [[ $name == "$module"* ]] || continue
        # shellcheck disable=SC2086  # One argument per name.
        if contains "$name" $ignored; then
            # An upgrade needs the commit that its part names.
            if [[ $mode == long ]] && ! matches_filter "$name" "${upgrade_filters[@]}"; then
                long+=("$name")
            else
                left_out+=("$name")
                continue
            fi
        elif [[ $1 == tests ]] && matches_filter "$name" "${namespace_filters[@]}"; then
            isolated+=("$name")
        else
            plain+=("$name")
        fi
        test_count=$((test_count + 1))
    done
    local long_wrapper=env
    [[ $1 != tests ]] || long_wrapper=tests/isolate
    ((${#plain[@]} == 0)) || run_target env "$1" "$2" --test-threads "$threads" --exact "${plain[@]}" || status=1
    ((${#isolated[@]} == 0)) || run_target tests/isolate "$1" "$2" --test-threads "$threads" --exact "${isolated[@]}" || status=1
    ((${#long[@]} == 0)) || run_target "$long_wrapper" "$1" "$2" --test-threads 1 --ignored --exact "${long[@]}" || status=1
    return "$status"
}

# Usage: run_rust_files FILE...
run_rust_files() {
    local file locations targets package kind other_package other_kind module modules status=0
    locations=$(for file in "$@"; do locate_rust_file "$file"; done)
    targets=$(cut -d ' ' -f 1,2 <<<"$locations" | sort -u)
    while read -r package kind <&3; do
        modules=()
        while read -r other_package other_kind module; do
            [[ "$other_package $other_kind" != "$package $kind" ]] || modules+=("$module")
        done <<<"$locations"
        echo "$package ${kind/=/ }"
        run_modules "$package" "$kind" "${modules[@]}" 3<&- || status=1
    done 3<<<"$targets"
    return "$status"
}
