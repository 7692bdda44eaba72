# Turns the arguments of tests/run into parts and test files. Sourced by tests/run.
# shellcheck shell=bash disable=SC2034,SC2154

# The value of `--only`.
only=
selections=() options=() parts=() files=()
# The parts whose requirements must be installed.
required_parts=()

# Usage: parse_selection NAME_OR_PATH... [OPTION]...
parse_selection() {
    local selection found file part
    while [[ $# -gt 0 && $1 != -* ]]; do selections+=("$(normalise "$1")"); shift; done
    options=("$@")
    ((${#selections[@]} > 0)) || usage_error "nothing is selected before $1"
    for selection in "${selections[@]}"; do
        if [[ $selection == */* ]]; then
            found=$([[ ! -e $selection ]] || files_of_path "${selection#./}")
        elif [[ $# -gt 0 && -d tests/models/$selection ]]; then
            found=tests/models/$selection/run
        elif [[ $# -gt 0 && -d tests/system/$selection ]]; then
            found=$(files_of_path "tests/system/$selection")
        elif [[ $selection == short ]]; then
            parts+=("${gate_parts[@]}")
            continue
        elif contains "$selection" "${all_parts[@]}"; then
            [[ $mode != gate || ! -d tests/$selection && ! -d tests/scenarios/$selection ]] ||
                contains "$selection" "${gate_parts[@]}" ||
                echo "tests/run: '$selection' is a long part; give a path for the folder of that name" >&2
            parts+=("$selection")
            continue
        else
            found=$(files_of_feature "$selection")
        fi
        [[ -n $found ]] || usage_error "no part, feature or test file matches '$selection'; see tests/README.md"
        for file in $found; do contains "$file" ${files[@]+"${files[@]}"} || files+=("$file"); done
    done
    for part in ${parts[@]+"${parts[@]}"} $(for file in ${files[@]+"${files[@]}"}; do requirement_of "$file"; done); do
        contains "$part" ${required_parts[@]+"${required_parts[@]}"} || required_parts+=("$part")
    done
    [[ $# -eq 0 ]] || parse_options
    # shellcheck disable=SC2046  # One argument per file.
    ! needs programs || check_needs $(list_scenarios) tests/models/*/run
}

# Usage: normalise NAME_OR_PATH. Prints a name as it is, and a path from the repository's root.
normalise() {
    local path
    [[ $1 == *[/.]* ]] || { echo "$1"; return; }
    path=$(cd "$caller" && [[ -e $1 ]] && realpath "$1") || path=$([[ -e $1 ]] && realpath "$1") || { echo "./$1"; return; }
    path=$path/
    path=${path#"$(pwd -P)"/}
    if [[ $path == */*/* ]]; then echo "${path%/}"; else echo "./${path%/}"; fi
}

# Checks that the options apply to one file, and takes `--only` out of them.
parse_options() {
    ! contains --long "${options[@]}" || usage_error '--long must come first'
    ((${#parts[@]} == 0 && ${#files[@]} == 1)) || usage_error "${options[0]} needs a single test file or model before it"
    local file=${files[0]}
    if [[ ${options[0]} == -- ]]; then
        options=("${options[@]:1}")
    elif [[ $file == tests/models/* ]]; then
        return
    elif [[ ${options[0]} != --only ]]; then
        [[ $file == tests/system/systemd* || $file == *.py && $file != tests/scenarios/* ]] || usage_error "$file has no option ${options[0]}"
    elif ((${#options[@]} != 2)); then
        usage_error '--only takes one text'
    elif [[ $file == *.py && $file != tests/scenarios/* ]]; then
        options=(-k "${options[1]}")
    elif [[ $file == *.rs || $file == tests/system/alerts ]] || has_named_checks "$file"; then
        only=${options[1]} options=()
    else
        usage_error "$file has no named checks for --only"
    fi
}

# Usage: has_named_checks FILE
has_named_checks() {
    local variant_of
    [[ -f $1 ]] || return 1
    variant_of=$(sed -n 's/^await import("\(.*\)");$/\1/p' "$1")
    grep -qE 'runChecks|run_tests|ONLY' "${1%/*}/${variant_of:-${1##*/}}"
}

# Usage: list_test_files DIRECTORY...
list_test_files() {
    # The examples' own tests need their frameworks, so scenarios run them.
    local skip=(\( -path ./target -o -name node_modules -o -name '.?*' -o -path '*/peers/socketioxide'
        -o -path '*docs/examples' \) -prune -o)
    {
        find "$@" "${skip[@]}" -name '*.rs' -exec grep -lE '^ *(#\[(tokio::)?test|(\w+::)?(cases|proptest)!)' {} + || true
        find "$@" "${skip[@]}" \( -name '*.test.mjs' -o -name '*.test.py' -o -path '*tests/models/*/run' \
            -o -name 'test_*.py' \) -print
    } | sed 's|^\./||' | LC_ALL=C sort
}

# Usage: files_of_feature NAME
files_of_feature() { [[ ! $1 =~ ^[a-z0-9_-]+$ ]] || list_test_files . | paths_with_name "$1"; }

# Usage: paths_with_name NAME [PATTERN]. Prints the paths of its input that have NAME as whole words, each singular or
# plural, outside the part that matches PATTERN.
paths_with_name() {
    awk -v name="$1" -v ignored="${2:-^$}" '
        # Gives both forms of a word the same stem, also for retries, cookies, caches and classes.
        function stems(text,    words, count, i, word, result) {
            count = split(text, words, "[/_.-]")
            for (i = 1; i <= count; i++) {
                word = words[i]
                if (word != "https") {
                    if (length(word) > 2) sub(/s$/, "", word)
                    sub(/ie$/, "y", word)
                    if (length(word) > 3 && word ~ /(s|x|ch|sh)e$/) sub(/e$/, "", word)
                    if (length(word) > 3) sub(/s+$/, "", word)
                }
                result = result " " word
            }
            return result " "
        }
        { path = $0; sub(/\.[a-z]+$/, "", path); sub(ignored, "", path) }
        index(stems(path), stems(name))'
}

# Usage: files_of_path PATH
files_of_path() {
    local found
    case $1 in
        tests/system) for found in tests/system/*; do files_of_path "$found"; done ;;
        tests/system/deploy) printf '%s\n' "$1"/{test,long,routine}_*.py ;;
        tests/system/deploy/test_*.py | tests/system/deploy/long_*.py | tests/system/deploy/routine_*.py) echo "$1" ;;
        tests/system/deploy/*) ;;
        tests/system/systemd/scenarios/*.mjs) echo "$1" ;;
        tests/system/*) cut -d / -f 1-3 <<<"$1" ;;
        tests/models/*/*) echo "$(cut -d / -f 1-3 <<<"$1")/run" ;;
        # The module runs with its submodules, which may have all the tests.
        */lib.rs | */main.rs) [[ -z $(list_test_files "${1%/*}") ]] || echo "$1" ;;
        *.rs) [[ -z $(list_test_files "$1" "${1%.rs}" 2>/dev/null) ]] || echo "$1" ;;
        *)
            found=$(list_test_files "${1:-.}")
            if [[ -n $found ]]; then echo "$found"; elif [[ -f $1 ]]; then files_that_use "$1"; fi
            ;;
    esac
}

# Usage: files_that_use SCRIPT. Prints the test files that name the script in a string, directly or through others.
files_that_use() {
    local queue=("$1") index=0 file user quoted base
    while ((index < ${#queue[@]})); do
        file=${queue[index++]}
        if [[ $file == *.rs || -n $(list_test_files "$file") ]]; then echo "$file"; continue; fi
        while IFS=: read -r user quoted; do
            for base in "${user%/*}" tests/clients tests; do
                [[ ! $base/${quoted//[\"\']/} -ef $file ]] || contains "$user" "${queue[@]}" || queue+=("$user")
            done
        done < <(grep -rHoIE "[\"'][[:alnum:]./_-]*${file##*/}[\"']" tests/{node,cluster,trader,scenarios,models,clients,browser})
    done
}

# Usage: requirement_of FILE. Prints a part that has the same requirements.
requirement_of() {
    case $1 in
        tests/node/*.rs | tests/cluster/*.rs | tests/trader/*.rs)
            if rust_file_needs_namespaces "$1"; then echo faults; else echo clients; fi
            ;;
        *.rs) echo workspace ;;
        tests/scenarios/examples/rails.*) echo rails ;;
        tests/scenarios/*) if has_need "$1" namespaces; then echo faults; else echo clients; fi ;;
        tests/system/deploy/test_*) echo clients ;;
        */test_*.py) echo lints ;;
        *) cut -d / -f 3 <<<"$1" ;;
    esac
}
