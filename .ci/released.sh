# The step `released`: runs the latest release's doc examples, examples and integration tests against today's source.
# `semver` compares only signatures. `RELEASED_PARTS` selects some of: tests examples docs postgres.
# shellcheck shell=bash disable=SC2154
release=16a24ba4

# Released files that cannot compile, as they use hidden items. Today's versions run instead.
replaced_files=()

# Released tests that check internals, or a result that was wrong.
skipped_tests=(
    rolling:: # builds other releases from the Git history
    huge_heap::a_dropped_table_lifts_its_guards # checks tuning: chunks have no guard page
)

# Prints the doc comments and the pages of the release's crate in a folder, as one module per file.
released_docs() {
    local file
    git ls-tree -r --name-only "$release" "$1"{src,docs,README.md} | grep -E '\.(rs|md)$' | while read -r file; do
        echo '#[cfg(doctest)] #[doc = r########"'
        git show "$release:$file" | if [[ $file == *.rs ]]; then sed -E 's|^ *//[/!] ?||; t; s/.*//'; else cat; fi
        echo "\"########] mod released_${file//[^a-zA-Z0-9]/_} {}"
    done
}

# Copies today's tree to a folder, with the release's programs and doc examples in place of today's.
mix_release() {
    local crate
    rm -rf "$1"
    mkdir -p "$1"
    git ls-files -z | xargs -0 tar -c | tar -x -C "$1"
    # Today's tests go, as they may have moved. Today's manifests stay, as they must match the lockfile.
    find "$1"/{,grantors/postgres/}tests -type f ! -name Cargo.toml -delete
    git archive "$release" .ci {,grantors/postgres/}{tests,examples} | tar -xm -C "$1" --exclude=Cargo.toml
    # The release's demos compare these pages with their own code.
    git archive "$release" docs/{frameworks,service}.md | tar -xm -C "$1"
    ((${#replaced_files[@]} == 0)) || tar -c "${replaced_files[@]}" | tar -x -C "$1"
    for crate in "" grantors/postgres/; do
        # Today's pages stay, as tests check that they state a limit or a metric. Their examples become plain text.
        find "$1/$crate"{src,docs,README.md} -name '*.md' \
            -exec sed -Ei '/^ *```/ { /ignore/! s/```(rust.*|no_run|should_panic|compile_fail)?$/```text/; :block; n; /^ *```/! b block; }' {} +
        find "$1/${crate}src" -name '*.rs' -exec sed -Ei 's|^( *//[/!]).*|\1|' {} +
        released_docs "$crate" >>"$1/${crate}src/lib.rs"
    done
}

# Fails if the release has no test or module that an entry of `skipped_tests` names.
check_skipped_tests() {
    local filter pattern
    for filter in "${skipped_tests[@]}"; do
        if [[ $filter == *:: ]]; then pattern="mod ${filter%::};"; else pattern="fn ${filter##*::}("; fi
        git grep -qF "$pattern" "$release" -- {,grantors/postgres/}tests || { echo "$release has no $filter" >&2; return 1; }
    done
}

step_released() {
    local part failed=0 skip=("${skipped_tests[@]/#/--skip=}")
    local test=(cargo test --locked --no-fail-fast) published=(-p leasehold -p leasehold-postgres)
    # Not `target` itself: Cargo would mistake the two trees for each other.
    export CARGO_TARGET_DIR=$PWD/target/released/build
    check_skipped_tests
    need_postgres
    mix_release target/released/tree
    cd target/released/tree || return
    for part in ${RELEASED_PARTS:-tests examples docs postgres}; do
        # Not `tidy`, which checks the style of the source, nor the models, which need internals.
        case $part in
            tests)
                "${test[@]}" -p leasehold --test={leases,table,hostile,dropped,no_alloc,yields} -- "${skip[@]}" || failed=1
                "${test[@]}" -p feature-tests -- "${skip[@]}" || failed=1
                ;;
            examples) bash .ci/run examples demos || failed=1 ;;
            docs) "${test[@]}" "${published[@]}" --all-features --doc || failed=1 ;;
            postgres) "${test[@]}" -p leasehold-postgres --test server -- --test-threads=4 "${skip[@]}" || failed=1 ;;
            *) echo "unknown part: $part" >&2; failed=1 ;;
        esac
    done
    return $failed
}
