# shellcheck shell=bash
# The part of scripts/check-containers that `scripts/check-containers shop` runs: Traefik, nginx, Redis and PostgreSQL on nodes
# that are set up as the manual says, deployed and used with the docker command alone.
#
# The images are made from the machine's programs: Debian's nginx-light, redis-server and postgresql, and `traefik` on PATH.

: "${dir:?is set by scripts/check-containers}"
PUBLIC=198.51.100
# ADDRESS PORT FILE: starts a request every 20 ms, with a timeout of 1 s, until FILE is removed.
# Prints the start time and the result of each request.
CLIENT='
import http.client, os, sys, threading, time
def ask(began):
    try:
        connection = http.client.HTTPConnection(sys.argv[1], int(sys.argv[2]), timeout=1)
        connection.request("GET", "/api")
        result = "ok" if connection.getresponse().status == 200 else "failed"
    except (OSError, http.client.HTTPException):
        result = "failed"
    os.write(1, f"{began:.3f} {result}\n".encode())
while os.path.exists(sys.argv[3]):
    threading.Thread(target=ask, args=(time.time(),)).start()
    time.sleep(0.02)
'
# ADDRESS PORT FILE: opens a connection to each of three tasks, and creates FILE. When FILE is removed, sends a request on each
# connection and prints the results.
IDLE_CLIENT='
import concurrent.futures, http.client, os, sys, time
def ask(connection):
    try:
        connection.request("GET", "/api")
        connection.getresponse().read()
        return "ok"
    except TimeoutError:
        return "hung"
    except (OSError, http.client.HTTPException):
        return "reset"
connections = [http.client.HTTPConnection(sys.argv[1], int(sys.argv[2]), timeout=20) for _ in range(3)]
assert all(ask(connection) == "ok" for connection in connections)
open(sys.argv[3], "w").close()
while os.path.exists(sys.argv[3]):
    time.sleep(0.05)
print(*sorted(concurrent.futures.ThreadPoolExecutor(3).map(ask, connections)))
'

swarm() { docker -H "unix://$dir/h$1/skep/docker.sock" "${@:2}"; }

# Overrides start_node of check-containers, to use --listen instead of --advertise.
start_node() {
    local join=()
    [ "$1" = 1 ] || join=(--join "$LAN.1:4242" --token-file "$dir/token")
    start "$1" skep "$dir/h$1/bin/skep" run --data-dir "$dir/h$1/skep" --name "h$1" --listen "$LAN.$1:4242" \
        --engine-socket "$dir/h$1/engine.sock" "${join[@]}"
}

import_images() {
    local programs=(/usr/lib/postgresql/*/bin/postgres)
    postgres_bin=${programs[-1]%/*}
    traefik=$(command -v traefik) || die "traefik is not installed; conda-forge has it"
    # `true` brings the dynamic loader, which Traefik needs and ldd does not list for it.
    import_image traefik 1 "$traefik" /usr/bin/true
    import_image nginx "1 2 3" /usr/sbin/nginx
    import_image redis "1 2 3" /usr/bin/redis-{server,cli}
    IMAGE_CHANGES="ENV PATH=$postgres_bin:/usr/bin:/bin" import_image postgres "1 2 3" "$postgres_bin"/{postgres,initdb,psql,pg_isready} \
        "$postgres_bin"/../lib/{plpgsql,dict_snowball}.so /usr/share/postgresql /usr/share/zoneinfo/UTC
}

# nginx_config LOCATION
nginx_config() {
    cat <<CONFIG
daemon off; pid /tmp/pid; error_log stderr; events {}
http {
    access_log off; resolver 127.0.0.11;
    $(printf '%s_temp_path /tmp; ' client_body proxy fastcgi uwsgi scgi)
    server { listen 80; location = /health { return 200; } location / { $1 } }
}
CONFIG
}

write_stack() {
    import_images
    nginx_config 'set $api api; proxy_pass http://$api;' >"$dir/web.conf"
    nginx_config 'return 200 "$hostname\n";' >"$dir/api.conf"
    cat >"$dir/stack.yml" <<YAML
version: "3.8"
x-nginx: &nginx
  image: nginx
  command: [nginx, -c, /nginx.conf]
  healthcheck: { test: [CMD, wget, -qO-, 127.0.0.1/health], interval: 2s, timeout: 10s, retries: 10 }
services:
  traefik:
    image: traefik
    command: [$traefik, --entrypoints.web.address=:80, --providers.swarm.exposedbydefault=false, --providers.swarm.refreshseconds=2]
    ports: ["80:80"]
    networks: [public]
    volumes: ["/var/run/docker.sock:/var/run/docker.sock"]
    deploy:
      labels: { skep.docker-socket: read-only }
      placement: { constraints: [node.role == manager] }
  web:
    <<: *nginx
    configs: [{ source: web, target: /nginx.conf }]
    ports: ["8080:80"]
    networks: [public, back]
    deploy:
      mode: global
      labels:
        traefik.enable: "true"
        traefik.swarm.network: app_public
        traefik.swarm.lbswarm: "true"
        traefik.http.routers.web.rule: PathPrefix(\`/\`)
        traefik.http.services.web.loadbalancer.server.port: "80"
  api:
    <<: *nginx
    hostname: "api-{{.Node.Hostname}}"
    configs: [{ source: api, target: /nginx.conf }]
    ports: ["8081:80"]
    networks: [back]
    deploy: { mode: global }
  redis:
    image: redis
    command: [redis-server, --protected-mode, "no", --save, ""]
    networks: [back]
    deploy: { placement: { constraints: [node.hostname == h1] } }
  db:
    image: postgres
    user: nobody
    command: [sh, -c, 'initdb -N -D /tmp/db && echo "host all all all trust" >>/tmp/db/pg_hba.conf && exec postgres -D /tmp/db -i -k /tmp']
    healthcheck: { test: [CMD, pg_isready, -h, 127.0.0.1], interval: 2s, timeout: 10s, start_period: 2m }
    networks: [back]
    deploy: { placement: { constraints: [node.hostname == h2] } }
networks:
  public: {}
  back: { attachable: true }
configs:
  web: { file: ./web.conf }
  api: { file: ./api.conf }
YAML
}

# answers HOST URL: the tasks of `api` that answer nine requests from a host.
answers() { for _ in $(seq 9); do on "$1" curl -sf -m 2 "$2" || echo failed; done | sort -u | xargs; }
has_all_answers() { prints "api-h1 api-h2 api-h3" answers "$@"; }

deploy() {
    check "docker deploys the stack" eval 'swarm 1 stack deploy -c "$dir/stack.yml" app >/dev/null 2>&1'
    check "every service converges" eventually prints "1/1 1/1 1/1 3/3 3/3" eval "swarm 1 service ls --format '{{.Replicas}}' | sort | xargs"
    check "Traefik finds the site through the read-only socket" eventually has_all_answers 0 "http://$LAN.1/api"
}

check_addresses() {
    local host
    ip address add "$PUBLIC.254/24" dev lan
    for host in "${HOSTS[@]}"; do
        on "$host" ip address add "$PUBLIC.$host/24" dev eth0
        check "the site answers on a second address of h$host" eventually has_all_answers 0 "http://$PUBLIC.$host/api"
        check "and on its 127.0.0.1" eventually has_all_answers "$host" http://127.0.0.1/api
        on "$host" ip address delete "$PUBLIC.$host/24" dev eth0
    done
}

check_clients() {
    local host
    for host in 1 3; do
        check "docker run on h$host reaches PostgreSQL" prints 42 \
            swarm "$host" run --rm --network app_back postgres psql -h db -U nobody -d postgres -tAc 'select 6 * 7'
        check "and Redis" prints PONG swarm "$host" run --rm --network app_back redis redis-cli -h redis ping
    done
}

# The paths that requests take, each as NAME NAMESPACE ADDRESS PORT.
paths() {
    echo "a-virtual-address $(sandbox redis) $(addresses_of redis api) 80"
    echo "a-published-port /run/netns/h0 $LAN.2 8081"
    echo "a-published-port-and-nginx /run/netns/h0 $LAN.2 8080"
    echo "Traefik /run/netns/h0 $LAN.1 80"
}

# Runs a command while requests take each path. Writes their results to NAME.requests.
with_requests() {
    local name namespace address port pids=()
    touch "$dir/loaded"
    while read -r name namespace address port; do
        nsenter --net="$namespace" python3 -c "$CLIENT" "$address" "$port" "$dir/loaded" >"$dir/$name.requests" &
        pids+=($!)
    done <"$dir/paths"
    sleep 2
    "$@"
    rm "$dir/loaded"
    wait "${pids[@]}"
}

# check_failures WHAT LIMIT: checks that requests failed only in the first LIMIT seconds after $began. With 0, none may fail.
check_failures() {
    local name figures failed total last_s
    while read -r name _; do
        figures=$(awk -v began="$began" '$2 == "failed" { count++; if ($1 - began > last) last = $1 - began }
            END { printf "%d %d %.1f", count, NR, last }' "$dir/$name.requests")
        read -r failed total last_s <<<"$figures"
        check "$1: $failed of $total requests through ${name//-/ } fail, for $last_s s" \
            awk "BEGIN { exit !($failed == 0 || ($2 > 0 && $last_s <= $2)) }"
    done <"$dir/paths"
}

cut_link() {
    began=$(date +%s.%N)
    ip link set port3 down
    rm "$dir"/*.idle
    sleep 15
}

check_cut() {
    local name namespace address port pids=()
    while read -r name namespace address port; do
        nsenter --net="$namespace" python3 -c "$IDLE_CLIENT" "$address" "$port" "$dir/$name.idle" >"$dir/$name.outcomes" &
        pids+=($!)
        eventually test -e "$dir/$name.idle"
    done < <(head -n 2 "$dir/paths")
    with_requests cut_link
    wait "${pids[@]}"
    check_failures "a link is cut" 3
    for name in a-virtual-address a-published-port; do
        check "the open connection to that node through ${name//-/ } is reset" prints "ok ok reset" cat "$dir/$name.outcomes"
    done
    check "tasks.api leaves the node out" prints 2 count addresses_of redis tasks.api
    check "the name of its task stays" prints 1 count addresses_of redis api-h3
    check "doctor names the node" eval "skep doctor | matches 'node $LAN.3 does not answer'"
    ip link set port3 up
    check "its tasks get traffic again" eventually has_all_answers 0 "http://$LAN.1/api"
    check "also from the proxy" eventually has_all_answers 0 "http://$LAN.2:8081/api"
}

kill_daemons() {
    local host
    began=$(date +%s.%N)
    for host in "${HOSTS[@]}"; do end "$host" skep KILL; done
    sleep 10
    for host in "${HOSTS[@]}"; do start_node "$host"; done
    for host in "${HOSTS[@]}"; do eventually skep_on "$host" status; done
    sleep 5
}

step_shop() {
    check_addresses
    check_clients
    paths >"$dir/paths"
    with_requests kill_daemons
    check_failures "every daemon is killed" 0
    check_cut
}
