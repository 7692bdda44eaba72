# The parts of `tests/run --release`, which tests the files that packaging/release has built. Sourced by tests/run.
#
#   e2e          the end-to-end tests of `cargo test --workspace`
#   clients      that part of the gate
#   chaos        five seeds
#   systemd      the Debian packages, the archive and the image in a virtual machine; on x86-64
#   page-sizes   the program under QEMU, with pages of 4, 16 and 64 KiB; on arm64
# shellcheck shell=bash disable=SC2034,SC2154

release_parts=(e2e clients chaos)
if [[ $(uname -m) == aarch64 ]]; then release_parts+=(page-sizes); else release_parts+=(systemd); fi

# Makes all tests use the programs of the archive for this machine.
use_released_programs() {
    RELEASED_PROGRAMS=$(realpath -m "$target/released")
    export RELEASED_PROGRAMS
    required_step 'programs of the release' unpack_release
    daemon=$RELEASED_PROGRAMS/tidings
}

unpack_release() {
    rm -rf "$RELEASED_PROGRAMS"
    mkdir -p "$RELEASED_PROGRAMS"
    (cd "$release" && sha256sum --check --quiet SHA256SUMS)
    tar --extract --strip-components 1 --directory "$RELEASED_PROGRAMS" --file "$release"/tidings-*-linux-"$(uname -m)".tar.gz
    # Scripts look for these beside the program. They are built with the tests, and are not released.
    ln -s "$(realpath -m "${daemon%/*}")"/tidings-{network,share} "$RELEASED_PROGRAMS/"
    "$RELEASED_PROGRAMS/tidings" --version
    ! needs packages || install_released_packages
}

# Replaces the packages that tests/scripts/package has made from the checkout.
install_released_packages() {
    rm "$target/npm/.installed"
    npm install --silent --no-audit --no-fund --prefix "$target/npm" "$release"/*.tgz
    "$python" -m pip install --quiet --disable-pip-version-check --force-reinstall --no-deps "$release"/*.whl
}

run_release_part() {
    case $1 in
        e2e) step 'end-to-end tests' tests --test e2e --test cli ;;
        chaos)
            echo 'A static program ignores LD_PRELOAD, so clock steps and slow disks have no effect here.'
            step 'chaos test' model chaos --seeds 1-5 --seconds 120
            ;;
        systemd) RELEASE_FILES=$release step 'services under systemd' systemd ;;
        page-sizes) TIDINGS_BINARY=$daemon step 'page sizes' node tests/system/page-sizes/main.mjs ;;
    esac
}
