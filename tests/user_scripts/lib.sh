# Functions for the user scripts, which scripts/testing/check-user-scripts runs.
#
# A script asserts only the exit statuses, output and data that the manual documents. The first
# command that fails ends the script. The runner ends all remaining processes.
set -eEuo pipefail
: "${PORT_BASE:?run this script with scripts/testing/check-user-scripts}"
trap 'echo "failed in line $LINENO of ${BASH_SOURCE[0]##*/} (calls in lines ${BASH_LINENO[*]})" >&2' ERR

# The addresses of node N, for N from 1 to 9.
http_address() { echo "127.0.0.1:$((PORT_BASE + 2 * $1))"; }
raft_address() { echo "127.0.0.1:$((PORT_BASE + 2 * $1 + 1))"; }

# Commands go to node 1. The empty settings file hides that of an installed service.
URL=http://$(http_address 1)
export QUORLITE_HOST=$URL QUORLITE_CONFIG=$HOME/empty.conf
: >"$QUORLITE_CONFIG"
node_pids=()

# on N COMMAND...: runs a command with node N as its default host.
on() { QUORLITE_HOST=http://$(http_address "$1") "${@:2}"; }

# launch_node N [FLAG...]: starts a node in the directory dataN, and does not wait for it.
launch_node() {
    quorlited -node-id "$1" -http-addr "$(http_address "$1")" -raft-addr "$(raft_address "$1")" \
        "${@:2}" "data$1" >>"node$1.log" 2>&1 &
    node_pids[$1]=$!
}

# await_ready N PREFIX...: waits for up to a minute, unless the node exits first.
await_ready() {
    local deadline=$((SECONDS + 60))
    until "${@:2}" quorlite -q ready --wait 2s >/dev/null 2>&1; do
        if ((SECONDS > deadline)) || ! kill -0 "${node_pids[$1]}" 2>/dev/null; then
            echo "node $1 did not become ready" >&2
            return 1
        fi
    done
}

# start_node N [FLAG...]: starts a node, and waits until it is ready.
start_node() {
    launch_node "$@"
    await_ready "$1" on "$1"
}

# join_node N [FLAG...]: adds a node to the cluster of node 1, and waits until it is a member.
join_node() {
    start_node "$1" -join "$(raft_address 1)" "${@:2}"
    eventually json "any(.id == \"$1\")" quorlite nodes --all -f json
}

# stop_node N: requests a shutdown, and returns the node's exit status.
stop_node() {
    kill "${node_pids[$1]}"
    wait "${node_pids[$1]}"
}

crash_node() {
    kill -KILL "${node_pids[$1]}"
    wait "${node_pids[$1]}" 2>/dev/null || true
}

# as_box N COMMAND...: runs a command with the login that `init` or `join` has written for node N.
as_box() { env -u QUORLITE_HOST "QUORLITE_CONFIG=$PWD/data$1/client.conf" "${@:2}"; }

# set_up_box N init|join [TOKEN]: runs that command of quorlited, and starts the node.
set_up_box() {
    quorlited "$2" -node-id "$1" -http-addr "$(http_address "$1")" \
        -raft-addr "$(raft_address "$1")" -raft-adv-addr "$(raft_address "$1")" "${@:3}" "data$1"
    quorlited "data$1" >>"node$1.log" 2>&1 &
    node_pids[$1]=$!
    await_ready "$1" as_box "$1"
}

sql() { quorlite -q execute "$@" >/dev/null; }

# entry_of TEXT: prints the newest history entry whose statement contains the text.
entry_of() { quorlite history --json --grep "$1" | jq -es '.[0].entry'; }

# equal EXPECTED ACTUAL
equal() {
    [ "$1" = "$2" ] && return
    printf 'expected: %s\n  actual: %s\n' "$1" "$2" >&2
    return 1
}

# exits STATUS COMMAND...
exits() {
    local status=0
    "${@:2}" || status=$?
    equal "status $1" "status $status"
}

# fails COMMAND...: the command reports an error, where the manual does not specify the status.
fails() {
    local status=0
    "$@" || status=$?
    ((status > 0 && status < 100)) || equal "an error status" "status $status"
}

# prints TEXT COMMAND...: the command succeeds, and its output is the text, apart from final newlines.
prints() {
    local output
    output=$("${@:2}") && equal "$1" "$output"
}

# json CONDITION COMMAND...: the command succeeds, and its output satisfies the condition of jq.
json() {
    local output
    output=$("${@:2}") || return
    [ "$(jq "$1" <<<"$output")" = true ] || equal "$1" "$output"
}

# rows TEXT [OPTION...] SQL: the query returns these rows, such as "1|ann 2|bob".
rows() {
    local output
    output=$(quorlite query -f list "${@:2}") && equal "$1" "${output//$'\n'/ }"
}

# eventually COMMAND...: repeats the command until it succeeds, for up to a minute.
eventually() {
    local deadline=$((SECONDS + 60))
    while ((SECONDS < deadline)); do
        "$@" >/dev/null 2>&1 && return
        sleep 0.2
    done
    "$@"
}
