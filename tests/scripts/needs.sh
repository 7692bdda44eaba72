# Reads the line `// needs: …` of a scenario or a model. In Python, it is `# needs: …`.
# shellcheck shell=bash

# Usage: needs_of FILE. Prints the needs, separated by spaces.
needs_of() { sed -nE 's%^(//|#) *[Nn]eeds:%%p' "$1" | tr ',\r\n' '   '; }

# Usage: has_need FILE NEED
has_need() { [[ " $(needs_of "$1") " == *" $2 "* ]]; }

# Usage: previous_commit FILE. Prints the commit of `previous=COMMIT`, if the file has that need.
previous_commit() { [[ ! $(needs_of "$1") =~ previous=([0-9a-f]+) ]] || echo "${BASH_REMATCH[1]}"; }

# Usage: nodes_of FILE. Prints how many nodes run at most during one of its tests.
nodes_of() { if [[ $(needs_of "$1") =~ nodes=([0-9]+) ]]; then echo "${BASH_REMATCH[1]}"; else echo 1; fi; }

# Usage: share_of FILE. Prints its share of the limit on running nodes, as `cores=N` or `nodes=N`.
share_of() { if [[ $(needs_of "$1") =~ cores=[0-9]+ ]]; then echo "${BASH_REMATCH[0]}"; else echo "nodes=$(nodes_of "$1")"; fi; }

# Usage: check_needs FILE...
check_needs() {
    local file need known='^(long|namespaces|preload|(nodes|cores)=[1-9][0-9]*|previous=[0-9a-f]{7,40})$'
    for file in "$@"; do
        for need in $(needs_of "$file"); do
            [[ $need =~ $known ]] || usage_error "$file: unknown need '$need'; tests/README.md lists the needs"
        done
    done
}
