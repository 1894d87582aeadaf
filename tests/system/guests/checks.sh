#!/usr/bin/env bash
# The checks of scenarios.rs, which copies this file into a guest and calls one function at a time.
set -Eeu
trap 'echo "failed in line $LINENO: $BASH_COMMAND"' ERR
[[ $(hostname) = vm[12] ]] || { echo "this file runs only in a guest of scripts/vm" >&2; exit 2; }

# The image's registry is a closed port, so a pull fails at once.
IMAGE=localhost:1/nginx
MARKS=(--mount 'type=bind,src=/var/marks,dst=/marks')

create() { skep service create -q --timeout 10m --name "$@"; }
# says PATTERN COMMAND...
says() {
    local output
    output=$("${@:2}" 2>&1) || true
    echo "$output"
    grep -qE -- "$1" <<<"$output"
}
# lacks PATTERN COMMAND...: the command succeeds, and does not say that.
lacks() {
    local output
    output=$("${@:2}" 2>&1) || { echo "$output"; return 1; }
    ! grep -E -- "$1" <<<"$output"
}
# fails CODE PATTERN COMMAND...
fails() {
    local code=0 output
    output=$("${@:3}" 2>&1) || code=$?
    echo "$output"
    [ $code = "$1" ] && [[ $output =~ $2 ]]
}
eventually() {
    local end=$((SECONDS + 300))
    until "$@"; do ((SECONDS < end)) && sleep 3 || return 1; done
}
# holds FILTER ARGUMENT...: succeeds if the jq filter is true for the output of `skep --json ARGUMENT...`.
holds() { skep --json "${@:2}" | jq -e "$1" >/dev/null; }
main_pid() { systemctl show -P MainPID "$1"; }
# Prints the pids of the shim and the running tasks, omitting processes that have exited.
pids() {
    { main_pid skep-shim; skep task ls --json | jq -r '.[] | select(.state == "running") | .pid'; } | sort | xargs ps -o pid= -p
}
container() { docker ps -ql -f status=running -f "name=$1"; }

# Lists the units, files, processes, mounts, links, rules, containers and volumes that skep has left behind.
leftovers() {
    {
        systemctl list-units --all --plain
        find /etc /usr/local/bin /run /var/tmp /home /sys/fs/cgroup 2>/dev/null || true
        find /var/lib -maxdepth 1
        # An idle kernel thread keeps the name of its last work, such as that for a tunnel.
        ps -N --ppid 2 -o comm
        cat /proc/mounts
        ip link
        nft list ruleset 2>&1
    } | grep -E 'skep|\bsk[bgpw][0-9a-f]{6}|^nginx$' || true
    docker ps -aq
    docker volume ls -q | grep -vx foreign || true
}

prepare() {
    install -d -m 1777 /var/marks image/tmp
    mkdir -p image/{bin,etc}
    cp /bin/busybox /usr/sbin/nginx image/bin
    for name in sh sleep wget; do ln -s busybox image/bin/$name; done
    ldd /usr/sbin/nginx | grep -oP '(?<=\s)/\S+' | xargs cp -L --parents -t image /etc/passwd /etc/group
    mkdir -p image/var/lib/nginx
    cat >image/etc/nginx.conf <<'END'
daemon off; pid /tmp/pid; error_log stderr; events {}
http { access_log off; server { listen 80; location / { return 200 "on $hostname\n"; } } }
END
    tar -cf image.tar -C image .
    docker import image.tar $IMAGE
    docker volume create foreign
    cat >stack.yml <<END
services:
  web:
    image: $IMAGE
    command: nginx -c /etc/nginx.conf
    hostname: "{{.Node.Hostname}}"
    stop_signal: SIGQUIT
    ports: ["80:80"]
    healthcheck: {test: "wget -qO- 127.0.0.1", interval: 60s, start_period: 5m}
  client:
    image: $IMAGE
    command: sleep 100000
    stop_grace_period: 1s
    volumes: ["data:/data", "foreign:/foreign", "/var/run/docker.sock:/var/run/docker.sock"]
volumes: {data: {}, foreign: {external: true}}
END
}

install_needs_root_and_no_flag() {
    install skep /tmp/skep
    fails 3 'it needs root.*sudo' sudo -u op /tmp/skep install
    says 'a manager at 198.51.100.1:4242' ./skep install
    grep -- --existing /etc/skep/options
    skep doctor
    fails 3 'may use the control socket.*sudo' sudo -iu op skep status
}

a_stack_answers_on_port_80() {
    skep stack deploy --timeout 10m -c stack.yml app
    says 'on vm' curl -sm 30 127.0.0.1
}

a_second_install_changes_nothing() {
    daemon=$(main_pid skep)
    says 'nothing was changed' ./skep install
    [ "$(main_pid skep)" = "$daemon" ]
}

a_failed_start_is_undone() {
    state() { cksum /usr/local/bin/skep /etc/skep/* /etc/systemd/system/skep*.service; pids; }
    before=$(state)
    fails 1 'cannot listen on 192.0.2.99.*runs as before' ./skep install --http 192.0.2.99:9100
    [ "$(state)" = "$before" ]
}

a_group_gets_both_sockets() {
    before=$(pids)
    skep install --group skep
    fails 3 'control socket' sudo -iu op skep service ls
    usermod -aG skep op
    says app_web sudo -iu op skep service ls
    says app_web sudo -iu op docker -H unix:///run/skep/docker.sock service ls
    skep doctor
    # The Docker socket that is mounted into containers must still answer.
    says app_web curl -s --unix-socket /var/lib/skep/shim/docker.sock localhost/services
    systemctl restart skep skep-shutdown
    [ "$(pids)" = "$before" ]
}

processes_have_limits_and_low_ports() {
    create low -p mode=host,published=81,target=81 host busybox httpd -f -p 81 -h /etc
    eventually says Debian curl -s 127.0.0.1:81/issue
    create memory -d --limit-memory 32M --restart-condition none host tail /dev/zero
    eventually says 'out of memory' skep service ps --json memory
    create forks -d --limit-pids 3 --restart-condition none host sh -c 'for i in 1 2 3 4 5; do sleep 9 & done; wait'
    eventually says 'non-zero exit' skep service ps --json forks
    create cpu --limit-cpu 0.02 host sh -c 'while :; do :; done'
    eventually grep -q '^nr_throttled [1-9]' /sys/fs/cgroup/skep/skep-task-*/cpu.stat
    skep service rm low memory forks cpu
}

the_journal_has_priorities_and_identifiers() {
    says '^WARN .* out of memory' journalctl -t skep -p warning -o cat
    says '^skep: cannot listen' journalctl -t skep -p err -o cat
    lacks INFO journalctl -t skep -p warning
    lacks 'did not stop in time' journalctl -t skep
}

a_failed_join_leaves_nothing() {
    fails 1 'cannot join .*undone' ./skep install --join vm1 --token wrong
    fails 1 '^$' compgen -G '/etc/systemd/system/skep*'
    [ ! -e /usr/local/bin/skep ] && [ ! -e /etc/skep ] && [ ! -e /var/lib/skep/node.json ]
}

node_add_joins_a_worker() {
    says 'vm2 is ready: a worker' skep node add op@vm2
    holds 'length == 0' token ls
    ssh vm2 test ! -e /etc/skep/token
}

the_overlay_crosses_both() {
    skep service scale --timeout 10m app_web=2
    for node in vm1 vm2; do
        eventually says "on $node" docker exec "$(container app_client)" wget -qO- web
        eventually says "on $node" curl -sm 30 vm2
    done
}

start_load() {
    create slow --constraint node.hostname==vm2 --network app_default "${MARKS[@]}" --stop-grace-period 3m $IMAGE \
        sh -c 'trap "sleep 15; wget -qO /marks/last web; exit" TERM; sleep 100000 & wait'
    # With this heartbeat the node is not declared down during the check, so only its clean shutdown can move the tasks.
    skep cluster update --heartbeat 10m
    create db --constraint node.hostname==vm2 --mount src=db,dst=/db --stop-grace-period 1s $IMAGE sleep 100000
    skep service update --constraint-rm node.hostname==vm2 db
    systemd-run -u load sh -c 'while sleep 0.2; do busybox wget -qO- 127.0.0.1 || echo failed; done >/root/published 2>&1'
    docker exec -d "$(container app_client)" \
        sh -c 'until [ -e /tmp/stop ]; do wget -qO- web || echo failed; sleep 0.2; done >/data/virtual 2>&1'
    eventually grep -q vm2 published
}

replicas_moved_at_once_and_no_request_failed() {
    eventually holds 'map(select(.state == "running") | .node) == ["vm1", "vm1"]' service ps app_web
    says 'its node was shut down' skep task why "$(skep service ps -q -f node=vm2 app_web)"
    eventually holds 'map(.state) | sort == ["running", "shutdown"]' service ps db
    holds 'all(.node == "vm2")' service ps db
    systemctl stop load
    docker exec "$(container app_client)" sh -c ': >/tmp/stop'
    answers=(published /var/lib/docker/volumes/app_data/_data/virtual)
    for file in "${answers[@]}"; do grep -q '^on vm1$' "$file"; done
    fails 1 '^$' grep -v '^on vm[12]$' "${answers[@]}"
    echo "note: $(cat "${answers[@]}" | wc -l) requests"
    skep cluster update --heartbeat 5s
}

containers_kept_their_network_to_the_end() {
    grep 'on vm1' /var/marks/last
    says 'stopping all tasks' journalctl -b -1 -t skep-shim
    lacks 'did not stop in time|ordering cycle' journalctl -b -1 -p notice
}

the_only_manager_is_not_uninstalled() {
    fails 3 'only manager of a swarm of 2 nodes' skep uninstall --yes
    skep service rm db
    skep service scale app_web=1
}

a_worker_leaves() {
    skep leave
    eventually says '^(inactive|failed)$' systemctl is-active skep
    fails 1 'left the swarm' skep install
}

node_add_joins_a_manager() {
    the_swarm_has_one_node
    says 'a manager at 198.51.100.2:4242' skep node add --role manager root@vm2
    eventually holds 'map(.role) == ["voter", "voter"]' members
    skep service wait --timeout 10m slow
}

the_swarm_has_one_node() { holds 'length == 1' node ls; }

purge_leaves_nothing() {
    skep uninstall --purge --force --yes
    lacks . leftovers
    docker volume inspect foreign
}

a_job_runs_on() {
    create job -d --mode replicated-job "${MARKS[@]}" $IMAGE \
        sh -c '[ -e /marks/first ] && exec echo again; : >/marks/first; sleep 100000'
    eventually test -e /var/marks/first
    eventually holds '.[0].state == "running"' service ps job
    ln -s /dev/null "/etc/systemd/system/$1.service"
    sync
}

write_configs() { for number in {1..1000}; do echo x | skep config create "c$number" - >/dev/null && echo "c$number"; done; }

a_power_cut_loses_no_acknowledged_write() {
    eventually skep status
    xargs skep config inspect <acknowledged
}

no_dead_container_is_listed_as_running() { eventually holds 'all(.state != "running")' task ls; }

the_interrupted_job_runs_again_on() {
    systemctl unmask "$1.service"
    systemctl start "$1.socket" "$1.service"
    skep service wait --timeout 10m job
    says again skep service logs job
}

uninstall_keeps_the_data_and_an_empty_disk_begins_no_swarm() {
    skep uninstall --yes
    lacks . docker ps -aq
    docker volume inspect app_data
    mv /var/lib/skep /var/lib/away
    fails 3 'is empty, and this machine has been a node' ./skep install
    mv /var/lib/away /var/lib/skep
    ./skep install
    eventually says 'on vm1' curl -sm 30 127.0.0.1
}

a_container_runs_on_podman() {
    systemctl enable --now podman.socket
    podman import image.tar $IMAGE
    ./skep install --engine-socket /run/podman/podman.sock
    create slow "${MARKS[@]}" --mount src=data,dst=/data --restart-condition on-failure --stop-signal SIGUSR1 \
        --stop-grace-period 3m $IMAGE sh -c 'trap "echo TERM >>/marks/signals" TERM
            trap "sleep 20 && echo USR1 >>/marks/signals; exit 0" USR1; : >/marks/ready; sleep 100000 & wait'
    eventually test -e /var/marks/ready
}

it_got_only_its_stop_signal_and_runs_again() {
    diff /var/marks/signals <(echo USR1)
    eventually holds 'map(.state) | sort == ["running", "shutdown"]' service ps slow
}

the_old_release_runs() {
    mkdir /etc/skep
    echo 'SKEP_OPTIONS="--advertise 198.51.100.2:4242"' >/etc/skep/options
    sed -i 's/^TimeoutStopSec=5min/TimeoutStopSec=7min/' /etc/systemd/system/skep-shim.service
    systemctl enable --now skep
    a_stack_answers_on_port_80
    create process host sleep 100000
}

# install_upgrades_it_with_the_same_pids FEATURE-LEVEL
install_upgrades_it_with_the_same_pids() {
    before=$(pids)
    ./skep install
    eventually test "/proc/$(main_pid skep-shim)/exe" -ef /usr/local/bin/skep
    eventually says "feature_level: $1" skep cluster inspect
    says 'on vm2' curl -sm 30 vm2
    says 'on vm2' docker exec "$(container app_client)" wget -qO- web
    [ "$(pids)" = "$before" ]
    echo "note: $(wc -l <<<"$before") pids"
    says 7min systemctl show -P TimeoutStopUSec skep-shim
    grep -x 'SKEP_OPTIONS=--advertise 198.51.100.2:4242 --existing' /etc/skep/options
    # 008aa98 did not mark its volumes, so a purge would keep this one.
    skep service rm app_client
    eventually docker volume rm app_data
}

the_package_starts_nothing() {
    dpkg -i skep.deb
    fails 1 '^$' pgrep -x skep
    [ ! -e /var/lib/skep ] && ls /usr/share/man/man1/skep.1.gz /usr/share/bash-completion/completions/skep
}

its_upgrade_restarts_the_daemon_alone() {
    skep install
    create process host sleep 100000
    before=$(pids) daemon=$(main_pid skep)
    dpkg -i skep.deb
    eventually test "/proc/$(main_pid skep-shim)/exe" -ef /usr/bin/skep
    [ "$(pids)" = "$before" ] && [ "$(main_pid skep)" != "$daemon" ]
}

its_removal_keeps_the_data() {
    dpkg -r skep
    fails 1 '^$' pgrep -x 'skep|sleep'
    [ ! -e /etc/systemd/system/skep.service ] && [ -e /var/lib/skep/node.json ]
}

# The guest's own registry, for the checks without an engine.
REGISTRY=localhost:5000
own_docker() { curl -fsS --unix-socket /var/lib/skep/docker.sock "localhost$1"; }
# job NAME FLAGS SCRIPT: runs the script once in a container, and waits until it has ended.
job() {
    # shellcheck disable=SC2086
    create "$1" -d --restart-condition none $2 $REGISTRY/nginx sh -c "$3"
    eventually holds '.[0].state | test("complete|failed|rejected")' service ps "$1"
}

push_nginx() {
    printf 'version: 0.1\nstorage: {filesystem: {rootdirectory: /var/lib/docker-registry}}\nhttp: {addr: "127.0.0.1:5000"}\n' \
        >/etc/docker/registry/config.yml
    systemctl restart docker-registry
    eventually curl -fs $REGISTRY/v2/
    ./push-image http://$REGISTRY nginx:latest image
}

nginx_answers_without_an_engine() {
    systemctl stop docker.socket docker containerd
    dpkg --purge --force-depends docker.io podman containerd
    rm -f /run/docker.sock
    nft flush ruleset
    sysctl -w net.ipv4.ip_forward=0
    push_nginx
    ./skep install
    says 'built-in containers' skep doctor
    skep network create net
    create web -p 80:80 --network net --mount src=data,dst=/data --stop-signal QUIT \
        --health-cmd 'wget -qO- 127.0.0.1' --health-interval 10s --health-start-period 5m \
        $REGISTRY/nginx sh -c 'echo start >>/data/starts; exec nginx -c /etc/nginx.conf'
    says 'on ' curl -sm 30 127.0.0.1
    job client '--network net' 'wget -qO- web'
    says 'on ' skep service logs client
    says 'containers run with /usr/bin/crun' journalctl -u skep
}

two_nodes_run_nginx() {
    local node
    ./skep install --containers builtin
    skep node add op@vm2
    mkdir image/www && head -c 1000000 /dev/urandom >image/www/big
    sed -i 's|location / {|location /big { root /www; } &|' image/etc/nginx.conf
    tar -c -C image . | docker import - site
    docker save site | skep image push -
    skep network create net
    for node in 1 2; do
        create "web$node" --constraint node.hostname==vm$node --network net -p 8$node:80 --hostname vm$node site nginx -c /etc/nginx.conf
    done
}

# On vm2: counts the packets on the link that have the marker in the clear, since the first call or the last `iptables -Z`.
markers() { iptables-save -c -t mangle | tr '[:' '  ' | awk '/--string/ { sum += $1 } END { print sum }'; }
from_task() { docker exec "$(container web2)" wget -qO- "$1"; }
# From a task through the overlay, and through the published ports of both nodes.
send_markers() {
    eventually says 'on vm1' from_task web1/marker-text
    eventually says 'on vm1' curl -sm 10 127.0.0.1:81/marker-text
    eventually says 'on vm2' ssh vm1 curl -sm 10 127.0.0.1:82/marker-text
}

the_link_shows_a_marker() {
    ssh vm1 skep cluster update --encrypt-traffic=false --timeout 10m
    iptables -t mangle -A PREROUTING -i eth1 -m string --algo bm --string marker-text
    iptables -t mangle -A POSTROUTING -o eth1 -m string --algo bm --string marker-text
    send_markers
    (($(markers) >= 3))
    iptables -t mangle -Z
}

encryption_is_turned_on() {
    skep cluster update --encrypt-traffic --timeout 10m
    says '1 of 1 peers answer' skep doctor
    says wireguard ip -n "$(ip netns list | grep -o 'skep-.*-tunnel')" -details link
    fails 1 '^$' pgrep wireguard-go
}

the_link_shows_no_marker() {
    send_markers
    [ "$(markers)" = 0 ]
}

delete_tunnel() {
    local namespace
    namespace=$(ip netns list | grep -o 'skep-.*-tunnel')
    ip -n "$namespace" link delete "$(ip netns exec "$namespace" wg show interfaces)"
}

megabyte() { [ "$("$@" | wc -c)" = 1000000 ]; }

two_open_ports_and_a_small_mtu_carry_a_megabyte() {
    local rules='table inet host { chain input { type filter hook input priority 0; ct state established accept
        iifname eth1 meta l4proto . th dport != { tcp . 22, tcp . 4242, udp . 4243 } drop; }; }'
    ip link set eth1 mtu 1400
    nft "$rules"
    ssh vm1 nft -f - <<<"$rules"
    eventually says 1270 docker exec "$(container web2)" /bin/busybox cat /sys/class/net/eth0/mtu
    eventually megabyte from_task web1/big
    eventually megabyte curl -sm 60 127.0.0.1:81/big
    eventually megabyte ssh vm1 curl -sm 60 127.0.0.1:82/big
}

# WireGuard ignores a handshake that is older than the last one of that key.
a_node_whose_clock_has_gone_back_is_heard() {
    eventually says 'on vm1' curl -sm 10 127.0.0.1:81
    date -s '-3 minutes'
    # Only this node can dial, as behind NAT.
    nft 'table inet host { chain input { type filter hook input priority 0; udp dport 4243 @th,64,8 1 drop; }; }'
    delete_tunnel
    eventually says 'on vm1' curl -sm 10 127.0.0.1:81
    date -s '+3 minutes'
}

only_an_archive_of_the_image_stays() {
    docker tag $IMAGE site
    docker save -o site.tar site
    systemctl stop docker.socket docker containerd docker-registry
    dpkg --purge --force-depends docker.io containerd docker-registry
}

note_memory() { free -m | awk -v when="$1" '/^Mem/ { printf "note: %s, %d of %d MiB are available\n", when, $7, $2 }'; }

install_and_ten_replicas_fit() {
    note_memory 'without skep'
    ./skep install
    skep image push site.tar
    create web --replicas 10 -p 80:80 --hostname 'web{{.Task.Slot}}' --stop-signal QUIT site nginx -c /etc/nginx.conf
}

answering_replicas() { curl -sm 30 -H 'Connection: close' '127.0.0.1/?[1-40]' | sort -u | grep -c '^on web'; }

all_ten_answer() {
    eventually says '^10$' answering_replicas
    grep -x 'oom_kill 0' /proc/vmstat
    note_memory 'with ten containers'
}

only_the_appliance_and_a_registry_stay() {
    IMAGE_CONFIG='"Cmd":["nginx","-c","/etc/nginx.conf"]' push_nginx
    systemctl stop docker.socket docker containerd
    dpkg --purge --force-depends docker.io containerd
    rm skep
    fails 1 '^$' type -P skep
}

# The units are those of docs/guides/embedding.md.
the_appliance_runs_its_services() {
    eventually curl -fs $REGISTRY/v2/
    note_memory 'without the appliance'
    sed 's,/bin/skep ,/bin/appliance ,' skep-shim.service >/etc/systemd/system/skep-shim.service
    cat >/etc/systemd/system/appliance.service <<END
[Unit]
Wants=skep-shim.service
After=skep-shim.service
[Service]
ExecStart=/usr/local/bin/appliance /var/lib/skep $REGISTRY/nginx --external-shim
END
    systemctl daemon-reload
    restart_appliance
    note_memory 'with its process and its container'
}

restart_appliance() {
    systemctl restart appliance
    eventually says 'web: 1 of 1' journalctl "_PID=$(main_pid appliance)"
    eventually test "/proc/$(main_pid skep-shim)/exe" -ef /usr/local/bin/appliance
    eventually says '"running"' own_docker /containers/json
    eventually says '^on ' curl -sm 30 127.0.0.1:8080
}

appliance_pids() { main_pid skep-shim && pgrep -xf 'sleep 1000000' && pgrep -f 'nginx -c /etc/nginx.conf'; }

its_upgrade_keeps_them() {
    before=$(appliance_pids)
    cp /usr/local/bin/appliance newer
    mv newer /usr/local/bin/appliance
    restart_appliance
    [ "$(appliance_pids)" = "$before" ]
    grep -x 'oom_kill 0' /proc/vmstat
}

containers_are_limited_and_confined() {
    job memory '--limit-memory 32M' 'busybox tail /dev/zero'
    says 'out of memory' skep service ps --json memory
    job forks '--limit-pids 3' 'for i in 1 2 3 4 5; do sleep 9 & done; wait'
    says "can't fork" skep service logs forks
    job seen '--limit-cpu 0.5 --init' 'busybox cat /sys/fs/cgroup/cpu.max /proc/self/attr/current /proc/self/status
        busybox mknod /dev/disk b 254 0; busybox head -c1 /dev/disk'
    for line in '50000 100000' 'skep-container-2 .enforce' 'Seccomp:.2' 'CapEff:.0*a80425fb' 'disk: Operation not permitted'; do
        says "$line" skep service logs seen
    done
    web=$(own_docker /containers/json | jq -r '.[0].Id')
    says '^ *[1-9]' eval "own_docker '/containers/$web/stats?stream=0' | jq .memory_stats.usage"
    says '^nobody' docker -H unix:///var/lib/skep/docker.sock exec -tu nobody "$web" busybox id -un
    skep service rm client memory forks seen
}

an_upgrade_restarts_no_container() {
    before=$(pids)
    { cat skep && echo other; } >newer
    chmod +x newer
    ./newer install
    eventually cmp "/proc/$(main_pid skep-shim)/exe" newer
    [ "$(pids)" = "$before" ]
    says 'on ' curl -sm 30 127.0.0.1
}

# a_pull_reaches_its download|unpacking|end
a_pull_reaches_its() {
    rm -rf large && cp -a image large && mkdir large/files
    head -c 60M /dev/urandom | split -b 30K - large/files/
    (cd large && sha256sum files/* >sums)
    ./push-image http://$REGISTRY large:latest large
    sync
    create large -d --mode replicated-job $REGISTRY/large sh -c 'busybox sha256sum -cs sums && echo whole || echo damaged; sleep 5'
    has_reached() {
        case $1 in
            download) find /var/lib/skep/images -newer large/sums -type f -size +1M | grep . ;;
            unpacking) find /var/lib/skep/images -path '*/files/ab' -cnewer large/sums | grep . ;;
            end) holds '.[0].state | test("starting|running|complete")' service ps large ;;
        esac
    }
    until has_reached "$1"; do sleep 0.05; done
}

the_image_is_whole_or_absent() {
    eventually holds 'any(.state == "complete")' service ps large
    says whole skep service logs large
    lacks damaged skep service logs large
    skep service rm large
}

nginx_is_back_with_its_volume() {
    eventually says 'on ' curl -sm 30 127.0.0.1
    (($(wc -l </var/lib/skep/volumes/data/_data/starts) > 1))
}

a_purge_leaves_nothing_of_the_containers() {
    skep uninstall --purge --yes
    ln -s /bin/true /usr/local/bin/docker
    hash -r
    lacks . leftovers
}

"$@"
