# Runs the steps of a script: the functions `step_NAME`, in the order of the array `steps`.
# Those in the array `background` start at once, at the lowest priority, to use the cores that the others leave idle.
# shellcheck shell=bash disable=SC2154
export CARGO_TERM_COLOR=never RUST_BACKTRACE=1 LEASEHOLD_ALL_SEEDS=1

usage() {
    echo "usage: $0 [--list] [--keep-going] [--install] [--skip STEP]... [STEP]..."
    echo "Runs all steps by default. --install allows installing system packages. See CONTRIBUTING.md."
    echo "steps: ${steps[*]}"
}

require_step() {
    declare -F "step_$1" >/dev/null || { echo "unknown step or option: '$1'"; usage; exit 2; } >&2
}

# Runs a step, and stores its times. Descriptor 3 is the real stderr, while `time` writes to a file.
run_step() {
    local TIMEFORMAT='%R %U %S'
    { time { (set -e; "step_$1"); } 2>&3 3>&-; } 3>&2 2>"$scratch/$1.time"
}

declare -A started=()

# Starts a step in a process group of its own, which `clean_up` can stop.
start_step() {
    set -m
    (set +e; renice -n 19 -p $BASHPID >/dev/null; run_step "$1") </dev/null &>"$scratch/$1.log" &
    set +m
    started[$1]=$!
}

# Runs a step, or waits for one that was started and prints its output.
finish_step() {
    if [[ ! -v started[$1] ]]; then
        run_step "$1"
        return
    fi
    wait "${started[$1]}"
    local status=$?
    unset "started[$1]"
    cat "$scratch/$1.log"
    return $status
}

clean_up() {
    local group
    for group in "${started[@]}"; do
        kill -- "-$group" 2>/dev/null || true
    done
    wait
    rm -rf "$scratch"
}

main() {
    local keep_going=false failed=0 chosen=() skipped=" " summary="" step status result
    while (($#)); do
        case $1 in
            -h | --help) usage; return ;;
            --list) printf '%s\n' "${steps[@]}"; return ;;
            --install) export LEASEHOLD_INSTALL=1 ;;
            --keep-going) keep_going=true ;;
            --skip) require_step "${2-}"; skipped+="$2 "; shift ;;
            *) require_step "$1"; chosen+=("$1") ;;
        esac
        shift
    done
    ((${#chosen[@]})) || chosen=("${steps[@]}")
    scratch=$(mktemp -d)
    trap clean_up EXIT
    for step in "${chosen[@]:1}"; do
        if [[ " ${background[*]-} " == *" $step "* && $skipped != *" $step "* ]]; then start_step "$step"; fi
    done
    for step in "${chosen[@]}"; do
        if [[ $skipped == *" $step "* ]]; then
            result="SKIPPED on request"
        elif ((failed)) && ! $keep_going; then
            result="not run"
        else
            printf '\n== %s\n' "$step"
            # Not in an `if` or before `||`: there, bash would ignore `set -e` inside the step.
            set +e
            finish_step "$step"
            status=$?
            set -e
            result=ok
            ((status == 0)) || { result=FAILED; failed=1; }
            result=$(awk -v r=$result 'END { printf "%-6s %5.0f s wall %5.0f s CPU", r, $1, $2 + $3 }' "$scratch/$step.time")
            echo "== $step: $result"
        fi
        summary+=$(printf '\n%-14s%s' "$step" "$result")
    done
    printf '\n== summary, %d s%s\n' $SECONDS "$summary"
    return $failed
}
