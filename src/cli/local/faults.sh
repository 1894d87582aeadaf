# shellcheck shell=bash
# shellcheck disable=SC2154 # common.sh sets the variables.
# `faults`: cuts off each node, crashes each, crashes all, and measures the outages.
#
# A target is a site, a published port, the user's command, or a service. Each has a log with one line for each look at it:
# "BEGAN ENDED 1|0", in milliseconds. A service works while a task of it runs on a node that the fault has spared.
#
# A fault lasts only until its result is known: all targets work, or the swarm has given up the node and can do no more.

# All targets must work for this long, since a proxy's first requests after a fault may be lucky.
steady_ms=4000
# A task that has moved runs before it serves. It gets this long, or its outage would be blamed on a service that cannot move.
warm_up_ms=30000
# The longest time that a fault lasts, and that a target then gets to come back.
hold_ms=75000
return_ms=90000

# The targets, by their number. A kind is `site`, `http`, `tcp`, `command` or `service`.
kinds=()
labels=()
owners=()
# The nodes at which a target answered before the first fault.
places=()
# How long the user's command took then.
check_ms=0
# For each service, its running tasks and their nodes before the first fault, and at the last look.
declare -A tasks_before=() nodes_before=() tasks_now=() nodes_now=()

faults() {
    local check=() name lost=() visitors=() work victim='' observer listing='' is_starting=no
    [ "${1:-}" != -- ] || shift
    check=("$@")
    need curl:curl
    lock_cluster
    for name in $(names); do
        if ! is_running "$name" || is_cut "$name"; then
            die "$name is stopped or cut off" "make the cluster whole with \`$as_root heal\` and \`$as_root up\`" 4
        fi
    done
    observer=$(manager_name) || die "no manager has a leader" "\`$self status\` shows the nodes" 4
    [ "${#check[@]}" = 0 ] || renew_context "$observer"
    recall_flags
    work=$(mktemp -d)
    touch "$work/rows"
    trap 'note "making the cluster whole again"; end_faults; exit 130' INT
    trap 'end_faults; exit 143' TERM HUP PIPE
    # shellcheck disable=SC2064 # The function's variables are gone when the shell exits.
    trap "work=$(printf %q "$work"); end_faults" EXIT
    find_targets

    local plan=() step=0 fault
    for name in $(names); do plan+=("cut $name"); done
    for name in $(names); do plan+=("crash $name"); done
    plan+=("crash all")
    for fault in "${plan[@]}"; do
        note "[$((++step))/${#plan[@]}] $fault"
        try_fault "${fault% *}" "${fault#* }"
        # Later faults would show the same loss again.
        ((${#lost[@]} == 0)) || break
    done
    if [ "$json" = yes ]; then json_array <"$work/rows"; else print_table; fi
    ((${#lost[@]} == 0)) || die "after \`$fault\`, this did not come back within $((return_ms / 1000)) s: ${lost[*]}" \
        "all nodes run again; \`skep service why SERVICE\` says more" 7
}

# Leaves a whole cluster, however the command ends. What it calls must give `return` a number: within a trap, bash returns the
# status of the interrupted command otherwise.
end_faults() {
    local name
    trap '' INT HUP PIPE
    # The daemons would inherit an ignored SIGTERM.
    trap : TERM
    trap - EXIT
    set +e
    end_visits
    # A crash of all machines may be under way.
    wait
    rm -rf "$work"
    heal
    for name in $(names); do launch "$name"; done
    for name in $(names); do wait_ready "$name"; done
}

# Sets `now` from a clock that never jumps.
read_clock() {
    read -r now _ </proc/uptime
    now=$((10#${now/./} * 10))
}

## Targets

# add_target KIND LABEL SERVICE
add_target() {
    kinds+=("$1")
    labels+=("$2")
    owners+=("$3")
}

find_targets() {
    local url service mode ports port tried=' '
    look_at_services
    if ((${#check[@]} > 0)); then
        add_vital_target command 'your command' ''
    else
        while read -r url service; do
            [[ -n $service && -n ${tasks_now[$service]:-} && $url != *'*'* ]] || continue
            add_vital_target site "$url" "$service"
        done <<<"$(skep "$observer" route ls --format '{{if not .Redirect}}{{.URL}} {{.Service}}{{end}}')"
        while read -r service ports; do
            [[ -n $service && -n ${tasks_now[$service]:-} ]] || continue
            for port in $(grep -oE ':[0-9]+(-[0-9]+)?->[0-9-]+/tcp' <<<"$ports" | grep -oE '^:[0-9]+' | tr -d :); do
                [[ $tried = *" $port "* ]] || add_port "$port" "$service"
                tried+="$port "
            done
        done <<<"$(published_ports)"
    fi
    while read -r service mode; do
        [[ $mode =~ ^(replicated|global)$ ]] || continue
        if [ -z "${tasks_now[$service]:-}" ]; then
            warn "$service is left out, because no task of it runs"
            continue
        fi
        add_target service "$service" "$service"
        tasks_before[$service]=${tasks_now[$service]}
        nodes_before[$service]=${nodes_now[$service]}
    done <<<"$(skep "$observer" service ls --format '{{.Name}} {{.Mode}}')"
    ((${#kinds[@]} > 0)) || die "no service is running" "deploy a project with \`skep up\`" 4
    note "watching: $(printf '%s, ' "${labels[@]}" | sed 's/, $//')"
}

# A service lists its ingress ports, and a task its ports in the mode `host`.
published_ports() {
    skep "$observer" service ls --format '{{.Name}} {{.Ports}}'
    skep "$observer" task ls --filter state=running --format '{{.Name}} {{.Ports}}' | sed 's/\.[^. ]* / /'
}

# Finds the nodes at which the last target answers. Fails if there is none.
locate() {
    local target=$((${#kinds[@]} - 1)) name
    places[target]=''
    for name in $(names); do
        if visit "$target" "$(host "$name")"; then places[target]+=" $name"; fi
    done
    [ -n "${places[target]}" ]
}

# Adds a target without which the result would mean nothing.
add_vital_target() {
    local deadline=$((SECONDS + 15))
    add_target "$@"
    until locate; do
        if ((SECONDS >= deadline)); then
            [ ! -s "$work/output" ] || note "$(tail -n 5 "$work/output")"
            [ "$1" = site ] || die "your command fails before any fault" "it must exit with 0 within 10 s" 4
            die "$2 fails before any fault" "\`skep status\` says what is wrong; \`faults -- COMMAND\` runs a check of your own" 4
        fi
        sleep 1
    done
}

# add_port PORT SERVICE: finds out whether the port speaks HTTP. Projects also publish ports that are mostly closed, as a debugger's.
add_port() {
    local has_error_page=no
    add_target http "port $1" "$2"
    ! locate || return 0
    kinds[-1]=tcp
    if [ "$has_error_page" = no ] && locate; then return; fi
    warn "port $1 of $2 is left out, because it is silent or fails before any fault"
    unset 'kinds[-1]' 'labels[-1]' 'owners[-1]'
}

# visit TARGET IP: a page works if its status is below 500.
visit() {
    local label=${labels[$1]} url code=0
    case ${kinds[$1]} in
        site) url=$label ;;
        http) url=http://$2:${label#port }/ ;;
        tcp)
            # An open connection proves nothing: the node's proxy accepts it, and then seeks a task in silence for 5 s. A server
            # answers a line that it does not understand, or hangs up.
            timeout 2 bash -c 'exec 3<>"/dev/tcp/$0/$1" || exit; printf "skep-local-faults\r\n\r\n" >&3; read -r -N 1 -u 3; exit 0' \
                "$2" "${label#port }" 2>/dev/null
            return
            ;;
        command)
            run_check "$2"
            return
            ;;
    esac
    code=$(curl -qsk --noproxy '*' --max-time 2 --connect-to "::$2:" -o /dev/null -w '%{http_code}' "$url") || return 1
    ((code >= 500)) || return 0
    has_error_page=yes
    return 1
}

# run_check IP: runs the user's command. Many clients wait out a fault and then succeed, so a run also fails if it takes 2 s
# longer than the slowest one before the first fault.
run_check() {
    local began now
    read_clock
    began=$now
    SKEP_ADDRESS=$1 SKEP_CONTEXT=$(cat "$own/context") as_caller timeout -k 1 10 "${check[@]}" \
        >"$work/output" 2>&1 </dev/null 8<&- || {
        echo "(exit code $?)" >>"$work/output"
        return 1
    }
    read_clock
    if [ -z "$victim" ] && ((now - began > check_ms)); then check_ms=$((now - began)); fi
    ((now - began <= check_ms + 2000))
}

# Visits a target until it is told to end, at the first spared node at which it has answered. A port that only some nodes have
# moves with its task, so any node will do for it.
keep_visiting() {
    local target=$1 name addresses=() address began now works
    trap - INT TERM HUP PIPE EXIT
    if [[ ${kinds[target]} = site || ${places[target]} = " $(names | xargs)" ]]; then
        for name in ${places[target]}; do
            if [[ $name != "$victim" && ${#addresses[@]} = 0 ]]; then addresses=("$(host "$name")"); fi
        done
    fi
    if ((${#addresses[@]} == 0)); then
        for name in $(names); do
            [ "$name" = "$victim" ] || addresses+=("$(host "$name")")
        done
        [ "$victim" = all ] || addresses+=(returned)
    fi
    while [ -f "$work/visiting" ] && kill -0 $$; do
        read_clock
        began=$now
        works=0
        for address in "${addresses[@]}"; do
            if [ "$address" = returned ]; then
                [ -f "$work/returned" ] || continue
                address=$(host "$victim")
            fi
            if visit "$target" "$address"; then works=1 && break; fi
        done
        read_clock
        echo "$began $now $works" >>"$work/$target"
        sleep 0.1
    done 2>/dev/null
}

begin_visits() {
    local target
    rm -f "$work/returned"
    touch "$work/visiting"
    for target in "${!kinds[@]}"; do
        : >"$work/$target"
        [ "${kinds[target]}" != service ] || continue
        keep_visiting "$target" 8<&- &
        visitors+=($!)
    done
}

end_visits() {
    rm -f "$work/visiting"
    [ -z "${visitors[*]:-}" ] || wait "${visitors[@]}" || true
    visitors=()
}

# Counts the tasks on the spared nodes. If no manager answers, the last listing holds. So it does while the only manager is cut
# off, which gives up the tasks of workers that still run them.
look_at_services() {
    local fresh name node state target now
    local -A seen=()
    if [[ $observer != "$victim" || -f $work/returned ]] &&
        fresh=$(skep "$observer" task ls --stale --timeout 1s --filter desired-state=running \
            --format '{{.Name}} {{or .Node "-"}} {{.CurrentState}}' 2>/dev/null); then
        listing=$fresh
    fi
    tasks_now=()
    nodes_now=()
    is_starting=no
    while read -r name node state _; do
        [[ -n $name && ($node != "$victim" || -f $work/returned) ]] || continue
        name=${name%.*}
        [[ ! $state =~ ^(Assigned|Accepted|Preparing|Ready|Starting)$ ]] || is_starting=yes
        [ "$state" = Running ] || continue
        tasks_now[$name]=$((${tasks_now[$name]:-0} + 1))
        [ -n "${seen[$name $node]:-}" ] || nodes_now[$name]=$((${nodes_now[$name]:-0} + 1))
        seen[$name $node]=yes
    done <<<"$listing"
    read_clock
    for target in "${!kinds[@]}"; do
        [ "${kinds[target]}" = service ] || continue
        echo "$now $now $((${tasks_now[${owners[target]}]:-0} > 0))" >>"$work/$target"
    done
}

# measure TARGET SINCE: prints the longest outage, and for how long the target has worked without a failure since that time.
# An outage lasts from the start of a look that fails to the end of the next that succeeds.
measure() {
    awk -v good="$2" '
        !$3 && !down { down = $1 }
        down { if ($2 - down > longest) longest = $2 - down; if ($2 > good) good = $2 }
        $3 { down = 0 }
        { last = $2 }
        END { printf "%.0f %.0f\n", longest, (last > good ? last - good : 0) }' "$work/$1"
}

# unsteady SINCE: lists the targets that have not worked for long enough.
unsteady() {
    local target steady
    for target in "${!kinds[@]}"; do
        read -r _ steady < <(measure "$target" "$1")
        ((steady >= steady_ms)) || echo "$target"
    done
}

is_failing() { [[ $(tail -n 1 "$work/$1") = *' 0' ]]; }

is_a_visit_failing() {
    local target
    for target in "${!kinds[@]}"; do
        if [ "${kinds[target]}" != service ] && is_failing "$target"; then return 0; fi
    done
    return 1
}

## One fault

# try_fault cut|crash NODE|all
try_fault() {
    local action=$1 name target began now crashes=()
    local -A lasted=() reasons=() gone=()
    victim=$2
    observer=$(manager_name "$victim") || observer=$victim
    begin_visits
    if [ "$victim" = all ]; then
        for name in $(names); do
            crash "$name" &
            crashes+=($!)
        done
        wait "${crashes[@]}"
        listing=''
        look_at_services
    else
        if [ "$action" = cut ]; then cut_off "$victim"; else crash "$victim"; fi
        hold
        for target in "${!kinds[@]}"; do
            ! is_failing "$target" || lasted[$target]=yes
        done
        if [ "$observer" = "$victim" ]; then
            for target in "${!lasted[@]}"; do reasons[$target]="no task can move while the only manager is away"; done
        else
            explain "${!lasted[@]}"
        fi
    fi
    heal
    for name in $(names); do launch "$name"; done
    touch "$work/returned"
    await_return
    end_visits
    explain "${!gone[@]}"
    record "$action"
    ((${#lost[@]} > 0)) || spread_again
}

# Waits until the result of the fault is known.
hold() {
    local settled_at=0 told=0 service is_missing
    local -A missed_at=()
    read_clock
    began=$now
    while sleep 0.4; do
        look_at_services
        [ -n "$(unsteady "$began")" ] || return 0
        read_clock
        ((now - began < hold_ms)) || return 0
        tell_waiting "$victim is away"
        # Nothing moves while the only manager is away.
        [[ $observer != "$victim" ]] || ((now - began < 3 * steady_ms)) || return 0
        # A service without a task stays so once the node counts as down and no task is starting.
        is_missing=no
        for service in "${!tasks_before[@]}"; do
            if [ -z "${tasks_now[$service]:-}" ]; then
                is_missing=yes
                missed_at[$service]=$now
            elif ((now - ${missed_at[$service]:--$warm_up_ms} < warm_up_ms)) && is_a_visit_failing; then
                is_starting=yes
            fi
        done
        if [[ $is_missing = no || $is_starting = yes ]] || ! is_down "$victim"; then
            settled_at=$now
        elif ((now - settled_at >= 2000)); then
            return 0
        fi
    done
}

is_down() { skep "$observer" node ls --stale --format '{{.Hostname}} {{.Status}}' 2>/dev/null | grep -x "$1 Down" >/dev/null; }

# Waits until all nodes are ready, all tasks run and all targets work. Puts the other targets into the caller's `gone`.
await_return() {
    local told=0 target waiting
    read_clock
    began=$now
    while sleep 0.4; do
        look_at_services
        waiting=$(unsteady "$began")
        for target in "${!kinds[@]}"; do
            [ "${kinds[target]}" = service ] || continue
            ((${tasks_now[${owners[target]}]:-0} >= ${tasks_before[${owners[target]}]})) || waiting+=" $target"
        done
        if [ -z "$waiting" ] && are_nodes_ready; then return; fi
        read_clock
        ((now - began < return_ms)) || break
        tell_waiting "all nodes are back"
    done
    for target in $waiting; do gone[$target]=yes; done
    [ -n "$waiting" ] || die "a node is not ready again after $((return_ms / 1000)) s" "see \`$self status\`" 7
}

are_nodes_ready() {
    local name states
    states=$(skep "$observer" node ls --timeout 1s --format '{{.Hostname}} {{.Status}} {{.ManagerStatus}}' 2>/dev/null) || return 1
    for name in $(names); do
        grep -qE "^$name Ready (Leader|Reachable|)$" <<<"$states" || return 1
    done
}

# Says every ten seconds what does not work.
tell_waiting() {
    local target failing=''
    ((now - began >= told + 10000)) || return 0
    told=$((told + 10000))
    for target in "${!kinds[@]}"; do
        ! is_failing "$target" || failing+="${failing:+, }${labels[target]}"
    done
    note "      $1 for $((told / 1000)) s; down: ${failing:-nothing}"
}

# explain TARGET...: puts the words of `skep service why` into the caller's `reasons`. A site, a port or a command gets those
# of the services that failed with it, or else those of its own service.
explain() {
    local target all=''
    for target; do
        [ "${kinds[target]}" = service ] || continue
        reasons[$target]=$(why "${owners[target]}")
        all+=${all:+$'\n'}${reasons[$target]}
    done
    for target; do
        [ "${kinds[target]}" = service ] || reasons[$target]=${all:-$(why "${owners[target]}")}
    done
}

why() {
    [ -n "$1" ] || return 0
    { skep "$observer" service why "$1" --stale 2>/dev/null || true; } |
        awk 'NR == 1 { text = $0; next } !/^ / { ended = 1 } !ended { sub(/^ +/, ""); text = text "; " $0 } END { print text }'
}

# Tasks do not return to a node by themselves. The next fault would then meet replicas that the last one has put together.
spread_again() {
    local service
    for service in "${!nodes_before[@]}"; do
        ((${nodes_now[$service]:-0} < ${nodes_before[$service]})) || continue
        skep "$observer" service rebalance --quiet --timeout 60s "$service" >/dev/null 2>&1 || true
    done
}

## The result

# record ACTION: adds the fault's rows to the result. A service has a row only if it was without a task.
record() {
    local target longest kind label outage node
    for target in "${!kinds[@]}"; do
        read -r longest _ < <(measure "$target" 0)
        kind=${kinds[target]}
        [[ $kind != http && $kind != tcp ]] || kind=port
        [[ $kind != service || $longest != 0 || -n ${gone[$target]:-} ]] || continue
        [ -z "${gone[$target]:-}" ] || lost+=("${labels[target]}")
        if [ "$json" = yes ]; then
            if [ "$victim" = all ]; then node=null; else node=\"$victim\"; fi
            printf '{"fault":"%s","node":%s,"kind":"%s","target":%s,"outage_ms":%s,"lasted":%s,"came_back":%s,"reason":%s}\n' \
                "$1" "$node" "$kind" "$(json_text "${labels[target]}")" "$longest" \
                "$([ -n "${lasted[$target]:-}" ] && echo true || echo false)" \
                "$([ -z "${gone[$target]:-}" ] && echo true || echo false)" \
                "$([ -n "${reasons[$target]:-}" ] && json_text "${reasons[$target]}" || echo null)"
            continue
        fi
        outage="$((longest / 1000)).$((longest % 1000 / 100)) s"
        ((longest > 0)) || outage=none
        [ -z "${lasted[$target]:-}" ] || outage="until $victim returned ($outage)"
        [ -z "${gone[$target]:-}" ] || outage="did not come back"
        label=${labels[target]}
        [ "$kind" != service ] || label="service $label"
        printf '%s\t%s\t%s\n' "$1 $victim" "$label" "$outage"
    done >>"$work/fault"
    if [ "$json" = no ]; then
        [ -s "$work/fault" ] || printf '%s\tall services\tnone\n' "$1 $victim" >"$work/fault"
        printf '%s\n' "${reasons[@]}" | sort -u | sed -n 's/^./\t&/p' >>"$work/fault"
    fi
    cat "$work/fault" >>"$work/rows"
    rm "$work/fault"
}

# A row has a fault, a target and an outage, or no fault and a reason.
print_table() {
    note ''
    awk -F '\t' '
        { rows[NR] = $0; if ($1 != "" && length($2) > width) width = length($2) }
        END {
            format = "%-10s %-" (width + 1) "s %s\n"
            printf format, "FAULT", "TARGET", "LONGEST OUTAGE"
            for (i = 1; i <= NR; i++) {
                split(rows[i], cells, "\t")
                if (cells[1] == "") { printf "%-12s %s\n", "", cells[2]; continue }
                printf format, (cells[1] == last ? "" : cells[1]), cells[2], cells[3]
                last = cells[1]
            }
        }' "$work/rows"
}
