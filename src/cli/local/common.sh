# shellcheck shell=bash
# shellcheck disable=SC2034,SC2119,SC2120 # The other parts read these variables, and pass those arguments.
# A swarm on this machine. The script is this file, network.sh, nodes.sh, faults.sh and commands.sh, and then `main "$@"`.
# This part has the settings, the messages, and the cluster's directory:
#
#   NAME/data, log, host, port   a node's data directory, its log and its address
#   NAME/machine, machine.log    the lock and the log of its machine's first process
#   NAME/cut                     a mark while it is cut off
#   cluster.d/subnet             the first three numbers of the machines' addresses; only a cluster of machines has it
#   cluster.d/flags, context     the flags of `skep run` for all nodes, and the key of the user `local`
#
# Nothing here records what runs. The kernel says that: a process is known by the lock that it holds, and links and rules by
# names that follow from the directory's path. So a reboot, an interrupt or a deleted directory leaves no wrong record.
set -euo pipefail

# scripts/cluster changes these five, and `prepare_binary`.
self='skep local'
speaker=skep
bin=${SKEP_BIN:-skep}
base=${SKEP_CLUSTER_DIR:-}
# Scripts rely on a checkout's cluster. It has the addresses 127.0.*.* unless `--machines` is given, and may run an old release.
is_checkout=no

json=no

# Makes sure that $bin can be run.
prepare_binary() { :; }

# Completes the settings. The default directory is the same with and without sudo, so it cannot follow XDG_STATE_HOME.
set_up() {
    home=${HOME:-}
    [ "$EUID" = 0 ] || unset SUDO_UID
    [ -z "${SUDO_UID:-}" ] || home=$(getent passwd "$SUDO_UID" | cut -d : -f 6) || true
    [ -n "$base$home" ] || die "there is no home directory for the cluster" "name a directory in SKEP_CLUSTER_DIR"
    given_base=$(realpath -ms -- "${base:-$home/.local/state/skep-local}")
    base=$(realpath -m -- "${base:-$given_base}")
    # The user may keep files beside the nodes, also one named `flags` or `resolv.conf`.
    own=$base/cluster.d
    as_root="sudo ${SKEP_CLUSTER_DIR:+SKEP_CLUSTER_DIR=$(printf %q "$base") }$self"
    cluster_id=$(printf %s "$base" | sha256sum | cut -c 1-6)
    callers_path=$PATH
    PATH=$PATH:/usr/sbin:/sbin
    unset SKEP_SOCKET SKEP_DATA_DIR SKEP_CONTEXT
    export SKEP_ENGINE_SOCKET=${SKEP_ENGINE_SOCKET:-none}
    if [[ $SKEP_ENGINE_SOCKET = none && $EUID = 0 && -n $(type -P runc crun) ]]; then
        export SKEP_CONTAINERS=${SKEP_CONTAINERS:-builtin}
    fi
    # The user who has typed sudo must be able to read the addresses.
    [ -z "${SUDO_UID:-}" ] || umask 022
}

## Messages

# Progress and notes are for people, and go to standard error.
note() { [ "$json" = yes ] || printf '%s\n' "$*" >&2; }

warn() {
    note "$speaker: warning: $1"
    [ "$json" = no ] || printf '{"warning":%s}\n' "$(json_text "$1")" >&2
}

# die MESSAGE [HINT [EXIT-CODE]]
die() {
    local code=${3:-1} codes=([1]=Internal [2]=InvalidArgument [3]=FailedPrecondition [4]=Unavailable [7]=Failed)
    note "$speaker: $1"
    [ -z "${2:-}" ] || note "hint: $2"
    if [ "$json" = yes ]; then
        printf '{"code":"%s","message":%s,"hint":%s}\n' "${codes[code]}" "$(json_text "$1")" "$(json_text "${2:-}")" >&2
    fi
    # scripts/cluster has always exited with 1, except for the verdict of `faults`.
    [[ $is_checkout = no || $code = 7 ]] || code=1
    exit "$code"
}

# misuse MESSAGE [HINT]: exits because of a wrong argument.
misuse() { die "$1" "${2:-}" 2; }

# refuse MESSAGE HINT: exits before anything has changed.
refuse() { die "$1" "$2" 3; }

json_text() {
    local text=${1//\\/\\\\}
    text=${text//\"/\\\"}
    text=${text//$'\n'/\\n}
    printf '"%s"' "${text//[[:cntrl:]]/ }"
}

# Prints the JSON objects on standard input, one to a line, as an array.
json_array() { awk 'BEGIN { printf "[" } { printf "%s\n  %s", (NR > 1 ? "," : ""), $0 } END { print (NR ? "\n]" : "]") }'; }

# need PROGRAM:PACKAGE...: exits if a program is missing.
need() {
    local entry
    for entry; do
        type -P "${entry%:*}" >/dev/null || die "${entry%:*} is not installed" "install the package ${entry#*:}"
    done
}

## The cluster's directory

# names [m|w]: lists the existing nodes in numerical order, optionally only those with that prefix.
names() {
    local dir
    for dir in "$base"/[mw]*; do
        if [[ ${dir##*/} == "${1:-}"* && -s $dir/port ]]; then echo "${dir##*/}"; fi
    done | sort -V
}

need_cluster() { [ -n "$(names)" ] || refuse "there is no cluster in $base" "start one with \`$as_root up\`"; }

need_node() {
    [ -n "$1" ] || misuse "name a node" "\`$self status\` lists them"
    need_cluster
    [[ $1 != */* && -s $base/$1/port ]] || refuse "there is no node $1" "the nodes are $(names | xargs)"
}

data() { echo "$base/$1/data"; }
socket() { echo "$base/$1/data/skep.sock"; }
# A node without a `host` file listens on 127.0.0.1.
host() { cat "$base/$1/host" 2>/dev/null || echo 127.0.0.1; }
endpoint() { echo "$(host "$1"):$(cat "$base/$1/port")"; }
has_machines() { [ -s "$own/subnet" ]; }

# Whether the caller's own user has made the nodes.
is_owner() {
    local name
    name=$(names | sed -n 1p)
    [[ -z $name || -O $base/$name ]]
}

may_control() { [ "$EUID" = 0 ] || is_owner; }

# Exits if a third user could replace the cluster's files, and so make root run or overwrite whatever they like.
check_directory() {
    local path paths=("$own" "$base"/[mw][0-9]*) user strangers=()
    [[ $EUID = 0 && $is_checkout = no ]] || return 0
    for path in "$given_base" "$base"; do
        while [ -n "$path" ]; do
            paths+=("$path")
            path=${path%/*}
        done
    done
    # In a container, root's home or the root directory may belong to the user who has started it.
    for user in 0 "${SUDO_UID:-0}" $(stat -Lc %u / "$home" 2>/dev/null); do strangers+=(! -uid "$user"); done
    path=$(find "${paths[@]}" -maxdepth 0 \( "${strangers[@]}" -o -type d -perm -o+w ! -perm -1000 \) -print -quit 2>/dev/null) || true
    [ -z "$path" ] || refuse "root keeps no cluster in $given_base, because another user can change $path" \
        "name another directory in SKEP_CLUSTER_DIR, or run the command as that user"
}

# Exits if sudo has dropped the caller's SKEP_CLUSTER_DIR. The command would act on another cluster, and might wipe it.
check_sudo() {
    local meant
    [[ -n ${SUDO_UID:-} && -z ${SKEP_CLUSTER_DIR:-} && $is_checkout = no ]] || return 0
    meant=$(grep -zs -m 1 '^SKEP_CLUSTER_DIR=.' "/proc/$PPID/environ" | tr -d '\0') || return 0
    refuse "sudo has not passed on SKEP_CLUSTER_DIR" "run \`sudo SKEP_CLUSTER_DIR=$(printf %q "${meant#*=}") $self $*\`"
}

# Whether the directory holds a cluster, or what an interrupt has left of one.
is_cluster() { [[ -d $own || -n $(names) ]]; }

# skep NODE ARGUMENT...: runs a command on a node. Whoever may not use the node's socket asks the swarm instead.
skep() {
    if may_control; then
        "$bin" "${@:2}" --socket "$(socket "$1")"
    else
        SKEP_CONTEXT=$(cat "$own/context") "$bin" "${@:2}"
    fi
}

# Runs a command as the user who has typed sudo.
as_caller() {
    if [ -n "${SUDO_UID:-}" ]; then
        HOME=$home USER=${SUDO_USER:-} LOGNAME=${SUDO_USER:-} \
            setpriv --reuid "$SUDO_UID" --regid "${SUDO_GID:-$SUDO_UID}" --init-groups "$@"
    else
        "$@"
    fi
}

# Waits until no other command starts or removes nodes. A process that outlives the command must close descriptor 8.
lock_cluster() {
    [ -d "$base" ] || return 0
    exec 8<"$base"
    flock -n 8 && return
    note "waiting for another command on this cluster"
    flock 8
}

## Processes

# Lists the processes that hold a lock. The kernel's list can skip a line while it changes, so it is read twice.
lock_holders() { awk '$2 == "FLOCK" && $4 == "WRITE" && $5 > 0 && !seen[$5]++ { print $5 }' /proc/locks /proc/locks; }

# Prints "PID PATH" for each file that such a process has open, also if the file was deleted.
held_files() {
    local pid dirs=()
    for pid in $(lock_holders); do dirs+=("/proc/$pid/fd"); done
    ((${#dirs[@]} > 0)) || return 0
    { find "${dirs[@]}" -maxdepth 1 -type l -printf '%h %l\n' 2>/dev/null || true; } |
        sed 's|^/proc/\([0-9]*\)/fd|\1|; s| (deleted)$||'
}

# holder FILE: prints the process that holds a lock in the cluster's directory. Taking the lock to test it could make a
# starting daemon fail.
holder() {
    held_files | WANTED=$(realpath -m -- "$base/$1" 2>/dev/null) awk '
        !found && substr($0, length($1) + 2) == ENVIRON["WANTED"] { found = 1; print $1 }
        END { exit !found }'
}

# Requires a zombie with no other threads. The last thread holds its locks until the kernel has freed the process's memory,
# which can be slow.
is_dead() {
    [ -d "/proc/$1" ] || return 0
    [ "$(grep -cE '^(State:[[:space:]]*Z|Threads:[[:space:]]*1$)' "/proc/$1/status" 2>/dev/null)" = 2 ]
}

# signal NAME PID
signal() { kill "-$1" "$2" 2>/dev/null || is_dead "$2" || die "cannot stop process $2 of another user" "use \`$as_root\`"; }

kill_and_wait() {
    signal KILL "$1"
    until is_dead "$1"; do sleep 0.01; done
}

# detach LOG COMMAND...: starts a command in a new session, which Ctrl-C in this terminal does not reach. Its pid is in $!.
detach() {
    setsid nohup "${@:2}" >>"$1" 2>&1 </dev/null 8<&- &
    # The shell would report the process when it is killed.
    disown
}

# await COMMAND...: waits until the command succeeds. Fails if the process of the last `detach` ends first, or after a minute.
await() {
    local deadline=$((SECONDS + 60))
    until "$@" >/dev/null; do
        if is_dead $! || ((SECONDS >= deadline)); then return 1; fi
        sleep 0.01
    done
}

is_listening() { (exec 3<>"/dev/tcp/$1/$2") 2>/dev/null; }
