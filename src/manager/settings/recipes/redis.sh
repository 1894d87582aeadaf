# shellcheck shell=sh

family=redis
! command -v valkey-cli >/dev/null || family=valkey

ask() { "$family-cli" -h 127.0.0.1 -p "$port" "$@" </dev/null; }
# Prints a field of the command INFO.
info() { ask info "$1" | tr -d '\r' | sed -n "s/^$2://p"; }
config() { ask config get "$1" | sed -n 2p; }

# Prints the value of an option of the server, from its arguments or from a file that they name. The arguments may be a
# script, in which the value is a variable or the contents of a file.
# shellcheck disable=SC2016 # The dollars are for sed.
option() {
    arguments=$(printf '%s\n' "${SKEP_TASK_ARGUMENTS:-}" "${VALKEY_EXTRA_FLAGS:-}")
    value=$(printf '%s\n' "$arguments" | sed -n "/^--$1\$/{n;p;}")
    if [ -z "$value" ]; then
        files=$(printf '%s\n' "$arguments" | tr ' ' '\n' | grep '^/.*\.conf$')
        value=$({
            # shellcheck disable=SC2086 # Each word is a path.
            [ -z "$files" ] || sed -n "s/^$1  *//p" $files
            printf '%s\n' "$arguments" | sed -n "s/.*--$1  *//p"
        } | sed -n -e '$!d' -e 's/^"\([^"]*\)".*/\1/p;t' -e "s/^'\\([^']*\\)'.*/\\1/p;t" -e 's/^\($([^)]*)\).*/\1/p;t' -e 's/ .*//;p')
        case $value in
        '$(cat '*')') file=${value#'$(cat '} && value=$(cat "${file%')'}") ;;
        '$'*) value=$(printenv "$(printf %s "$value" | sed 's/^${\{0,1\}\([A-Za-z0-9_]*\).*/\1/')") ;;
        esac
    fi
    printf %s "$value"
}

login() {
    port=$(option port)
    port=${port:-6379}
    known=${REDISCLI_AUTH:-${VALKEYCLI_AUTH:-}}
    unset REDISCLI_AUTH VALKEYCLI_AUTH
    why=$(ask ping 2>&1)
    for password in "$(option requirepass)" "$(setting VALKEY_PASSWORD REDIS_PASSWORD)" "$known"; do
        case $why in *NOAUTH*) ;; *) break ;; esac
        [ -n "$password" ] || continue
        export REDISCLI_AUTH="$password" VALKEYCLI_AUTH="$password"
        why=$(ask ping 2>&1)
    done
    [ "$why" = PONG ] && why="the server is still loading its data" && [ "$(info persistence loading)" = 0 ]
}

# Whether the server was told to keep nothing on disk. A file would then bring stale keys back at its next start.
is_cache() { [ "$(info persistence aof_enabled)" = 0 ] && [ "$(ask config get save)" = save ]; }

await_children() {
    while ask info persistence | grep -Eq '^(rdb_bgsave_in_progress|aof_rewrite_in_progress|aof_rewrite_scheduled):1'; do
        sleep 0.2
    done
}

# The append-only file already has each write that was acknowledged.
flush() {
    if is_cache || [ "$(info persistence aof_enabled)" = 1 ] || [ "$(info persistence rdb_changes_since_last_save)" = 0 ]; then
        return 0
    fi
    # A snapshot that is under way lacks the latest writes.
    answer="in progress"
    while [ "${answer#*in progress}" != "$answer" ]; do
        await_children
        answer=$(ask bgsave 2>&1)
    done
    case $answer in *started*) ;; *) fail "BGSAVE has failed: $answer" ;; esac
    await_children
    [ "$(info persistence rdb_last_bgsave_status)" = ok ] || fail "BGSAVE has failed; the service's log says why"
}

# Creates $scratch beside the data, where there is room and the right to write.
make_scratch() {
    directory=$(config dir)
    scratch=${directory:-/data}/.skep-$1
    rm -rf "$scratch" && mkdir -m 700 "$scratch" || exit 1
    trap '[ -z "${helper:-}" ] || { kill -9 "$helper"; wait "$helper"; } 2>/dev/null; rm -rf "$scratch"' EXIT
}

# Before Redis 7, redis-cli cannot write a snapshot to a pipe.
dump() {
    make_scratch dump
    ask --rdb "$scratch/dump.rdb" >&2 && cat "$scratch/dump.rdb"
}

# A running server takes a snapshot only from a primary. So a second server opens the dump, and the first copies it.
load() {
    make_scratch load
    cat >"$scratch/dump.rdb" || exit 1
    source_port=$((port == 16378 ? 16377 : 16378))
    set -- --bind 127.0.0.1 --port $source_port --dir "$scratch" --save '' --repl-diskless-sync-delay 0
    databases=$(config databases)
    for module in $(ask module list | sed -n '/^path$/{n;/^\//p;}'); do set -- "$@" --loadmodule "$module"; done
    # A replica always sends this password, and gives up if its primary wants none.
    escaped=$(config masterauth | tr -d '\n' | od -An -v -tx1 | tr -d '\n' | sed 's/  */\\x/g')
    printf 'requirepass "%s"\n' "$escaped" >"$scratch/conf"
    "$family-server" "$scratch/conf" "$@" --databases "${databases:-16}" >"$scratch/log" 2>&1 &
    helper=$!
    answer=$(ask replicaof 127.0.0.1 $source_port 2>&1)
    case $answer in OK*) ;; *) fail "REPLICAOF has failed: $answer" ;; esac
    idle=0
    until [ "$(info replication master_link_status)" = up ]; do
        case $("$family-cli" -p $source_port ping 2>/dev/null)$(info replication master_sync_in_progress) in
        PONG0 | NOAUTH*0) idle=$((idle + 1)) ;;
        esac
        if ! kill -0 $helper 2>/dev/null || [ $idle -gt 300 ]; then
            ask replicaof no one >/dev/null
            fail "the server has not taken the dump: $(tail -n 5 "$scratch/log")"
        fi
        sleep 0.2
    done
    [ "$(ask replicaof no one)" = OK ] || fail "the server stays a replica"
    await_children
    is_cache || [ "$(ask save)" = OK ] || fail "SAVE has failed; the service's log says why"
}

# Leaves out the keys that expire, and all keys of a cache. The digits 0 to 9 are 30 to 39 in hexadecimal.
count() {
    ! is_cache || return 0
    ask info keyspace | sed -n 's/^db\([0-9]*\):keys=\([0-9]*\),expires=\([0-9]*\).*/\1 \2 \3/p' |
        while read -r number keys expiring; do
            echo "$(echo "$number" | sed 's/./3&/g')::$((keys - expiring))"
        done
}
