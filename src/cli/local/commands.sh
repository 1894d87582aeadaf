# shellcheck shell=bash
# shellcheck disable=SC2154,SC2034 # The parts share the variables of common.sh.
# The commands.

## up

up() {
    local managers='' workers='' example=yes founders=no machines=no is_new=no flags=() wanted=() first name
    while [ $# -gt 0 ]; do
        case "$1" in
            --workers)
                [ $# -gt 1 ] || misuse "--workers takes a number"
                workers=$2
                shift
                ;;
            --founders) founders=yes ;;
            --machines) machines=yes ;;
            --no-example) example=no ;;
            --)
                flags=("${@:2}")
                break
                ;;
            -*) misuse "up does not know $1" "$self up [N] [--workers W] [--founders] [--machines] [--no-example] [-- FLAGS]" ;;
            *)
                [ -z "$managers" ] || misuse "up takes one number of managers" "$self up [N] [--workers W]"
                managers=$1
                ;;
        esac
        shift
    done
    for name in $managers $workers; do
        [[ $name =~ ^[0-9]{1,2}$ ]] || misuse "$name is not a number from 0 to 99"
    done
    [[ ! $managers =~ ^0+$ ]] || misuse "a swarm has at least one manager"
    prepare_binary
    # The directories above the cluster's belong to the user, also under sudo.
    as_caller mkdir -p "$(dirname "$base")" 2>/dev/null || true
    mkdir -p "$base"
    # Another user may have made the directory just now.
    check_directory
    lock_cluster
    # A wipe would take the user's own `m1` or `token` for the cluster's.
    if [[ $is_checkout = no && -n $(find "$base" -mindepth 1 -maxdepth 1 ! -name lost+found) ]] && ! is_cluster; then
        refuse "$base holds other files" "name a new or empty directory in SKEP_CLUSTER_DIR"
    fi
    mkdir -p "$own"
    end_orphans
    [ -n "$(names)" ] || is_new=yes
    choose_kind "$machines"
    remember_flags "${flags[@]}"
    [[ -n $managers || -n $(names m) ]] || managers=3
    want m "$managers" managers
    [[ $founders = no || -f $base/founders ]] || name_founders "${wanted[@]}"
    want w "$workers" workers
    ! has_machines || connect_host
    start_all "${wanted[@]}"

    first=$(manager_name) || die "no manager has a leader" "\`$self status\` shows which nodes run"
    # The links between the machines never leave this one, so they need no WireGuard.
    if [ "$is_new" = yes ] && has_machines; then
        skep "$first" cluster update --encrypt-traffic=false >/dev/null || die "cannot turn off the encryption of traffic"
    fi
    # Only root can make a key, so the caller of sudo could not get one later.
    if [[ -n ${SUDO_UID:-} || -f $own/context ]]; then
        # An old release has no users.
        if [ "$is_checkout" = yes ]; then (renew_context "$first") 2>/dev/null || true; else renew_context "$first"; fi
    fi
    ! has_machines || serve_sites "$first"
    if [ -n "$(names w)" ]; then skep "$first" node ls; else skep "$first" members; fi
    [ "$example" = no ] || start_example "$first"
    next_steps "$first"
}

# choose_kind ASKED: decides whether a new cluster has machines, and refuses an existing one that the caller cannot have meant.
choose_kind() {
    local asked=$1 subnet
    if [ -n "$(names)" ]; then
        if ! has_machines && { [ "$asked" = yes ] || ! is_owner; }; then
            refuse "the cluster in $base was made without machines" "delete it with \`$self down --wipe\`, and repeat this command"
        fi
        return
    fi
    forget_settings
    # An engine's containers are in the host's network, where a machine cannot connect them.
    if [ "$asked" = yes ]; then
        [ "$EUID" = 0 ] || refuse "machines need root" "run \`$as_root up --machines\`"
        [ "$SKEP_ENGINE_SOCKET" = none ] || refuse "machines cannot use the host's engine" "unset SKEP_ENGINE_SOCKET"
    elif [[ $is_checkout = yes || $EUID != 0 || $SKEP_ENGINE_SOCKET != none ]]; then
        return
    elif ! unshare --net --mount true 2>/dev/null; then
        warn "root may not create namespaces here, so the nodes get loopback addresses"
        return
    fi
    need ip:iproute2 nft:nftables
    subnet=$(free_subnet)
    echo "$subnet" >"$own/subnet"
    sync "$own/subnet"
}

forget_settings() { rm -f -- "$own"/{subnet,flags,context,context.flags,https,resolv.conf,path/skep}; }

remember_flags() {
    local name
    recall_flags
    [[ $# -gt 0 && $* != "${run_flags[*]}" ]] || return 0
    for name in $(names); do
        ! is_running "$name" || refuse "$name runs with other flags" "stop the cluster with \`$self down\`, and repeat this command"
    done
    printf '%s\0' "$@" >"$own/flags"
    run_flags=("$@")
}

# want m|w COUNT WORD: adds that many nodes to the caller's `wanted`, and makes those that are missing. An empty count means all.
want() {
    local existing number=0 count
    mapfile -t existing < <(names "$1")
    # Force base 10, or bash rejects 08 as invalid octal.
    count=$((10#${2:-${#existing[@]}}))
    if ((count < ${#existing[@]})); then
        note "the cluster keeps its ${#existing[@]} $3, and this starts only $count; \`$self rm NODE\` removes one"
    fi
    while (($(names "$1" | wc -l) < count)); do
        number=$((number + 1))
        [ -s "$base/$1$number/port" ] || make_node "$1$number"
    done
    mapfile -t existing < <(names "$1")
    wanted+=("${existing[@]:0:count}")
}

start_all() {
    local name members=() ended=() first
    # Start all existing members before waiting for any: none is ready until a majority runs.
    for name in "$@"; do
        starts_alone "$name" || continue
        launch "$name"
        members+=("$name")
    done
    for name in "${members[@]}"; do
        wait_ready "$name" || ended+=("$name")
    done
    first=$(manager_name) || first=''
    for name in "${ended[@]}"; do
        if [ -z "$first" ] || ! is_member "$name" || is_listed "$name" "$first"; then die_of_end "$name"; fi
        note "$name was removed from the swarm, and stays stopped; \`$self rm $name\` deletes it"
    done
    for name in "$@"; do
        ! is_member "$name" || continue
        if [ -n "$first" ]; then join "$name" "$first"; else launch "$name"; fi
        wait_ready "$name" || die_of_end "$name"
        first=${first:-$name}
    done
}

# renew_context MANAGER: gives the user `local` a new key, unless the one that it has works and names all managers.
renew_context() {
    local name flags=(--ttl 3650d) line
    for name in $(names m | sed -n 1,32p); do flags+=(--manager "$(endpoint "$name")"); done
    if [ "$(cat "$own/context.flags" 2>/dev/null)" = "${flags[*]}" ] &&
        SKEP_CONTEXT=$(cat "$own/context") "$bin" members --timeout 3s >/dev/null 2>&1; then
        return
    fi
    # Terminals that have the former key go on working for a week.
    line=$(skep "$1" user add local --role admin "${flags[@]}" 2>/dev/null ||
        skep "$1" user renew local --overlap 7d "${flags[@]}" 2>/dev/null) ||
        die "cannot make a key for the user local" "\`$self status\` shows whether the swarm has a leader"
    mkdir -p "$own"
    rm -f "$own/context"
    (umask 077 && echo "$line" >"$own/context")
    echo "${flags[*]}" >"$own/context.flags"
    [ -z "${SUDO_UID:-}" ] || chown "$SUDO_UID" "$own/context"
}

# Turns on HTTPS once, so that it stays off after `skep https disable`.
serve_sites() {
    type -P haproxy >/dev/null || return 0
    if [ ! -f "$own/https" ] && skep "$1" https enable --detach >/dev/null 2>&1; then touch "$own/https"; fi
    serve_localhost
}

has_example() { skep "$1" service inspect hello >/dev/null 2>&1; }

start_example() {
    if [ -z "$(skep "$1" service ls --quiet)" ]; then
        "$bin" service create --socket "$(socket "$1")" --detach --name hello --replicas 3 --restart-delay 1s \
            --update-monitor 1s --env GREETING=hello \
            host /bin/sh -c 'while echo "$GREETING from $SKEP_NODE_NAME"; do sleep 5; done' >/dev/null ||
            die "the nodes run, but the example service was refused" "leave it out with --no-example"
    fi
    has_example "$1" || return 0
    echo
    # The user may have changed the example so that it cannot converge. That must not fail `up`.
    skep "$1" service wait hello --quiet --timeout 30s || true
    skep "$1" service ps hello --filter desired-state=running
}

next_steps() {
    local control=$self
    [ -z "${SUDO_UID:-}" ] || control=$as_root
    printf '\nPublished ports are at the addresses of the nodes, such as http://%s:PORT.\n' "$(host "$1")"
    if ! has_machines; then
        echo "These nodes share one network. A Compose project needs the machines of \`sudo skep local up\`."
    else
        [ -n "$(type -P runc crun)" ] || echo "Containers need the package crun. Install it, and run \`down\` and \`up\`."
        if serves_localhost; then
            echo "A site with a name such as shop.localhost opens in this machine's browser."
        elif type -P haproxy >/dev/null; then
            echo "Port 443 of localhost is taken. To open a site, give its name that address in /etc/hosts."
        else
            echo "Sites need the package haproxy. Install it, and repeat this command."
        fi
    fi
    printf '\nTry:\n  eval "%s(%s env)"\n' '$' "${as_root#sudo }"
    if has_machines; then
        echo "  skep up    # in the directory of a Compose project"
        echo "  $control faults"
    elif has_example "$1"; then
        cat <<END
  skep service logs hello
  skep service scale hello=6
  skep service update --env-add GREETING=hi hello
  $control crash $(names | tail -n 1)    # its tasks move when it has missed six heartbeats: 30 s
  skep service ps hello
END
    else
        cat <<END
  skep service create --name nap --replicas 3 host sleep 1000
  $control kill $(leader_name || echo "$1")
  $self status
END
    fi
    echo "  $control down"
    if [ "$is_checkout" = yes ] && ! has_machines; then
        printf '\nIn place of the first line, these point skep at %s alone:\n' "$1"
        printf '  export SKEP_SOCKET=%q\n  export PATH=%q:%s\n' "$(socket "$1")" "${bin%/*}" "\$PATH"
    fi
}

## The other commands

down() {
    local all=() name
    case "$*" in
        '' | --wipe) ;;
        *) misuse "down takes --wipe only" "one node alone: $self stop NODE" ;;
    esac
    lock_cluster
    mapfile -t all < <(names)
    end_orphans
    end_localhost
    stop_nodes "${all[@]}"
    disconnect_host
    [ "$*" = --wipe ] || return 0
    if ! is_cluster; then
        rmdir -- "$base" 2>/dev/null || true
        return
    fi
    # Remove only the cluster's files: SKEP_CLUSTER_DIR may hold others. An interrupted `up` can leave a node without a port.
    for name in "${all[@]}"; do delete_node "$name"; done
    for name in "$base"/[mw]{[0-9],[0-9][0-9]}; do
        [ -f "$name/host" ] || continue
        rm -f -- "$name"/{host,port}
        rmdir -- "$name" 2>/dev/null || true
    done
    forget_settings
    rm -f -- "$base"/{token,founders,founder-secret} "$own"/localhost.{cfg,lock,log}
    rmdir -- "$own/path" "$own" "$base" 2>/dev/null || true
    [ "$is_checkout" = yes ] || note "deleted the cluster in $base"
}

start() {
    local name=$1
    shift
    [ "${1:-}" != -- ] || shift
    starts_alone "$name" || refuse "$name is not a member yet" "$self up"
    if [ $# -gt 0 ] && is_running "$name"; then
        refuse "$name is running, so it cannot take these flags" "stop it first with \`$self stop $name\`"
    fi
    prepare_binary
    lock_cluster
    [ $# -gt 0 ] || recall_flags
    ! has_machines || connect_host
    launch "$name" "$@"
    # This node may need another, which somebody starts meanwhile.
    exec 8<&-
    wait_ready "$name" || die_of_end "$name"
}

remove() {
    local name=$1 manager volumes
    lock_cluster
    [ "$(names m)" != "$name" ] || refuse "$name is the only manager" "delete the cluster with \`$self down --wipe\`"
    manager=$(manager_name "$name") || die "no other manager has a leader" "start the cluster with \`$self up\`"
    if is_member "$name" && is_listed "$name" "$manager"; then
        volumes=$(skep "$manager" volume ls --format '{{.Node}} {{.Name}}' | sed -n "s/^$name //p" | xargs)
        [ -z "$volumes" ] || refuse "$name has the only copy of these volumes: $volumes" \
            "move them with \`skep volume move\`, or give them up with \`skep node rm --force $name\`, and repeat this command"
        skep "$manager" node rm --force --wait --timeout 60s "$(node_id "$name")" >/dev/null
    fi
    stop_nodes "$name"
    delete_node "$name"
    [ ! -f "$own/context" ] || renew_context "$manager"
    ! has_machines || serve_localhost
}

print_env() {
    local manager line='unset SKEP_SOCKET SKEP_DATA_DIR; export'
    need_cluster
    if [ ! -s "$own/context" ] && may_control; then
        manager=$(manager_name) || die "no manager has a leader" "start the cluster with \`$self up\`"
        renew_context "$manager"
    fi
    [ -r "$own/context" ] || refuse "the cluster belongs to another user" "run \`$as_root env\`"
    # The binary may be outside of the PATH, or have another name.
    if [ ! "$(PATH=$callers_path type -P skep)" -ef "$bin" ]; then
        if [ "${bin##*/}" = skep ]; then
            line+=" PATH=$(printf %q "$(realpath -s "${bin%/*}")"):\"\$PATH\""
        elif mkdir -p "$own/path" 2>/dev/null && ln -sf "$(realpath -s "$bin")" "$own/path/skep"; then
            line+=" PATH=$(printf %q "$own/path"):\"\$PATH\""
        fi
    fi
    echo "$line SKEP_CONTEXT=$(cat "$own/context")"
}

status() {
    local name pid state manager
    if [ "$json" = yes ]; then
        for name in $(names); do
            if pid=$(pid "$name"); then state=running; else state=stopped; fi
            printf '{"name":"%s","state":"%s","cut":%s,"pid":%s,"ip":"%s","address":"%s","socket":%s}\n' "$name" "$state" \
                "$(is_cut "$name" && echo true || echo false)" "${pid:-null}" "$(host "$name")" "$(endpoint "$name")" \
                "$(json_text "$(socket "$name")")"
        done | json_array
        return
    fi
    printf '%-6s %-8s %-8s %-20s %s\n' NAME STATE PID ADDRESS SOCKET
    for name in $(names); do
        if ! pid=$(pid "$name"); then state=stopped; elif is_cut "$name"; then state='cut'; else state=running; fi
        printf '%-6s %-8s %-8s %-20s %s\n' "$name" "$state" "${pid:--}" "$(endpoint "$name")" "$(socket "$name")"
    done
    if ! may_control; then
        [ -r "$own/context" ] && [ -n "$(for name in $(names m); do pid "$name" || true; done)" ] || return 0
        echo
        # `members` shows the view of any manager, also of one that is cut off. `node ls` seeks the majority.
        skep m1 node ls --timeout 5s 2>/dev/null || skep m1 members
        return
    fi
    for manager in $(manager_name) $(names); do
        is_running "$manager" || continue
        echo
        skep "$manager" members
        if [ -n "$(names w)" ]; then
            echo
            skep "$manager" node ls --stale
        fi
        return
    done
}

need_machines() {
    need_cluster
    has_machines || refuse "the nodes of this cluster share one network, which cannot be cut" \
        "delete it with \`$self down --wipe\`, and start machines with \`sudo skep local up\`"
    has_link "$(bridge)" || refuse "the cluster is stopped" "start it with \`$as_root up\`"
}

# Only scripts/cluster can pass an unknown command, and it has `usage`.
main() {
    local command name pid
    # Without a trap, bash goes on if Ctrl-C meets a command that is just ending by itself.
    trap 'exit 130' INT
    if [ "${1:-}" = --json ]; then
        json=yes
        shift
    fi
    command=${1:-}
    [ $# -eq 0 ] || shift
    if [[ $command =~ ^(status|faults)$ && ${1:-} = --json ]]; then
        json=yes
        shift
    fi
    set_up
    check_sudo "$command" "$@"
    check_directory
    case "$command" in
        up | down | start | stop | kill | crash | rm | cut | heal | faults)
            may_control || refuse "the cluster in $base belongs to another user" "run \`$as_root $command${*:+ $*}\`"
            ;;&
        start | stop | kill | crash | rm | logs | address | cut) need_node "${1:-}" ;;&
        cut | heal | faults) need_machines ;;&
        up) up "$@" ;;
        down) down "$@" ;;
        start) start "$@" ;;
        stop) stop_daemons "$1" ;;
        kill)
            pid=$(pid "$1") || refuse "$1 is not running" "start it with \`$self start $1\`"
            kill_and_wait "$pid"
            rm -f "$base/$1/pid"
            ;;
        crash) crash "$1" || refuse "$1 is not running" "start it with \`$self start $1\`" ;;
        rm) remove "$1" ;;
        cut)
            for name; do need_node "$name"; done
            [ "$(printf '%s\n' "$@" | sort -uV)" != "$(names)" ] ||
                misuse "the named nodes stay together, so this would separate nothing" "name one side of the partition"
            cut_off "$@"
            ;;
        heal) heal ;;
        faults) faults "$@" ;;
        logs) if [ $# -eq 1 ]; then tail -n 100 "$base/$1/log"; else tail "${@:2}" "$base/$1/log"; fi ;;
        address) host "$1" ;;
        env) print_env ;;
        leader) leader_name || die "no leader" "\`$self status\` shows which nodes run" 4 ;;
        status) status ;;
        *) usage "$command" ;;
    esac
}
