# Finds or installs what the selected parts need. Sourced by tests/run.
# shellcheck shell=bash disable=SC2154

# Debian leaves these out of an ordinary user's path.
[[ /usr/sbin -ef /usr/bin ]] || PATH=$PATH:/usr/sbin:/sbin

# Usage: part_needs PART GROUP
part_needs() {
    local groups
    case $1 in
        workspace | e2e | builds | simulat* | unit | sled-*) groups=(none) ;;
        lints) groups=(packages linters) ;;
        macos) groups=(macos) ;;
        clients) groups=(packages services programs helm site) ;;
        node | trading | balancer | differential* | ordering | access | subscriptions | alerts)
            groups=(packages services programs)
            ;;
        deploy | recipes) groups=(packages services programs namespaces root helm kubernetes) ;;
        mobile) groups=(packages programs namespaces tun) ;;
        openapi) groups=(packages programs openapi) ;;
        rails) groups=(packages services programs rails) ;;
        page-sizes) groups=(packages emulator) ;;
        systemd) groups=(packages programs root machine) ;;
        *) groups=(packages services programs namespaces) ;;
    esac
    contains "$2" "${groups[@]}"
}

# Returns whether any selected part needs a group of requirements.
needs() {
    local part
    for part in "${required_parts[@]}"; do ! part_needs "$part" "$1" || return 0; done
    return 1
}

has() { command -v "$1" >/dev/null 2>&1; }
is_root() { [[ $EUID -eq 0 ]]; }
as_root() { if is_root; then "$@"; else sudo "$@"; fi; }
can_become_root() { is_root || { has sudo && { sudo -n true 2>/dev/null || { [[ -t 0 ]] && sudo -v; }; }; }; }

# Usage: require WHAT DEBIAN_PACKAGE CHECK... The package is empty if none provides it.
require() {
    ! "${@:3}" >/dev/null 2>&1 || return 0
    missing+=("$1${2:+ (Debian: $2)}")
    [[ -z $2 ]] || missing_packages+=("$2")
}

# Usage: require_programs PROGRAM:DEBIAN_PACKAGE...
require_programs() {
    local entry
    for entry in "$@"; do require "${entry%:*}" "${entry#*:}" has "${entry%:*}"; done
}

# Usage: link_first LINK CANDIDATE... Gives a program or library the same path on every distribution.
link_first() {
    local candidate
    for candidate in "${@:2}"; do
        [[ $candidate == /* ]] || candidate=$(command -v "$candidate") || continue
        [[ -e $candidate ]] || continue
        mkdir -p "${1%/*}" && ln -sfn "$candidate" "$1"
        return
    done
    return 1
}

# Servers, as PROGRAM:DEBIAN_PACKAGE. They are only unpacked, because installing one could start it.
servers=(promtool:prometheus pebble:pebble nginx:nginx caddy:caddy)
has_server() { has "$1" || compgen -G ".tools/$1/usr/*bin/$1" >/dev/null; }
can_get_server() { has_server "${1%:*}" || { has apt-get && { apt-cache show "${1#*:}" || can_become_root; }; }; }

# PostgreSQL comes from conda-forge unless the system has it, because Debian's package starts a service. Root must run it
# as another user, though, who may have no access to the checkout.
has_postgres() { has initdb || compgen -G '/usr/lib/postgresql/*/bin/initdb' >/dev/null; }
can_run_conda_postgres() { ! is_root || setpriv --reuid 65534 --regid 65534 --clear-groups test -x "$root" 2>/dev/null; }

# Prints the names that tests/scripts/install-conda-tools must provide.
conda_tools() {
    ! needs helm || echo helm docker-compose
    ! needs services || has_postgres || ! can_run_conda_postgres || echo postgres
    ! needs site || echo mdbook
    ! needs kubernetes || echo kube-apiserver etcd
    ! needs macos || echo rust-macos zig
}
can_get_conda_tool() { has micromamba || tests/scripts/install-conda-tools "$1"; }

# Fills `missing` with descriptions, and `missing_packages` with the Debian packages among them.
find_missing() {
    missing=() missing_packages=()
    local entry
    require 'Rust, with cargo' '' cargo --version
    require_programs cc:build-essential
    if needs linters; then
        for entry in rustfmt clippy; do
            require "$entry (rustup component add $entry)" '' cargo "${entry#rust}" --version
        done
    fi
    if needs packages; then
        require 'Node.js 26 or newer' '' node -e 'process.exit(+(parseInt(process.versions.node) < 26))'
        require 'Python 3.11 or newer, with venv' python3-venv python3 -c 'import ensurepip, tomllib, venv'
        require_programs npm: git:git cmp:diffutils
    fi
    if needs services; then
        require 'Linux' '' test "$(uname)" = Linux
        require_programs php:php-cli curl:curl openssl:openssl pkill:procps {setpriv,prlimit,flock}:util-linux \
            systemd-{analyze,socket-activate}:systemd
        require Chromium chromium-headless-shell \
            link_first .tools/bin/chromium chromium-headless-shell chromium chromium-browser google-chrome
        require Firefox firefox-esr link_first .tools/bin/firefox firefox-esr firefox
        # redis-check-rdb is the server under another name. Its package starts no service.
        require redis-server redis-tools link_first .tools/bin/redis-server redis-server redis-check-rdb valkey-server
        for entry in "${servers[@]}"; do require "${entry%:*}" '' can_get_server "$entry"; done
        require 'micromamba, to install MongoDB' '' can_get_conda_tool mongod
        can_run_conda_postgres || require PostgreSQL postgresql has_postgres
    fi
    if needs rails; then
        # Debian's package `rails` also needs Debian's own Node.js.
        for entry in railties:ruby-railties activerecord:ruby-activerecord pg:ruby-pg puma:puma; do
            require "the gem ${entry%:*}" "${entry#*:}" ruby -e "gem '${entry%:*}'"
        done
    fi
    if needs namespaces; then
        require_programs ip:iproute2 nft:nftables hostname:hostname {unshare,runuser}:util-linux
        require libfaketime libfaketime \
            link_first .tools/lib/libfaketimeMT.so.1 /usr/{,local/}lib{,64,/*}{/faketime,}/libfaketimeMT.so.1
        is_root || require_programs newuidmap:uidmap
        # An image can be prepared where the tests could not run.
        [[ $mode == setup ]] || ! has ip ||
            require 'permission to create namespaces: root, or user namespaces with a range in /etc/subuid' '' \
                tests/isolate true
    fi
    ! needs tun || [[ $mode == setup ]] || require 'write access to /dev/net/tun' '' test -w /dev/net/tun
    ! needs root || require 'root or sudo' '' can_become_root
    ! needs emulator || require_programs qemu-aarch64:qemu-user
    if needs machine; then
        require 'Linux on x86-64' '' test "$(uname -sm)" = 'Linux x86_64'
        require_programs qemu-system-x86_64:qemu-system-x86 mmdebstrap:mmdebstrap mkfs.ext4:e2fsprogs socat:socat \
            dpkg-shlibdeps:dpkg-dev
    fi
    for entry in $(conda_tools); do require "micromamba, to install $entry" '' can_get_conda_tool "$entry"; done
}

update_apt_lists() {
    # A file, because each step has its own variables.
    [[ -e $report/apt-updated ]] || ! can_become_root || as_root apt-get -qq update
    : >"$report/apt-updated"
}

# Installs only missing packages, so that a prepared machine needs neither network access nor root.
system_packages() {
    find_missing
    if [[ ${#missing_packages[@]} -gt 0 ]] && has apt-get && can_become_root; then
        echo "installing ${missing_packages[*]}"
        update_apt_lists
        local install=(as_root env DEBIAN_FRONTEND=noninteractive apt-get -qq install --yes --no-install-recommends)
        local package
        # A derivative of Debian may lack some, so try them one by one after a failure. The rest is reported below.
        "${install[@]}" "${missing_packages[@]}" >/dev/null ||
            for package in "${missing_packages[@]}"; do "${install[@]}" "$package" >/dev/null || true; done
        find_missing
    fi
    [[ ${#missing[@]} -gt 0 ]] || return 0
    {
        echo "The selected tests (${selections[*]}) need the following, which tests/run cannot install here:"
        printf '  - %s\n' "${missing[@]}"
        echo 'Provide these, or select others: see tests/run --help.'
    } >&2
    return 1
}

# Runs `install...` unless `stamp` says that it already succeeded for this content of `pins`.
unless_installed() {
    local stamp=$1 pins=$2
    shift 2
    local sum
    sum=$(sha256sum <"$pins")
    if [[ -f $stamp && $(<"$stamp") == "$sum" ]]; then
        echo "as pinned by ${pins#"$root"/}"
        return
    fi
    "$@"
    printf '%s' "$sum" >"$stamp"
}

npm_ci() { npm --prefix tests ci --loglevel=error --no-fund --no-audit; }

# Usage: fresh_venv DIR REQUIREMENTS
fresh_venv() {
    python3 -m venv --clear "$1"
    local python=$1/bin/python
    local install=("$python" -m pip install --quiet --disable-pip-version-check --no-compile)
    # uv installs these in a third of pip's time, but would ignore an index that pip is set to use.
    if [[ $("$python" -m pip config list) != *index* ]]; then
        "${install[@]}" --constraint tests/requirements.txt uv
        install=("$1/bin/uv" pip install --quiet --system-certs --python "$python")
    fi
    # --no-deps: transitive dependencies are pinned too, and one emitter requires a package that has been renamed.
    "${install[@]}" --no-deps -r "$2"
    # Without the packages' own tests, which are most of the code.
    "$python" -m compileall -q -x '/site-packages/(mypyc?|.*/tests)/' "$1/lib"
}

npm_packages() {
    unless_installed tests/node_modules/.tidings-pins "$root/tests/package-lock.json" npm_ci
}

# Usage: python_packages DIR REQUIREMENTS
python_packages() {
    unless_installed "$1/.tidings-pins" "$root/$2" fresh_venv "$@"
}

unpack_server() {
    local program=${1%:*} package=${1#*:}
    ! has_server "$program" || return 0
    rm -rf ".tools/$program"
    mkdir -p ".tools/$program"
    update_apt_lists
    (cd ".tools/$program" && apt-get -qq download "$package" && dpkg-deb -x "$package"_*.deb .)
}

# Returns whether the libraries are unchanged since tests/scripts/package last installed them.
are_packages_current() {
    local stamp=$target/npm/.installed
    [[ $stamp -nt .tools/venv/.tidings-pins && -z $(find packaging -name node_modules -prune -o -newer "$stamp" -type f -print) ]]
}

install_build_requirements() {
    required_step 'requirements' system_packages
    # Fails if Cargo.lock is out of date, which the README's command would change instead.
    required_step 'crates' cargo fetch --locked --quiet
}

install_test_requirements() {
    local entry
    if needs packages; then
        required_step 'npm packages' npm_packages
        required_step 'Python packages' python_packages .tools/venv tests/requirements.txt
    fi
    if needs openapi; then required_step 'OpenAPI tools' python_packages .tools/openapi tests/system/openapi/requirements.txt; fi
    if needs services; then
        for entry in "${servers[@]}"; do required_step "${entry%:*}" unpack_server "$entry"; done
        required_step 'MongoDB' tests/scripts/install-mongod
    fi
    for entry in $(conda_tools); do required_step "$entry" tests/scripts/install-conda-tools "$entry"; done
}
