# The library's Cargo features: each builds alone, and a program gets only those that it asks for.
# shellcheck shell=bash disable=SC2154
layers=(distributed jobs leases patterns pool sessions testing values)
integrations=metrics,serde,tokio,tracing

# expect_layers PACKAGE EDGES LAYER...: fails unless these are the layers that the package gets.
expect_layers() {
    local found
    found=$(cargo tree --locked -p "$1" --edges "$2" --invert leasehold --depth 0 --format '{f}' |
        tr , '\n' | { grep -xFf <(printf '%s\n' "${layers[@]}") || true; } | xargs)
    [[ $found == "${*:3}" ]] || { echo "$1 enables the layers '$found', not '${*:3}'" >&2; return 1; }
}

# expect_mark PAGE FEATURE: fails unless that page of the reference names the feature.
expect_mark() {
    grep -qF "crate feature <code>$2</code></strong> only" "$CARGO_TARGET_DIR/doc/leasehold/$1.html" ||
        { echo "$1 is not marked with the feature $2" >&2; return 1; }
}

step_layers() {
    local features
    export CARGO_TARGET_DIR=target/layers
    expect_layers leasehold normal "${layers[@]}"
    expect_layers leasehold-actors normal distributed leases
    expect_layers leasehold-postgres normal distributed jobs leases patterns values

    # `.ci/long` adds clippy, rustdoc and more combinations.
    for features in '' "${layers[@]}" "$integrations"; do
        echo "features: $features"
        cargo rustc --quiet --locked --profile check -p leasehold --no-default-features --features "$features" -- -D warnings
    done

    # As on docs.rs, whose rustdoc derives the marks from the `cfg`s.
    RUSTC_BOOTSTRAP=leasehold cargo rustdoc --quiet --locked -p leasehold --all-features -- --cfg docsrs -D warnings
    expect_mark struct.Leases leases
    expect_mark struct.Leases distributed
    expect_mark lock/struct.KeyedLock leases
    expect_mark sessions/struct.Sessions sessions
    expect_mark map/struct.LeasedMap values
    expect_mark pool/struct.Pool pool
    expect_mark claims/struct.Claims jobs
    expect_mark grantor/trait.Grantor distributed
    expect_mark registry/struct.Registry patterns
    expect_mark testing/store/struct.Store testing
}

step_table_alone() {
    expect_layers table-alone normal,dev
    RUST_TEST_THREADS=$test_threads cargo test --locked -p table-alone "${unoptimised_support[@]}"
}
