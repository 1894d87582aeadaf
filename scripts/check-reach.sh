# shellcheck shell=bash
# The part of scripts/check-containers that `scripts/check-containers reach` runs: pushed images, exec, port-forward and top on
# three managers without a registry, of which h3 has dockerd. `reach-speed` measures them instead.
#
# It also needs Debian's nginx-light, postgresql, tmux and openssh-server, and for `reach-speed` docker-registry and socat.

: "${dir:?is set by scripts/check-containers}" "${root:?}" "${step:?}"
unset SKEP_RESOLVE_IMAGE

start_node() {
    local flags=(--containers builtin)
    ! has_engine "$1" || flags=(--engine-socket "$dir/h$1/engine.sock")
    [ "$1" = 1 ] || flags+=(--join "$LAN.1:4242" --token-file "$dir/token")
    start "$1" skep "$dir/h$1/bin/skep" run --data-dir "$dir/h$1/skep" --name "h$1" --listen "$LAN.$1:4242" "${flags[@]}"
}

form_swarm() {
    local host
    for host in "${HOSTS[@]}"; do
        start_node "$host"
        [ "$host" != 1 ] || { eventually skep node ls; skep token show --role manager >"$dir/token"; }
        eventually prints "$host" eval "skep --json members | jq '[.[] | select(.role == \"voter\")] | length'"
    done
}

# Overrides that of check-containers. The engine forgets the image, so that it too gets it from the managers.
store_image() {
    tar -C "$3" -c . | engine 3 import -c "ENV PATH=/usr/sbin:/usr/bin:/bin" ${IMAGE_CHANGES:+-c "$IMAGE_CHANGES"} - "$1" >/dev/null
    engine 3 save "$1" | skep image push -q - >/dev/null
    engine 3 rmi "$1" >/dev/null
}

# push_app VERSION: nginx, which answers with the version on its loopback.
push_app() {
    mkdir -p "$dir/images/app"
    cat >"$dir/images/app/nginx.conf" <<CONFIG
daemon off; pid /tmp/pid; error_log stderr; events {}
http {
    access_log /dev/stdout; $(printf '%s_temp_path /tmp; ' client_body proxy fastcgi uwsgi scgi)
    server { listen 127.0.0.1:80; return 200 "$1\n"; }
}
CONFIG
    import_image app "" /usr/sbin/nginx
}

deploy_stack() {
    local programs=(/usr/lib/postgresql/*/bin/postgres) bin
    bin=${programs[-1]%/*}
    push_app one
    IMAGE_CHANGES="ENV PATH=$bin:/usr/bin:/bin" import_image postgres "" "$bin"/{postgres,initdb,psql,pg_isready} \
        "$bin"/../lib/{plpgsql,dict_snowball}.so /usr/share/postgresql /usr/share/zoneinfo/UTC
    cat >"$dir/stack.yml" <<YAML
services:
  web:
    image: app
    command: [nginx, -c, /nginx.conf]
    deploy: { mode: global, resources: { limits: { memory: 256M } } }
  db:
    image: postgres
    user: nobody
    command: [sh, -c, "initdb -D /tmp/db -A trust >/dev/null && exec postgres -D /tmp/db -k /tmp"]
    healthcheck: { test: [CMD, pg_isready, -h, 127.0.0.1], interval: 1s, retries: 60 }
    deploy: { placement: { constraints: [node.hostname==h2] } }
YAML
    skep stack deploy -q -c "$dir/stack.yml" app >/dev/null
    skep service create -q --name plain --mode global host sleep 100000 >/dev/null
}

# One of each executor, none of them on h1.
TARGETS=(app_web.h2 app_web.h3 plain.h2)
version_on() { skep_on "$1" exec "app_web.h$2" wget -qO- 127.0.0.1 </dev/null; }
terms() { for host in "${HOSTS[@]}"; do skep_on "$host" --json raft status | jq .term; done; }
screen() { tmux -S "$dir/tmux" "$@"; }
shows() { screen capture-pane -p | matches "$1"; }
# types TEXT EXPECTED: enters a line, and waits until the screen has a match.
# tmux takes a final semicolon for the end of its command.
types() { screen send-keys "$1 " Enter && eventually shows "$2"; }

check_terminal() {
    screen new-session -d -x 100 -y 30 "$dir/h1/bin/skep --data-dir $dir/h1/skep exec $1 sh; echo ended \$?; sleep 1000"
    eventually shows '[$#] *$'
    types 'stty size' '^30 100'
    screen resize-window -x 120 -y 40
    eventually eval "screen send-keys 'stty size' Enter; shows '^40 120'"
    types 'clear; echo sleeps; sleep 1001' '^sleeps'
    eventually pgrep -xf 'sleep 1001'
    screen send-keys C-c
    types 'echo code $?' '^code 130'
    types 'exit 7' '^ended 7'
    screen kill-session
}

check_psql() {
    screen new-session -d "$dir/h1/bin/skep --data-dir $dir/h1/skep exec app_db psql -h 127.0.0.1 postgres"
    eventually shows 'postgres=#'
    types 'select pg_sleep(1000);' pg_sleep
    eventually pgrep -f '^postgres: .* SELECT'
    screen send-keys C-c
    eventually shows 'canceling statement'
    types 'select 6 * 7;' '^ *42'
    screen kill-session
}

pipes_unchanged() { prints "$(cksum <"$dir/data")" eval "skep exec $1 cat <$dir/data | cksum"; }

# The reader stalls while the program writes its last megabyte and exits.
slow_reader_gets_all() {
    local bytes
    for bytes in 3000000 6000000 9000000; do
        skep exec "$1" head -c $bytes /dev/zero </dev/null | { sleep 5; prints $bytes wc -c; } &
    done
    wait -n && wait -n && wait -n
}

killed_client_leaves_nothing() {
    "$dir/h1/bin/skep" --data-dir "$dir/h1/skep" exec "$1" sh -c 'sleep 1002 & sleep 1002' </dev/zero &
    disown
    eventually prints 2 pgrep -cxf 'sleep 1002'
    kill -KILL $!
    poll 10 0.1 fails pgrep -xf 'sleep 1002'
}

forwards() {
    start 0 forward "$dir/h1/bin/skep" --data-dir "$dir/h1/skep" port-forward "$1" "$2"
    eventually prints "$3" "${@:4}"
    end 0 forward
}

docker_reaches() {
    local name
    name=$(skep --json service ps "${1%.*}" -f node="${1#*.}" -f state=running | jq -r '.[0] | "\(.name).\(.id)"')
    prints hello eval "echo hello | engine 1 exec -i $name cat" &&
        prints 3 eval "engine 1 exec $name sh -c 'exit 3'; echo \$?" &&
        prints "/$name true" engine 1 inspect -f '{{.Name}} {{.State.Running}}' "$name" &&
        engine 1 top "$name" | matches "$2" &&
        engine 1 stats --no-stream --format '{{.MemUsage}}' "$name" | matches '^[1-9]' &&
        { [ "$2" = sleep ] || engine 1 logs "$name" | matches 'GET /'; }
}

# The laptop is host 0. Its `ssh` is the system's, with a configuration of its own.
start_sshd() {
    mkdir -p /run/sshd "$dir/laptop"
    ssh-keygen -q -t ed25519 -N '' -f "$dir/laptop/key"
    printf '%s\n' "HostKey $dir/laptop/key" "AuthorizedKeysFile $dir/laptop/key.pub" 'StrictModes no' 'PidFile none' \
        "SetEnv SKEP_DATA_DIR=$dir/h1/skep" "ForceCommand PATH=$dir/h1/bin:\$PATH sh -c \"\$SSH_ORIGINAL_COMMAND\"" >"$dir/laptop/sshd"
    printf '%s\n' "IdentityFile $dir/laptop/key" "UserKnownHostsFile $dir/laptop/hosts" 'StrictHostKeyChecking no' >"$dir/laptop/config"
    printf '#!/bin/sh\nexec %s -F %s "$@"\n' "$(command -v ssh)" "$dir/laptop/config" | install /dev/stdin "$dir/laptop/ssh"
    start 1 sshd /usr/sbin/sshd -D -e -f "$dir/laptop/sshd"
}

laptop() { XDG_RUNTIME_DIR=$dir/laptop PATH=$dir/laptop:$PATH SKEP_SOCKET=ssh://root@$LAN.1 "$SKEP_BIN" "$@"; }

check_ssh() {
    start_sshd
    eventually laptop node ls
    check "exec over ssh" prints "$(head -c 50M "$dir/data" | cksum)" eval "head -c 50M $dir/data | laptop exec app_web.h3 cat | cksum"
    check "top over ssh" prints 7 eval "laptop --json top | jq length"
    check "a push over ssh" eval "engine 3 save box | laptop image push -q - >/dev/null"
    check "a deploy over ssh" eval "laptop stack deploy -q -c $dir/stack.yml app >/dev/null"
    end 1 sshd
}

removal_ends_streams() {
    skep_on 2 exec app_web.h3 sleep 1003 </dev/null 2>/dev/null &
    eventually pgrep -xf 'sleep 1003'
    skep_on 2 node demote h3 >/dev/null
    eventually skep_on 2 node rm --force h3
    wait $! && return 1
    poll 20 0.1 fails pgrep -xf 'sleep 1003'
}

step_reach() {
    local target before
    deploy_stack
    check "a pushed image runs on all hosts" prints "one one one" eval "for host in 1 2 3; do version_on 1 \$host; done | xargs"
    head -c 1G /dev/urandom >"$dir/data"
    before=$(terms)
    for target in "${TARGETS[@]}"; do
        check "$target: a shell, with resizing and Ctrl-C" check_terminal "$target"
        check "$target: 1 GB both ways" pipes_unchanged "$target"
        check "$target: a slow reader gets all output" slow_reader_gets_all "$target"
        check "$target: a killed client leaves no process" killed_client_leaves_nothing "$target"
    done
    check "no election has happened" prints "$before" terms
    check "psql, with Ctrl-C" check_psql
    check "a port on a built-in container's loopback" forwards app_web.h2 8001:80 one curl -s 127.0.0.1:8001
    check "a port on an engine's container's loopback" forwards app_web.h3 8002:80 one curl -s 127.0.0.1:8002
    check "PostgreSQL's port" forwards app_db 5432 42 psql -h 127.0.0.1 -U nobody -d postgres -tAc 'select 6 * 7'
    check "top has figures for all tasks" prints 7 eval "skep --json top | jq 'map(select(.memory_bytes > 0 and .cpu_percent >= 0)) | length'"
    check "the docker command reaches a built-in container" docker_reaches app_web.h2 nginx
    check "the docker command reaches an engine's container" docker_reaches app_web.h3 nginx
    check "the docker command reaches a process" docker_reaches plain.h2 sleep
    check_ssh
    check "an image in use cannot be removed" fails skep image rm app

    push_app two
    end 1 skep KILL
    eventually skep_on 2 node update --availability pause h1
    check "a second push and a deploy roll the service, with one manager killed" \
        eval "skep_on 2 stack deploy -d -c $dir/stack.yml app >/dev/null; eventually prints 'two two' eval '(version_on 2 2; version_on 2 3) | xargs'"
    check "top names the node that does not answer" eval "skep_on 2 top 2>&1 | matches 'no figures from node h1'"
    check "a push works with one manager killed" eval "engine 3 save box | skep_on 2 image push -q --name later - >/dev/null"
    skep_on 2 image rm box >/dev/null
    rm -r "$dir/h1/skep/blobs"
    start_node 1
    check "a manager without blobs catches up" eventually eval "[ \"\$(ls $dir/h1/skep/blobs)\" = \"\$(ls $dir/h2/skep/blobs)\" ]"
    check "a removed node's streams end" removal_ends_streams
}

# milliseconds COMMAND...
milliseconds() {
    local began=${EPOCHREALTIME/./}
    "$@" >/dev/null </dev/null
    echo $(((${EPOCHREALTIME/./} - began) / 1000))
}

median_of() { for _ in $(seq "$1"); do milliseconds "${@:2}"; done | median; }
compare() { awk -v what="$1" -v a="$2" -v b="$3" 'BEGIN { printf "| %s | %d ms | %d ms | %.2f |\n", what, a, b, a / b }'; }
through_exec() { skep exec -i app_web.h2 sh -c 'cat >/dev/null' <"$dir/data"; }
through_tls() { on 1 socat -b 131072 -u "$dir/data" "OPENSSL:$LAN.2:4433,verify=0"; }

# run_everywhere IMAGE
run_everywhere() { on 1 "$SKEP_BIN" --data-dir "$dir/h1/skep" service create -q --name large --mode global --stop-signal KILL "$1" sleep 1000; }
by_push() { engine 3 save large | skep image push -q - && engine 3 rmi large && run_everywhere large; }
by_registry() { engine 3 push -q "$LAN.254:5000/large" && engine 3 rmi "$LAN.254:5000/large" && run_everywhere "$LAN.254:5000/large"; }

# large_image NAME: 200 MB of this machine's libraries, with a new digest.
large_image() {
    echo "$1" >"$dir/large/name"
    tar -C "$dir/large" -c . | engine 3 import - "$1" >/dev/null
}

start_mirror() {
    echo "{\"insecure-registries\": [\"$LAN.254:5000\"]}" >/etc/docker/daemon.json
    [ "$step" != reach-speed ] || { start_registry "$dir/h0" "$LAN.254:5000" && echo $! >"$dir/h0/mirror.pid" && disown; }
}

step_reach-speed() {
    local ours
    deploy_stack
    echo '| | skep | compared with | ratio |' && echo '|---|---|---|---|'
    compare "\`exec\` of \`true\` in a built-in container on another node; a local \`docker exec\`" \
        "$(median_of 21 skep exec app_web.h2 true)" "$(median_of 21 engine 3 exec own true)"
    compare "the same in a process" "$(median_of 21 skep exec plain.h2 true)" "$(median_of 21 engine 3 exec own true)"
    head -c 1G /dev/zero >"$dir/data"
    openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=check -keyout "$dir/tls.pem" -out "$dir/tls.pem" 2>/dev/null
    start 2 socat socat -b 131072 -u "OPENSSL-LISTEN:4433,cert=$dir/tls.pem,verify=0,fork,reuseaddr" /dev/null
    eventually prints 1 count on 2 ss -Hltn 'sport = 4433'
    compare "1 GB through \`exec\` to another node; through TLS with socat" "$(median_of 3 through_exec)" "$(median_of 3 through_tls)"
    end 2 socat
    { through_exec && through_exec; } &
    ours=$(for round in $(seq 40); do milliseconds skep config create "c$round" "$dir/token"; done | sort -n | tail -n 1)
    wait $!
    echo "the slowest of 40 writes meanwhile, with the start of the command: $ours ms"
    rm "$dir/data"
    cp -a "$dir/image" "$dir/large"
    find /usr/lib -type f -size -8M -printf '%s %p\n' | sort -k2 | awk '(sum += $1) < 200e6 { print $2 }' | xargs cp --parents -t "$dir/large"
    large_image large
    ours=$(milliseconds by_push)
    skep service rm large >/dev/null
    large_image "$LAN.254:5000/large"
    compare "an image of 200 MB runs on three nodes, by \`image push\`; by \`docker push\` and a registry" "$ours" "$(milliseconds by_registry)"
}
