# Runs the files that select.sh has found. Sourced by tests/run.
# shellcheck shell=bash disable=SC2154

test_count=0
# The long tests among the selected ones, which need `--long`.
left_out=()

# Usage: run_files FILE... Goes on after a failure, and reports it at the end.
run_files() {
    local file status=0 rust=() together=() long=() others=()
    for file in "$@"; do
        case $file in
            *.rs) rust+=("$file"); continue ;;
            tests/scenarios/*)
                if has_need "$file" long && [[ $mode != long ]] && ! contains "$file" "${selections[@]}"; then
                    left_out+=("$file")
                    continue
                elif [[ $# -eq 1 ]]; then
                    others+=("$file")
                elif has_need "$file" long; then
                    long+=("$file")
                else
                    together+=("$file")
                fi
                ;;
            *) others+=("$file") ;;
        esac
        test_count=$((test_count + 1))
    done
    ((${#rust[@]} == 0)) || run_rust_files "${rust[@]}" || status=1
    ((${#together[@]} == 0)) || run_scripts "$threads" "${together[@]}" || status=1
    ((${#long[@]} == 0)) || run_scripts 1 "${long[@]}" || status=1
    for file in ${others[@]+"${others[@]}"}; do
        run_file "$file" ${options[@]+"${options[@]}"} || { status=1; report_failure "$file"; }
    done
    ((${#left_out[@]} == 0)) || printf 'left to --long: %s\n' "${left_out[@]}"
    ((status != 0 || test_count > 0)) || usage_error "no test has run for: ${selections[*]}${only:+ --only $only}"
    return "$status"
}

# Usage: report_failure FILE. Adds a file to the run's failures, unless tests/scripts/launch has.
report_failure() { grep -qsF "$1" "$TEST_FAILURES" || printf '%s\t%s\n' "$1" "$TEST_COMMAND $1" >>"$TEST_FAILURES"; }

# Usage: run_file FILE OPTION...
run_file() {
    case $1 in
        bench/*.py) unit_tests python3 -m unittest discover -v -s "${1%/*}" -t bench -p "${1##*/}" "${@:2}" ;;
        */test_*.py) TIDINGS=$daemon unit_tests "$python" -m unittest discover -v -s "${1%/*}" -p "${1##*/}" "${@:2}" ;;
        tests/system/deploy/*) unit_tests deploy -p "${1##*/}" "${@:2}" ;;
        tests/system/systemd/scenarios/*.mjs) systemd "$(basename "$1" .mjs)" "${@:2}" ;;
        tests/system/page-sizes) echo "left to --release: $1" ;;
        tests/system/*) ONLY=$only "$(requirement_of "$1")" "${@:2}" ;;
        *) ONLY=$only run_script "$@" ;;
    esac
}

# Usage: unit_tests COMMAND... Fails if Python's unittest has run nothing, which it accepts before version 3.12.
unit_tests() {
    "$@" 2>&1 | awk '{ print; fflush() } /^Ran 0 tests/ { is_empty = 1 } END { exit is_empty }'
}
