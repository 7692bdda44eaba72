# Finds and runs the scenarios and the models. Sourced by tests/run.
# shellcheck shell=bash disable=SC2154

# Usage: list_scenarios [+NEED | -NEED]... Prints those that have each +NEED and no -NEED.
list_scenarios() {
    local file rule
    # Sorted by file name, so that the many processes of one feature's scenarios do not all start together.
    for file in $(find tests/scenarios -name '*.test.mjs' -o -name '*.test.py' | LC_ALL=C sort -t / -k 4); do
        for rule in "$@"; do
            if has_need "$file" "${rule:1}"; then [[ $rule == +* ]]; else [[ $rule == -* ]]; fi || continue 2
        done
        echo "$file"
    done
}

# Usage: run_scripts JOBS SCRIPT... Runs scenarios and models, each a file with its options. A failure stops no other.
run_scripts() {
    local script first=() last=()
    [[ $# -gt 1 ]] || return 0
    for script in "${@:2}"; do
        build_previous "${script%% *}" || return
        # On a small machine, these wait until no other test runs, and would meanwhile take up the jobs.
        if has_need "${script%% *}" cores=2; then last+=("$script"); else first+=("$script"); fi
    done
    printf '%s\n' "${first[@]}" "${last[@]}" | xargs -P "$1" -L 1 tests/scripts/launch --quiet "${daemon%/*}"
}

# Usage: run_script FILE OPTION...
run_script() { build_previous "$1" && tests/scripts/launch "${daemon%/*}" "$@"; }

# Usage: model NAME OPTION...
model() { run_script "tests/models/$1/run" "${@:2}"; }

# Usage: build_previous FILE
build_previous() {
    local commit
    commit=$(previous_commit "$1")
    [[ -z $commit ]] || earlier_program "$commit"
}

# Usage: earlier_program COMMIT. Builds the daemon of that commit as .tools/tidings-COMMIT, once.
earlier_program() {
    local commit=$1 program=$root/.tools/tidings-$1
    local sources=$program.build
    [[ ! -x $program ]] || return 0
    echo "building ${program#"$root"/}"
    rm -rf "$sources"
    mkdir -p "$sources" &&
        git -c safe.directory="$root" archive "$commit" | tar --extract --directory "$sources" &&
        (cd "$sources" && cargo build --quiet --locked --bin tidings --target-dir target) &&
        mv "$sources/target/debug/tidings" "$program" &&
        rm -rf "$sources"
}
