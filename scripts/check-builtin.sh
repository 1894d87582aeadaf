# shellcheck shell=bash
# The part of scripts/check-containers that its steps `builtin` and `mixed` run: the stack of check-shop.sh on hosts without
# dockerd, and in `mixed` with dockerd on h3.
#
# The images come from a mirror of Docker Hub on host 0, with a certificate that only /etc/docker/certs.d trusts. It also
# needs Debian's docker-registry, runc and openssl.

: "${dir:?is set by scripts/check-containers}" "${root:?}"
MIRROR=$LAN.254:5000
unset SKEP_RESOLVE_IMAGE

start_node() {
    local flags=(--containers builtin)
    ! has_engine "$1" || flags=(--engine-socket "$dir/h$1/engine.sock")
    [ "$1" = 1 ] || flags+=(--join "$LAN.1:4242" --token-file "$dir/token")
    start "$1" skep "$dir/h$1/bin/skep" run --data-dir "$dir/h$1/skep" --name "h$1" --listen "$LAN.$1:4242" "${flags[@]}"
}

start_mirror() {
    local certificates=/etc/docker/certs.d/$MIRROR new_key=(-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes)
    need_programs docker-registry runc openssl
    mkdir -p "$certificates"
    openssl req -x509 "${new_key[@]}" -keyout "$dir/ca.key" -out "$certificates/ca.crt" -subj /CN=check 2>/dev/null
    openssl req -x509 "${new_key[@]}" -keyout "$dir/mirror.key" -out "$dir/mirror.crt" -subj /CN=mirror \
        -CA "$certificates/ca.crt" -CAkey "$dir/ca.key" -addext "subjectAltName=IP:${MIRROR%:*}" \
        -addext basicConstraints=CA:FALSE 2>/dev/null
    echo "{\"registry-mirrors\": [\"https://$MIRROR\"]}" >/etc/docker/daemon.json
    export CURL_CA_BUNDLE=$certificates/ca.crt
    start_registry "$dir/h0" "$MIRROR" "$dir/mirror.crt" "$dir/mirror.key"
    echo $! >"$dir/h0/mirror.pid"
    disown
    eventually curl -fs "https://$MIRROR/v2/"
}

# Overrides that of check-containers.
store_image() { "$root/scripts/push-image" "https://$MIRROR" "library/$1:latest" "$3" ${IMAGE_CHANGES:+"${IMAGE_CHANGES#ENV }"}; }

check_names() {
    check "PostgreSQL answers by its name" prints 42 inside db "psql -h db -U nobody -d postgres -tAc 'select 6 * 7'"
    check "Redis answers by its name" prints PONG inside redis "redis-cli -h redis ping"
    check "tasks.api has an address on each host" eventually prints 3 count addresses_of redis tasks.api
    check "the virtual address leads to each host" eventually prints "api-h1 api-h2 api-h3" replicas_seen_by redis api
    check "a container reaches the outside by name" prints outside inside redis "wget -qO- outside.test"
    check "a network that it is not on stays closed" fails inside redis "timeout 2 wget -qO- traefik"
}

container_pids() {
    local host
    for host in "${HOSTS[@]}"; do
        engine "$host" ps -q | while read -r id; do engine "$host" inspect -f '{{.Name}} {{.State.Pid}}' "$id"; done | sort
    done
}

# The inodes of the sockets at 127.0.0.11 in one container.
dns_sockets() { nsenter --net="$(sandbox redis)" ss -Hlntue src 127.0.0.11 | grep -o 'ino:[0-9]*'; }

update_services() {
    began=$(date +%s.%N)
    skep service update -q --force app_api >/dev/null
    skep service update -q --force --update-order start-first app_web >/dev/null
}

# The shim executes the new file when its daemon restarts.
# shellcheck disable=SC2034 # check_failures reads `began`.
upgrade_in_place() {
    local host
    began=$(date +%s.%N)
    for host in "${HOSTS[@]}"; do
        { cat "$SKEP_BIN" && echo other; } | install /dev/stdin "$dir/h$host/bin/skep"
        end "$host" skep
        start_node "$host"
        eventually skep_on "$host" status
    done
    sleep 5
}

# Each probe of a health check adds to the file `probes` in its container.
probes_go_on_without_daemons() {
    local pid
    skep service create -q --name probed --constraint node.hostname==h1 --stop-signal KILL \
        --health-cmd 'echo >>/tmp/probes' --health-interval 200ms redis sleep 1000 >/dev/null
    pid=$(skep --json service ps probed | jq '.[0].pid')
    end 1 skep KILL
    : >"/proc/$pid/root/tmp/probes"
    eventually prints 3 eval "head -n 3 /proc/$pid/root/tmp/probes | wc -l"
    start_node 1
    eventually skep service rm probed
}

step_builtin() {
    local before sockets
    check "the tags are pinned" eval "skep service inspect app_web | matches 'nginx:latest@sha256:'"
    check_addresses
    check_names
    paths >"$dir/paths"
    with_requests update_services
    check_failures "two updates" 0
    before=$(container_pids)
    with_requests kill_daemons
    check_failures "every daemon is killed" 0
    sockets=$(dns_sockets)
    with_requests upgrade_in_place
    check "an upgrade keeps the DNS sockets open" prints "$sockets" dns_sockets
    check_failures "an upgrade" 0
    check "all $(wc -l <<<"$before") containers have the same pids" prints "$before" container_pids
    check "health checks go on without the daemon" probes_go_on_without_daemons
    check_cut
}

step_mixed() { step_builtin; }
