# Installs and invokes the tools that the steps need. A tool that cannot be installed fails its step.
# shellcheck shell=bash disable=SC2154
cache=${LEASEHOLD_TOOLS:-${XDG_CACHE_HOME:-$HOME/.cache}/leasehold}

# Only downloads have a timeout: an interrupted installation leaves the packages unusable. Steps take turns.
apt_install() (
    exec 9>"$scratch/apt.lock"
    flock 9
    timeout 300 apt-get update
    timeout 600 apt-get install --yes --download-only "$@"
    DEBIAN_FRONTEND=noninteractive apt-get install --yes "$@" </dev/null 9>&-
)

# The feature `native-tls` links to OpenSSL.
need_openssl() {
    pkg-config --exists openssl || apt_install libssl-dev pkg-config
}

need_postgres() {
    need_openssl
    if ! { compgen -G '/usr/lib/postgresql/*/bin/initdb' || command -v initdb; } ||
        ! PATH=$PATH:/usr/sbin command -v pgbouncer || ! command -v psql || ! command -v openssl; then
        apt_install postgresql pgbouncer openssl
    fi
}

# need_cargo_tool NAME VERSION. Optimising a tool would take longer than it runs.
need_cargo_tool() {
    local root=$cache/$1-$2
    if [[ ! -x $root/bin/$1 ]]; then
        # Not `--debug`: the dev profile of cargo-semver-checks optimises all its dependencies.
        env -u RUSTFLAGS CARGO_PROFILE_RELEASE_{OPT_LEVEL=0,LTO=off,DEBUG=0,CODEGEN_UNITS=4} \
            cargo install --locked --root "$root" --target-dir "$root/build" "$1@$2"
        rm -rf "$root/build"
    fi
    PATH=$root/bin:$PATH
}

# need_rust VERSION: puts that toolchain first in the path, from conda-forge if there is micromamba, or from rustup.
need_rust() {
    local root=$cache/rust-$1
    if command -v micromamba; then
        [[ -x $root/bin/rustc ]] || micromamba create --quiet --yes --prefix "$root" -c conda-forge "rust=$1"
    else
        rustup toolchain install --profile minimal "$1"
        root=$(rustc "+$1" --print sysroot)
    fi
    PATH=$root/bin:$PATH
    rustc --version | grep -F "rustc $1."
}

# Makes sure that the toolchain has the standard library's source. Without it, switches to conda-forge's of that version.
need_rust_src() {
    local version root
    [[ ! -d $(rustc --print sysroot)/lib/rustlib/src/rust/library ]] || return 0
    command -v micromamba || { rustup component add rust-src; return; }
    version=$(rustc --version | cut -d' ' -f2)
    root=$cache/rust-src-$version
    [[ -x $root/bin/rustc ]] || micromamba create --quiet --yes --prefix "$root" -c conda-forge rust{,-src}="$version"
    PATH=$root/bin:$PATH
}

# with_cfg tiny|loom|shuttle COMMAND ARGS...: runs cargo on that build of the library.
with_cfg() {
    RUSTFLAGS="--cfg leasehold_$1" cargo "$2" --locked -p leasehold --target-dir "target/$1" "${@:3}"
}

# Selects the build that reaches page replacement soonest, with settings that compile quickly.
use_tiny_fuzzers() {
    export RUSTFLAGS="--cfg leasehold_tiny" CARGO_TARGET_DIR=$PWD/fuzz/target/tiny CARGO_PROFILE_RELEASE_{OPT_LEVEL=1,DEBUG=0}
}

# fuzz TARGET LIBFUZZER_ARGS... `RUSTC_BOOTSTRAP` unlocks AddressSanitizer without a nightly toolchain.
fuzz() {
    need_cargo_tool cargo-fuzz 0.13.2
    RUSTC_BOOTSTRAP=1 cargo fuzz run --codegen-units 4 "$1" -- \
        -len_control=0 -max_len=1024 -verbosity=0 -print_final_stats=1 "${@:2}"
}
