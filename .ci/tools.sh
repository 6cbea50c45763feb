# Installs and invokes the tools that the steps need. A tool that cannot be installed fails its step.
# shellcheck shell=bash disable=SC2154
cache=${LEASEHOLD_TOOLS:-${XDG_CACHE_HOME:-$HOME/.cache}/leasehold}
# shellcheck disable=SC2034
published=(-p leasehold -p leasehold-actors -p leasehold-postgres)
# For builds in which optimising `tests/support` would take longer than it saves.
# shellcheck disable=SC2034
unoptimised_support=(--config profile.dev.package.support.opt-level=0)

# Installs system packages in CI or with `--install`, and otherwise names them. Steps take turns.
apt_install() (
    if [[ ${CI:-false} == false && ${LEASEHOLD_INSTALL-} != 1 ]]; then
        echo "This step needs these system packages (by their Debian names): $*" >&2
        echo "Install them, or pass --install to have apt-get do it." >&2
        exit 1
    fi
    local as_root=(env)
    ((EUID == 0)) || as_root=(sudo env)
    exec 9>"$scratch/apt.lock"
    flock 9
    # Only downloads have a timeout: an interrupted installation leaves the packages unusable.
    "${as_root[@]}" timeout 300 apt-get update
    "${as_root[@]}" timeout 600 apt-get install --yes --no-install-recommends --download-only "$@"
    "${as_root[@]}" DEBIAN_FRONTEND=noninteractive apt-get install --yes --no-install-recommends "$@" </dev/null 9>&-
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

# use_conda_rust PACKAGE [VERSION]: switches to conda-forge's Rust with that component. It lags behind our `rust-version`,
# so the steps that get here pass `--ignore-rust-version`.
use_conda_rust() {
    local version=${2:-1.96.0}
    local root=$cache/$1-$version
    [[ -x $root/bin/rustc ]] || micromamba create --quiet --yes --prefix "$root" -c conda-forge {rust,"$1"}="$version"
    PATH=$root/bin:$PATH
    export RUSTC_BOOTSTRAP=1 RUSTC_WRAPPER=$PWD/.ci/old-rustc.sh
}

# Makes sure that the toolchain has the standard library's source.
need_rust_src() {
    [[ ! -d $(rustc --print sysroot)/lib/rustlib/src/rust/library ]] || return 0
    command -v micromamba || { rustup component add rust-src; return; }
    use_conda_rust rust-src
}

# need_target TARGET: makes sure that the toolchain has that standard library.
need_target() {
    command -v micromamba || { rustup target add "$1"; return; }
    use_conda_rust "rust-std-$1"
}

# need_windows_std TARGET: like `need_target` for a GNU target, whose standard library conda-forge lacks. There, Cargo
# builds it from source.
need_windows_std() {
    local rustlib name
    command -v micromamba || { rustup target add "$1"; return; }
    need_rust_src
    export RUSTC_BOOTSTRAP=1 CARGO_UNSTABLE_BUILD_STD=std
    # Cargo does not build the two startup objects.
    rustlib=$(rustc --print sysroot)/lib/rustlib
    mkdir -p "$rustlib/$1/lib"
    for name in rsbegin rsend; do
        [[ -e $rustlib/$1/lib/$name.o ]] ||
            rustc --target "$1" --emit=obj -o "$rustlib/$1/lib/$name.o" "$rustlib/src/rust/library/rtstartup/$name.rs"
    done
}

# Sets up the MinGW linker, and Wine with a prefix of its own.
need_wine() {
    if ! command -v wine || ! command -v x86_64-w64-mingw32-gcc; then
        apt_install wine wine64 gcc-mingw-w64-x86-64-win32
    fi
    # The overrides keep a new prefix from downloading Mono and Gecko.
    export WINEPREFIX=$cache/wine WINEDEBUG=-all WINEDLLOVERRIDES=mscoree,mshtml=
    local dll=$WINEPREFIX/drive_c/windows/system32/bcryptprimitives.dll
    mkdir -p "$WINEPREFIX"
    [[ -e $dll ]] || wineboot --init
    # Wine 8.0 lacks `ProcessPrng`, which the standard library imports.
    [[ -e $dll ]] || x86_64-w64-mingw32-gcc -shared -o "$dll" -xc - -ladvapi32 <<'C'
unsigned char SystemFunction036(void *, unsigned long);
__declspec(dllexport) int ProcessPrng(void *to, unsigned long long bytes) { return SystemFunction036(to, bytes); }
C
}

# readme_program README DIR: makes the README's first example of `Leases` the program of a package that lacks only
# its manifest.
readme_program() {
    mkdir -p "$2/src"
    cp Cargo.lock "$2"
    awk '/^```/ && code ~ /Leases::new/ { printf "%s", code; exit }
        /^```/ { inside = ($0 == "```rust"); code = ""; next }
        inside { code = code $0 "\n" }' "$1" >"$2/src/main.rs"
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
