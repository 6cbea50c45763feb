# Checks the links to our crates on docs.rs against the output of `cargo doc`, which docs.rs serves unchanged.
# shellcheck shell=bash

# Prints each link as FILE:LINE:URL.
doc_links() {
    grep -rnoE --include='*.md' --include='*.rs' 'https://docs\.rs/leasehold(-actors|-postgres)?/latest/[[:alnum:]_./#-]*[[:alnum:]_/]' \
        ./*.md docs src examples actors grantors
}

# Prints the links of `src/links.md` to a section of the manual in the same form, as rustdoc checks no anchor.
section_links() {
    grep -HnoE 'crate::docs::[a-z_]+#[[:alnum:]_-]+$' src/links.md |
        sed -E 's|crate::docs::([a-z_]+)|https://docs.rs/leasehold/latest/leasehold/docs/\1/index.html|'
}

# has_doc_target URL: succeeds if rustdoc has written that page, and the page has that anchor.
has_doc_target() {
    local path=${1#*/latest/} page
    page=${CARGO_TARGET_DIR:-target}/doc/${path%%#*}
    [[ ! -d $page ]] || page+=/index.html
    [[ -f $page ]] || return 1
    [[ $path != *#* ]] || grep -qF "id=\"${path#*#}\"" "$page"
}

check_doc_links() {
    local links file line url dead=0
    links=$(doc_links && section_links) # Fails if it finds no link to docs.rs.
    while IFS=: read -r file line url; do
        has_doc_target "$url" || { echo "$file:$line: cargo doc does not write $url" >&2; dead=1; }
    done <<<"$links"
    ((dead == 0)) || return 1
    echo "all $(wc -l <<<"$links") links to docs.rs exist"
}
