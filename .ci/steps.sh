# shellcheck shell=bash
# Runs the steps of .ci/run and .ci/long. A step is a function with a time budget. It runs in a cached copy of the
# checkout, and has its own processes, mounts and temporary directories.

CACHE=$(realpath -m "${MOOSENG_CI_CACHE:-/var/cache/mooseng-ci}")
TIER=$(basename "$0")
LOGS=$CACHE/logs/$TIER
declare -A minutes_max prerequisites

export MOOSENG_CI_CACHE=$CACHE DEBIAN_FRONTEND=noninteractive CARGO_TERM_COLOR=never RUST_BACKTRACE=1
# One codegen unit halves the time of a cold build.
export CARGO_INCREMENTAL=0 CARGO_PROFILE_DEV_CODEGEN_UNITS=1
unset CARGO_TARGET_DIR MOOSENG_BINARY

# define NAME MINUTES [PREREQUISITE...]: makes a function a step. Budgets allow for a slow, busy machine.
define() {
    minutes_max[$1]=$2
    prerequisites[$1]=${*:3}
}

# The machine's idle processor seconds so far.
idle_seconds() {
    awk '/^cpu / { printf "%d\n", ($5 + $6) / 100 }' /proc/stat
}

# step NAME: runs a step and its prerequisites once, and returns whether it has passed. A second caller waits.
step() {
    local name=$1 prerequisite
    has_passed "$name" && return
    for prerequisite in ${prerequisites[$name]}; do
        step "$prerequisite" || return
    done
    {
        flock 9
        [ -s "$LOGS/$name.result" ] || reuse_result "$name" || execute "$name" 9>&-
    } 9>>"$LOGS/$name.result"
    has_passed "$name"
}

has_passed() {
    grep -qs '^ok' "$LOGS/$1.result"
}

execute() {
    local name=$1 start=$SECONDS idle used verdict=ok TIMEFORMAT='%0U + %0S'
    idle=$(idle_seconds)
    # New seeds would hide a rare failure.
    if [[ $(recorded "$name") =~ ^FAILED\ .*\ ([0-9]+)$ ]]; then
        local -x MOOSENG_FIRST_SEED=${BASH_REMATCH[1]}
        echo "== $name has failed before, so it repeats MOOSENG_FIRST_SEED=$MOOSENG_FIRST_SEED"
    fi
    echo "== $name starts; its output goes to $LOGS/$name.log"
    used=$({
        time unshare --ipc --pid --mount-proc --kill-child bash "$0" --isolated "$name" </dev/null &>"$LOGS/$name.log"
    } 2>&1) || verdict=FAILED
    rm -rf --one-file-system "$CACHE/tmp/$name"
    printf '%-7s %-22s from %4d s, took %4d s and %4d core-s; cores idle for %d s\n' $verdict "$name" "$start" \
        $((SECONDS - start)) $((${used##*$'\n'})) $(($(idle_seconds) - idle)) >"$LOGS/$name.result"
    flock "$LOGS" cat "$LOGS/$name.log" "$LOGS/$name.result"
    keep_result "$name"
}

# key_of NAME: the hashes of what a step tests: the product's sources, and the released programs if it runs them.
key_of() {
    local binaries=-
    [[ " $1 ${prerequisites[$1]} " != *' release '* ]] || binaries=$(grep -soP '^programs: \K.*' "$LOGS/release.log")
    echo "${MOOSENG_SOURCES##* } ${binaries:--}"
}

# recorded NAME: the rest of that step's line in the checkout's record, if the tier has one.
recorded() {
    [ -z "${RECORD:-}" ] || tr -s ' ' <"${MOOSENG_CI_CHECKOUT:-.}/$RECORD" | sed -n "s/^$1 //p"
}

check_record() {
    local name missing=()
    for name in "${!minutes_max[@]}"; do
        [[ $(recorded "$name") = ok* ]] || missing+=("$name")
    done
    [ ${#missing[@]} = 0 ] || refuse "these steps have not passed: ${missing[*]}"
}

# Replaces a step's line in the record. A pass counts only for the commit as it is.
keep_result() {
    [ -n "${RECORD:-}" ] || return 0
    if [[ $MOOSENG_CI_COMMIT = *' '* ]] && has_passed "$1"; then
        echo "== $1 is not recorded, because it ran at $MOOSENG_CI_COMMIT"
        return
    fi
    local record=$MOOSENG_CI_CHECKOUT/$RECORD verdict seconds others
    read -r verdict _ _ _ _ _ seconds _ <"$LOGS/$1.result"
    {
        flock 9
        others=$(grep -v "^$1 " "$record")
        {
            grep '^#' <<<"$others"
            printf '%s\n' "$others" "$1 $verdict $(key_of "$1") ${MOOSENG_CI_COMMIT%% *} $(date -u +%F) $seconds ${MOOSENG_FIRST_SEED:--}" |
                grep -v '^#' | LC_ALL=C sort | xargs printf '%-24s %-6s %-16s %-16s %s %s %6s %s\n'
        } >"$record"
    } 9<"$LOGS"
}

# In a run of all steps, takes a pass from the record. A prerequisite always runs, because other steps need its files.
reuse_result() {
    [[ -n ${RECORD:-} && -n ${IS_WHOLE_RUN:-} && " ${prerequisites[*]} " != *" $1 "* ]] || return 1
    [[ $(recorded "$1") = "ok $(key_of "$1") "* ]] || return 1
    printf 'ok      %-22s from %4d s, passed in an earlier run\n' "$1" $SECONDS | tee "$LOGS/$1.result"
}

# The first process of a step's namespaces. It reaps orphans, and all other processes end with it.
isolated() {
    local name=$1 directory
    for directory in /tmp /var/tmp; do
        install -d -m 1777 "$CACHE/tmp/$name$directory"
        mount --bind "$CACHE/tmp/$name$directory" $directory
    done
    unset TMPDIR
    timeout --verbose --kill-after=30s "${minutes_max[$name]}m" bash "$0" --call "$name"
}

# in_turn NAME...: runs steps one after another, whether they pass or not.
in_turn() {
    local name
    for name; do step "$name" || true; done
}

# in_background NAME...: the same, with the processor time that other steps leave.
in_background() {
    { renice -n 19 -p $BASHPID >/dev/null && in_turn "$@"; } &
}

# Runs a command whose only network is a loopback interface of its own.
offline() {
    unshare --net sh -c 'ip link set lo up && exec "$@"' - "$@"
}

# Runs a command that builds, and lets the next run reuse what it has built.
cached() {
    local status=0
    "$@" || status=$?
    .ci/cache record "$CACHE"
    return $status
}

install_base_packages() {
    local program
    for program in cc git make gcc ar rsync sqlite3 python3 nft ip pgrep man setfacl systemd-analyze curl fusermount3 setcap strace; do
        command -v "$program" >/dev/null && continue
        apt-get update -qq
        apt-get install -y -qq build-essential git rsync sqlite3 python3 nftables iproute2 procps man-db acl systemd curl \
            fuse3 libcap2-bin strace
        break
    done
}

# Prints the first panics in a step's log, or else its end.
show_cause() {
    echo "==> $1 <=="
    { grep -a -m 3 -A 8 ' panicked at ' "$1" || tail -n 30 "$1"; } | cut -c -600
}

# summary NAME...: repeats the results, because CI may keep only the end of the log. Fails unless these steps passed.
summary() {
    local name verdict=passed
    for name in "${!minutes_max[@]}"; do
        if grep -qs '^FAILED' "$LOGS/$name.result"; then show_cause "$LOGS/$name.log"; fi
    done
    printf '\n== %s, on%s\n' "$REPEAT" "$(grep -m1 'model name' /proc/cpuinfo | cut -d: -f2)"
    sort -k4n "$LOGS"/*.result
    for name; do
        [ -s "$LOGS/$name.result" ] || echo "NOT RUN $name"
        has_passed "$name" || verdict=FAILED
    done
    awk '/^test result:/ { passed += $4; failed += $6 } END { printf "tests: %d passed, %d failed\n", passed, failed }' \
        "$LOGS"/*.log
    echo "== .ci/$TIER $verdict at commit $MOOSENG_CI_COMMIT after $SECONDS s"
    [ $verdict = passed ]
}

refuse() {
    echo ".ci/$TIER: $*" >&2
    exit 2
}

lock_cache() {
    local name
    for name; do
        [ -n "${minutes_max[$name]:-}" ] || refuse "the steps are: $(printf '%s\n' "${!minutes_max[@]}" | sort | xargs)"
    done
    [ "$(id -u)" = 0 ] && [ -e /dev/fuse ] || refuse 'the tests mount file systems: run it as root, with /dev/fuse'
    case $CACHE/ in
    /tmp/* | /var/tmp/* | "$PWD"/*) refuse 'MOOSENG_CI_CACHE must be outside /tmp, /var/tmp and the checkout' ;;
    esac
    mkdir -p "$CACHE"
    flock --nonblock "$CACHE/lock" true || echo "== waiting for another run to release $CACHE"
    # Only `flock` holds the lock. If it dies, so does every process of the run.
    exec flock --close "$CACHE/lock" setpriv --pdeathsig KILL unshare --pid --mount-proc --kill-child \
        bash ".ci/$TIER" --locked "$@"
}

enter_copy() {
    local variable
    install_base_packages
    MOOSENG_CI_COMMIT=$(git rev-parse --short HEAD)
    [ -z "$(git status --porcelain -- ${RECORD:+":!$RECORD"})" ] || MOOSENG_CI_COMMIT+=' with uncommitted changes'
    # Such a variable may shorten a test.
    variable=$(grep -vxEm1 'MOOSENG_(CI_CACHE|FIRST_SEED|TESTS|ARTIFACTS)' <<<"$(compgen -e MOOSENG_)") && MOOSENG_CI_COMMIT+=" with $variable"
    [ -z "${RECORD:-}" ] || MOOSENG_SOURCES=$(daemons/package/sources)
    export MOOSENG_CI_COMMIT MOOSENG_SOURCES MOOSENG_CI_CHECKOUT=$PWD
    rm -rf --one-file-system "$LOGS" "$CACHE/tmp"
    mkdir -p "$LOGS"
    .ci/cache update "$CACHE" "$PWD"
    exec bash "$CACHE/source/.ci/$TIER" --in-copy "$@"
}

# Runs the named steps, or else the script's `schedule`, which must pass every step that is defined.
run_steps() {
    REPEAT="${MOOSENG_FIRST_SEED:+MOOSENG_FIRST_SEED=$MOOSENG_FIRST_SEED }.ci/$TIER${*:+ $*}"
    echo "== $REPEAT, at commit $MOOSENG_CI_COMMIT"
    if [ $# = 0 ]; then
        IS_WHOLE_RUN=yes
        schedule || true
        set -- "${!minutes_max[@]}"
    else
        in_turn "$@"
    fi
    summary "$@" | tee "$LOGS/summary"
}

# The script calls itself for each stage after the first.
main() {
    case ${1:-} in
    --locked) enter_copy "${@:2}" ;;
    --in-copy) run_steps "${@:2}" ;;
    --isolated) isolated "$2" ;;
    --call) "$2" ;;
    --check) check_record ;;
    *) lock_cache "$@" ;;
    esac
}
