# shellcheck shell=bash
# cases.sh: sourced by the test scripts. Each sets `failures`, and ends with `exit $failures`.
set -uo pipefail
failures=0

# check NAME COMMAND...: runs a command or function as one case, prints `ok` or `FAIL`. Its first error ends it.
check() {
    local case=$1 output status
    shift
    output=$(set -e; "$@" 2>&1)
    status=$?
    if [ $status = 0 ]; then
        echo "ok    $case"
    else
        failures=$((failures + 1))
        echo "FAIL  $case (exit $status): $(tail -n 4 <<<"$output" | tr '\n' ' ' | cut -c1-400)"
    fi
}
