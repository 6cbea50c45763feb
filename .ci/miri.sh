# Runs `tests/miri` natively with `--cfg miri`, and checks that it executes code of each file that has `unsafe`,
# and none that Miri is known to reject.
# shellcheck shell=bash disable=SC2154

# Prints the library's files with `unsafe` outside of comments, except those that only tests and models compile.
# It omits `mapping.rs`, which only wraps system calls that Miri lacks. Under Miri, those blocks come from the allocator.
unsafe_files() {
    grep -rlE '^[^/]*\bunsafe\b' src --exclude={tests,modelled}.rs | grep -vxF src/mem/os/mapping.rs | sort
}

# Prints the library's files that a profile of callgrind names, also for inlined code.
executed_files() {
    sed -nE "s|^f[lie]=($PWD/)?(src/.*)|\2|p" "$1" | sort -u
}

# Prints the functions of a profile that Miri cannot run with isolation on.
unsupported_calls() {
    sed -nE 's/^fn=(quanta::.*|.*SystemTime>?::now|atexit)$/\1/p' "$1" | sort -u
}

check_miri_suite() {
    local profile=$scratch/miri.callgrind problems
    local runner="['valgrind', '-q', '--tool=callgrind', '--fair-sched=yes', '--compress-strings=no', '--callgrind-out-file=$profile']"
    RUSTFLAGS="--cfg miri" timeout --kill-after=10 600 cargo test --locked -p leasehold --target-dir target/miri-native \
        --features tokio,tracing --test miri "${unoptimised_support[@]}" \
        --config "profile.dev.package.leasehold.debug='line-tables-only'" --config "target.'cfg(miri)'.runner=$runner"
    problems=$(
        comm -23 <(unsafe_files) <(executed_files "$profile") | sed 's|$| has unsafe code, and tests/miri runs none of it|'
        unsupported_calls "$profile" | sed 's|$| was called, which Miri does not support|'
    )
    [[ -z $problems ]] || { echo "$problems" >&2; return 1; }
    echo "tests/miri reaches all $(unsafe_files | wc -l) files with unsafe code that Miri can run"
}
