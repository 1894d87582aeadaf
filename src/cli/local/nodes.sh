# shellcheck shell=bash
# shellcheck disable=SC2154 # common.sh sets the variables.
# Makes, starts, stops and deletes nodes.

## What a node is doing

has_argument() { grep -qszxF -- "$2" "/proc/$1/cmdline"; }

# Prints the pid of a node's daemon, which is the holder of the data directory's lock.
pid() {
    local pid
    holder "$1/data/LOCK" && return 0
    # The open files of another user's process are hidden, but its arguments are not.
    for pid in $(lock_holders); do
        if [ ! -r "/proc/$pid/fd" ] && has_argument "$pid" run && has_argument "$pid" "$(data "$1")"; then
            echo "$pid"
            return 0
        fi
    done
    return 1
}

is_running() { pid "$1" >/dev/null; }
is_member() { [ -f "$(data "$1")/node.json" ]; }
is_founder() { [ -f "$base/founders" ] && [[ ,$(cat "$base/founders"), = *,"$(endpoint "$1")",* ]]; }
# A founder needs no token, so it can always start.
starts_alone() { is_member "$1" || is_founder "$1"; }
node_id() { sed -n 's/^ *"node_id": "\(.*\)",$/\1/p' "$(data "$1")/node.json" 2>/dev/null; }

# is_listed NODE MANAGER: whether the swarm still has this node. It says yes if the manager cannot answer.
is_listed() {
    local ids
    ids=$(skep "$2" node ls --quiet 2>/dev/null) || return 0
    [[ -n $(node_id "$1") && $ids = *"$(node_id "$1")"* ]]
}

# manager_name [EXCEPT]: prints a running manager that has a leader. It asks each node, because nodes can be promoted and demoted.
manager_name() {
    local name role
    for name in $(names); do
        [ "$name" != "${1:-}" ] || continue
        is_running "$name" || continue
        role=$(skep "$name" status --timeout 1s 2>/dev/null | awk '$1 == "role" { print $2 }') || true
        case "$role" in leader | follower) echo "$name" && return 0 ;; esac
    done
    return 1
}

# Prints the leader's name, from the first running node that knows it.
leader_name() {
    local name leader
    if ! may_control; then
        # This read goes on to a manager that has the majority.
        skep m1 node ls --timeout 5s --format '{{.Hostname}} {{.ManagerStatus}}' 2>/dev/null | sed -n 's/ Leader$//p' | grep .
        return
    fi
    for name in $(names); do
        is_running "$name" || continue
        leader=$(skep "$name" status --timeout 1s 2>/dev/null | awk '$1 == "leader" { gsub(/[()]/, "", $3); print $3 }') || continue
        [ -n "$leader" ] && echo "$leader" && return 0
    done
    return 1
}

## Making nodes

# Prints the first two numbers of the addresses of a cluster without machines. A new one avoids those at which another listens.
loopback_network() {
    local name second=0
    name=$(names | sed -n 1p)
    if [ -n "$name" ]; then
        host "$name" | cut -d . -f 1,2
        return
    fi
    # The kernel lists 127.N.10.1 with its bytes reversed.
    while [ "$is_checkout" = no ] && grep -qE "^ *[0-9]+: 010A$(printf %02X "$second")7F:.* 0A " /proc/net/tcp; do
        second=$((second + 1))
    done
    echo "127.$second"
}

# free_port ADDRESS: prints a port that has no listener and is not assigned to another node.
free_port() {
    local candidate
    for _ in $(seq 200); do
        # Stay below the ranges of task ports, published ports and the kernel's ephemeral ports.
        candidate=$((15000 + RANDOM % 5000))
        grep -qsx -- "$candidate" "$base"/[mw]*/port && continue
        is_listening "$1" "$candidate" && continue
        echo "$candidate"
        return
    done
    die "no free port on the loopback"
}

make_node() {
    local name=$1 number=${1#?} host port=4242
    if has_machines; then
        [[ $name = m* ]] || number=$((100 + number))
        host=$(cat "$own/subnet").$number
    else
        if [[ $name = m* ]]; then host=$(loopback_network).10.$number; else host=$(loopback_network).20.$number; fi
        port=$(free_port "$host")
    fi
    mkdir -p "$base/$name"
    echo "$host" >"$base/$name/host"
    echo "$port" >"$base/$name/port"
    # The address must survive a power cut as the node's data does, because its peers have stored it.
    sync "$base/$name/host" "$base/$name/port"
}

# Makes these nodes the founders of a new swarm.
name_founders() {
    local name
    for name in $(names); do
        ! is_member "$name" || refuse "the swarm exists, and has no founders" "begin a new one after \`$self down --wipe\`"
    done
    (($# <= 7)) || misuse "a swarm has at most 7 founders"
    (umask 077 && head -c 32 /dev/urandom | base64 >"$base/founder-secret")
    for name in "$@"; do endpoint "$name"; done | paste -s -d , - >"$base/founders"
}

## Starting

# The flags of `skep run` that `launch` gives to every node.
run_flags=()

recall_flags() { [ ! -f "$own/flags" ] || mapfile -t -d '' run_flags <"$own/flags"; }

# launch NODE FLAG...: starts a daemon, unless it runs, and waits until it has its lock or has ended.
launch() {
    local name=$1 enter=() daemon
    shift
    # This comes first, because an interrupted crash can leave a daemon in a machine without a link.
    ! has_machines || power_on "$name"
    ! is_running "$name" || return 0
    if is_founder "$name"; then
        set -- --founders "$(cat "$base/founders")" --founder-secret-file "$base/founder-secret" "$@"
    fi
    if has_machines; then
        entering "$name"
        # nsenter would stop for good together with a daemon that somebody freezes, and setsid does not.
        enter+=(setsid --fork --wait)
        [ ! -d "$PWD" ] || [[ $PWD = /run/* ]] || enter+=(env -C "$PWD")
    fi
    echo "$SKEP_ENGINE_SOCKET" >"$base/$name/engine"
    detach "$base/$name/log" "${enter[@]}" "$bin" run --data-dir "$(data "$name")" --socket "$(socket "$name")" \
        --listen "$(endpoint "$name")" --name "$name" "${run_flags[@]}" "$@"
    echo $! >"$base/$name/pid"
    if await is_running "$name" && daemon=$(pid "$name"); then echo "$daemon" >"$base/$name/pid"; fi
}

# Waits until a manager is a voter and knows a leader, or until a worker is connected. Returns 1 if the daemon has ended.
wait_ready() {
    local name=$1 patience=30
    ! is_cut "$name" || return 0
    # An empty founder replaces its former member after two minutes.
    if is_founder "$name" && ! is_member "$name"; then patience=180; fi
    local deadline=$((SECONDS + patience)) ready=$'\nrole +(leader|follower|worker)([[:space:]]|$)' asked=0 ask said
    # Fork as little as possible in this loop: a node that replays its log or fetches a snapshot needs the CPU.
    ask=("$bin" status --timeout 1s --socket "$(socket "$name")")
    while ((SECONDS < deadline)); do
        if said=$(exec "${ask[@]}" 2>/dev/null) && [[ $'\n'$said =~ $ready ]]; then
            return 0
        fi
        ((asked++ % 8 > 0)) || is_running "$name" || return 1
        sleep 0.05
    done
    skep "$name" status >&2 || true
    die "$name is not ready after $patience s" \
        "it needs most managers, which \`$as_root up\` starts; \`$self logs $name\` shows its log"
}

die_of_end() {
    note "$(tail -n 5 "$base/$1/log")"
    die "$1 has ended" "see all of its log: $self logs $1"
}

# join NODE MANAGER
join() {
    local role=manager messages
    [[ $1 = m* ]] || role=worker
    # The command advises against a second manager, because it cannot know that a third follows.
    messages=$(umask 077 && skep "$2" token show --role "$role" 2>&1 >"$base/token") || {
        echo "$messages" >&2
        exit 1
    }
    launch "$1" --join "$(endpoint "$2")" --token-file "$base/token"
}

## Stopping

# Sends SIGTERM to the named daemons and waits for them to exit. Sends SIGKILL after 7 s.
stop_daemons() {
    local name pid deadline=$((SECONDS + 7))
    local -A daemons=()
    for name in "$@"; do
        # An interrupted `up` can leave a daemon that has not taken its lock yet.
        pid=$(cat "$base/$name/pid" 2>/dev/null) || true
        while has_argument "$pid" "$(data "$name")" && ! is_running "$name" && ((SECONDS < deadline)); do sleep 0.01; done
        pid=$(pid "$name") || continue
        signal TERM "$pid"
        daemons[$name]=$pid
    done
    for name in "${!daemons[@]}"; do
        pid=${daemons[$name]}
        while ! is_dead "$pid" && ((SECONDS < deadline)); do sleep 0.02; done
        is_dead "$pid" || note "$speaker: $name did not stop in time: kill -9"
        is_dead "$pid" || kill_and_wait "$pid"
    done
    for name in "$@"; do rm -f "$base/$name/pid"; done
}

# Stops the nodes with their tasks, which outlive a daemon. The nodes stop in parallel, since each may wait for a grace period.
stop_nodes() {
    local name pid stopping=()
    stop_daemons "$@"
    for name in "$@"; do need_unlocked "$name" data/LOCK; done
    for name in "$@"; do
        [ -d "$(data "$name")/shim" ] || continue
        [ -x "$bin" ] || prepare_binary
        if ! has_machines; then
            "$bin" shim --stop --data-dir "$(data "$name")" &
        elif machine_pid "$name" >/dev/null; then
            in_machine "$name" "$bin" shim --stop --data-dir "$(data "$name")" &
        else
            continue
        fi
        stopping+=($!)
    done
    for pid in "${stopping[@]}"; do
        wait "$pid" || die "the tasks of a node did not stop" "kill them with \`$self crash NODE\`"
    done
    if has_machines; then
        for name in "$@"; do power_off "$name"; done
    fi
    for name in "$@"; do need_unlocked "$name" machine data/shim/lock; done
}

# need_unlocked NODE FILE...: `holder` misses a process of another container, or one that has come through a bind mount. So a
# node counts as stopped only once its locks can be taken. That can fail a daemon that is starting, which is right here.
need_unlocked() {
    local file
    for file in "${@:2}"; do
        [ ! -f "$base/$1/$file" ] || flock -w 3 "$base/$1/$file" true ||
            die "$1 still runs, and this command cannot find its processes" \
                "stop it from where it was started, with the same SKEP_CLUSTER_DIR"
    done
}

# A process and its descendants.
process_tree() {
    { grep -s '^PPid:' /proc/[0-9]*/status || true; } | awk -F '[/\t]' -v root="$1" '
        { children[$NF] = children[$NF] " " $3 }
        function walk(pid,    list, n) { print pid; for (n = split(children[pid], list, " "); n > 0; n--) walk(list[n]) }
        END { walk(root) }' | sort -n
}

kill_tree() {
    local pid tree='' before=none
    # Stopped processes cannot fork, so the list is complete once it no longer grows.
    while [ "$tree" != "$before" ]; do
        before=$tree
        tree=$(process_tree "$1")
        for pid in $tree; do kill -STOP "$pid" 2>/dev/null || true; done
    done
    for pid in "$1" $tree; do kill -KILL "$pid" 2>/dev/null || true; done
    for pid in $tree; do kill_and_wait "$pid"; done
}

# The containers of an engine are no descendants of the shim.
kill_containers() {
    local engine id
    engine=$(cat "$base/$1/engine" 2>/dev/null) && [ "$engine" != none ] || return 0
    need curl:curl
    local ask=(curl -fs --max-time 10 --unix-socket "${engine#unix://}")
    for id in $("${ask[@]}" -G --data-urlencode "filters={\"label\":[\"com.docker.swarm.node.id=$(node_id "$1")\"]}" \
        http://localhost/containers/json | grep -oE '"Id":"[0-9a-f]{64}"' | cut -d '"' -f 4); do
        "${ask[@]}" -X POST "http://localhost/containers/$id/kill" >/dev/null || true
    done
}

# Kills all that a node runs. Returns 1 if nothing ran.
crash() {
    local pid found=1
    if machine_pid "$1" >/dev/null; then
        power_off "$1"
        found=0
    fi
    # Kill the daemon first, or it would start another shim.
    if pid=$(pid "$1"); then
        kill_and_wait "$pid"
        found=0
    fi
    if pid=$(holder "$1/data/shim/lock"); then
        kill_tree "$pid"
        found=0
    fi
    kill_containers "$1"
    rm -f "$base/$1/pid"
    return "$found"
}

# Kills the nodes whose directory somebody has deleted, as `cargo clean` does.
end_orphans() {
    local path name
    while read -r _ path; do
        name=${path#"$base"/}
        [[ $name =~ ^([mw][0-9]+)/(machine|data/LOCK|data/shim/lock)$ ]] || continue
        name=${BASH_REMATCH[1]}
        if [ ! -s "$base/$name/port" ] && crash "$name"; then note "$name still ran without its directory, and was killed"; fi
    done <<<"$(held_files)"
}

delete_node() {
    local path=${base:?}/$1
    # Check for mounts here, because `rm --one-file-system` would enter a bind mount of the same disk.
    # mountinfo escapes a space as \040.
    if grep -qF -e " ${path// /\\040} " -e " ${path// /\\040}/" <(cut -d' ' -f4-6 /proc/self/mountinfo); then
        die "a file system is mounted in $path" "unmount it, and repeat the command"
    fi
    # The data goes first, so that an interrupt leaves a node that the next attempt finds.
    rm -rf -- "$path/data" "$path"
}
