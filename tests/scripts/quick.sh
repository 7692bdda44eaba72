# The quick tier, for each commit. Sourced by tests/run, after select.sh.
# shellcheck shell=bash disable=SC2034,SC2154

# Their own names select nothing, because all tests of one would take too long.
behaviour_folders='^(tests/(node|cluster|trader|scenarios)|[a-z]+/tests/e2e)/'

# Usage: select_quick_tier [COMMIT]. Fills `quick_selection` with the lints and the test files for a change.
select_quick_tier() {
    local base=${1:-HEAD} changed file
    (($# <= 1)) || usage_error '--quick takes one commit'
    [[ $# -gt 0 || -n $(git status --porcelain) ]] || base=HEAD~
    changed=$(git diff --name-only --no-renames "$base" -- && git ls-files --others --exclude-standard) ||
        usage_error "failed to list the changes since $base"
    test_files=$(list_test_files .)
    # shellcheck disable=SC2207  # One word per file.
    quick_selection=(lints $(for file in $changed; do tests_of_change "$file"; done | LC_ALL=C sort -u | without_long_tests))
}

# Usage: tests_of_change FILE
tests_of_change() {
    case $1 in
        tests/lint/* | tests/scripts/* | tests/system/* | tests/README.md | bench/*) ;;
        tests/scenarios/*.test.* | tests/models/*/* | */tests/e2e/*.rs | tests/node/*.rs | tests/cluster/*.rs | tests/trader/*.rs)
            [[ ! -e $1 ]] || files_of_path "$1"
            ;;
        *.md) echo tests/node/docs.rs ;;
        *) tests_of_feature "$1" ;;
    esac
}

# Usage: tests_of_feature FILE. Prints the tests of the last name in the path that has any, or else the end-to-end tests.
tests_of_feature() {
    local path=${1%.*} name found
    while [[ $path == */* ]]; do
        name=${path##*/} path=${path%/*}
        [[ ! $name =~ ^(src|tests|lib|main|index)$ ]] || continue
        found=$(grep -E "$behaviour_folders" <<<"$test_files" | paths_with_name "$name" "$behaviour_folders")
        [[ -z $found ]] || { echo "$found"; return; }
    done
    case $1 in
        trading/*) echo trading/tests/e2e/main.rs ;;
        *.rs | Cargo.*) echo daemon/tests/e2e/main.rs ;;
    esac
}

without_long_tests() {
    local file
    while read -r file; do has_need "$file" long || echo "$file"; done
}

run_unit_tests() {
    repeat='tests/run workspace' step 'unit tests and simulations' "${cargo_test[@]}" --lib --bins --test layers
}
