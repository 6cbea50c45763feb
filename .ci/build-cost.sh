# What the library costs its users to compile, as lines of unoptimised LLVM IR in a release build. Unlike a time, the
# count does not depend on load.
# shellcheck shell=bash disable=SC2154
build_cost_limits=.ci/build-cost.limits

# Prints the compiler and the counts of the library and of three programs: one lease with its own key type, the README's
# first example of `Leases`, and a pool.
count_build_cost() {
    local user=$scratch/cost target=$PWD/target/build-cost name
    mkdir -p "$user/src/bin"
    cat >"$user/Cargo.toml" <<TOML
package = { name = "program", edition = "2024" }
dependencies = { leasehold.path = '$PWD' }
TOML
    readme_program README.md "$user"
    mv "$user/src/main.rs" "$user/src/bin/readme.rs"
    cat >"$user/src/bin/pool.rs" <<'RUST'
fn main() {
    let pool = leasehold::Pool::new(2, std::time::Duration::from_secs(5)).unwrap();
    assert_eq!(pool.run(|_| 7).wait().unwrap(), 7);
}
RUST
    cat >"$user/src/main.rs" <<'RUST'
#[derive(Clone, PartialEq, Eq, Hash)]
struct Id(u64);

fn main() {
    let me = leasehold::Leases::default().holder("me", std::time::Duration::from_secs(5));
    drop::<leasehold::Lease<Id>>(me.acquire(Id(1)).wait().unwrap());
}
RUST
    # Otherwise earlier builds would leave their IR beside this one's.
    rm -rf "$target"
    RUSTFLAGS="--emit=llvm-ir -Cno-prepopulate-passes -Ccodegen-units=1" \
        cargo build --quiet --release --manifest-path "$user/Cargo.toml" --target-dir "$target"
    echo "compiler $(rustc --version), $(uname -m)"
    # Instructions are the indented lines.
    echo "library $(grep -c '^  ' "$target"/release/build/leasehold/*/out/leasehold*.ll)"
    for name in program readme pool; do
        echo "$name $(grep -c '^  ' "$target"/release/build/program/*/out/"$name"*.ll)"
    done
}

# Fails if a count is more than 2% above its limit, or the README's example has over 140,000 lines. With
# `LEASEHOLD_WRITE=1`, makes the counts the limits instead.
check_build_cost() {
    count_build_cost >"$scratch/cost.counts"
    if [[ ${LEASEHOLD_WRITE-} == 1 ]]; then
        echo "# Lines of LLVM IR. \`LEASEHOLD_WRITE=1 .ci/run build_cost\` writes this file." |
            cat - "$scratch/cost.counts" | tee $build_cost_limits
        return
    fi
    awk 'NR == FNR { line[$1] = $0; limit[$1] = $2; next }
        $1 == "compiler" { if ($0 != line[$1]) { print "The limits are for the " line[$1] ", not the " $0 "."; failed = 1 }; next }
        { wrong = !($2 > 0 && $2 <= limit[$1] * 1.02) || ($1 == "readme" && $2 > 140000); failed += wrong }
        { printf "%-10s%8d   limit %8d%s\n", $1, $2, limit[$1], wrong ? "   ABOVE" : "" }
        END { if (failed) print "To accept these counts: LEASEHOLD_WRITE=1 .ci/run build_cost"; exit failed > 0 }' \
        $build_cost_limits "$scratch/cost.counts"
}
