# shellcheck shell=bash
# The part of scripts/check-containers that its steps `encrypted`, `nat` and `encrypted-speed` run: the stack of check-shop.sh with
# encrypted traffic, on the hosts of check-builtin.sh. h2 has dockerd.
#
#   encrypted         captures the link while the tunnel, the rules and skep are removed; turns encryption on and off under load
#   nat               every link has an MTU of 1400, only 4242/tcp and 4243/udp are open, and h3 is behind NAT
#   encrypted-speed   an encrypted overlay beside a bare tunnel
#
# It also needs Debian's wireguard-tools and tcpdump, and wireguard-go where the kernel has no WireGuard.

: "${dir:?is set by scripts/check-containers}" "${step:?}"
PRIVATE=172.16.3
# ADDRESS TEXT [LINK]: sends the text to port 9000 every 20 ms, also while that fails.
SENDER='
import socket, sys, time
while True:
    try:
        with socket.socket(type=socket.SOCK_DGRAM) as sender:
            sender.setsockopt(socket.SOL_SOCKET, socket.SO_BROADCAST, 1)
            sender.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, "".join(sys.argv[3:]).encode())
            sender.sendto(sys.argv[2].encode() + b"\n", (sys.argv[1], 9000))
    except OSError:
        pass
    time.sleep(0.02)
'
RECEIVER='
import os, socket
receiver = socket.socket(type=socket.SOCK_DGRAM)
receiver.bind(("", 9000))
while True:
    os.write(1, receiver.recv(2000))
'

# Overrides that of check-containers.
create_host() {
    local name=h$1
    [ "$step $1" != "nat 3" ] || name=hnat
    add_host "$name" "port$1" "$LAN.$1/24"
    ip -n "$name" route add default via "$LAN.254"
    [ "$step" = nat ] || return 0
    ip link set "port$1" mtu 1400
    ip -n "$name" link set eth0 mtu 1400
    if [ "$name" = hnat ]; then put_behind_nat; fi
    on "$1" nft -f - <<'RULES'
table inet host {
    chain input {
        type filter hook input priority 0; policy accept
        ct state established,related accept
        iifname eth0 ip saddr != 192.0.2.254 meta l4proto . th dport != { tcp . 4242, udp . 4243 } drop
    }
    chain forward {
        type filter hook forward priority 0; policy accept
        iifname eth0 ct state new ip saddr != 192.0.2.254 drop
    }
}
RULES
}

# h3 itself has an MTU of 1500, and its router forwards no port.
put_behind_nat() {
    ip netns add h3
    ip -n hnat link add inner up type veth peer name eth0 netns h3
    ip -n hnat address add "$PRIVATE.1/24" dev inner
    ip -n h3 -batch - <<<"address add $PRIVATE.2/24 dev eth0
        link set eth0 up
        link set lo up
        route add default via $PRIVATE.1"
    on nat sysctl -qw net.ipv4.ip_forward=1
    on nat nft 'table ip nat { chain out { type nat hook postrouting priority 100; oifname eth0 masquerade random; }
        chain in { type filter hook input priority 0; iifname eth0 drop; }; }'
}

# Overrides that of check-builtin.sh. Workers have no --listen, as after `skep node add`.
start_node() {
    local flags=(--containers builtin)
    ! has_engine "$1" || flags=(--engine-socket "$dir/h$1/engine.sock")
    if [ "$1" = 1 ]; then flags+=(--listen "$LAN.1:4242"); else flags+=(--join "$LAN.1:4242" --token-file "$dir/token"); fi
    start "$1" skep "$dir/h$1/bin/skep" run --data-dir "$dir/h$1/skep" --name "h$1" "${flags[@]}"
}

# The hash in the names of a host's namespaces and tables.
node_tag() { on "$1" nft list tables | grep -oP 'skep-\K[0-9a-f]{12}' | sed -n 1p; }
# in_tunnel HOST COMMAND...
in_tunnel() { nsenter --net="/run/netns/skep-$(cat "$dir/h$1/tag")-tunnel" "${@:2}"; }
device_of() { echo "skw$(cat "$dir/h$1/tag")"; }
peers_of() { in_tunnel "$1" wg show "$(device_of "$1")" peers; }
mtu_in() { inside "$1" "cat /sys/class/net/eth*/mtu | sort | xargs"; }
encrypt() { skep cluster update "--encrypt-traffic=$1" >/dev/null 2>"$dir/said" || { cat "$dir/said" >&2 && false; }; }
note_tags() { for host in "${HOSTS[@]}"; do node_tag "$host" >"$dir/h$host/tag"; done; }

# background NAME NAMESPACE COMMAND...
background() {
    nsenter --net="$2" "${@:3}" >>"$dir/h0/$1.log" 2>&1 </dev/null &
    echo $! >"$dir/h0/$1.pid"
    disown
}

# `near` is a built-in container on h1, and `far` one of dockerd on h2.
create_pair() {
    local common=(-q --network plain --network secret --stop-signal KILL)
    skep network create --subnet 10.8.1.0/24 plain >/dev/null
    swarm 1 network create -d overlay --attachable --opt encrypted --subnet 10.8.2.0/24 secret >/dev/null
    skep service create "${common[@]}" --name app_near --constraint node.hostname==h1 nginx sleep 100000 >/dev/null
    skep service create "${common[@]}" --name app_far --constraint node.hostname==h2 -p 9000:9000/udp nginx sleep 100000 >/dev/null
}

start_markers() {
    local network
    background far "$(sandbox far)" python3 -c "$RECEIVER"
    background near "$(sandbox near)" python3 -c "$RECEIVER"
    for network in plain secret; do
        background "to-far-$network" "$(sandbox near)" python3 -c "$SENDER" "$(addresses_of near "app_far.$network")" "marker-$network"
        background "to-near-$network" "$(sandbox far)" python3 -c "$SENDER" "$(addresses_of far "tasks.app_near.$network")" "marker-$network"
    done
    background published /run/netns/h0 python3 -c "$SENDER" "$LAN.1" marker-published
}

markers_in() { grep -aohE 'marker-(plain|secret|published|injected)' "$@" | sort -u | sed s/marker-// | xargs; }
all_arrive() {
    : >"$dir/h0/far.log" && : >"$dir/h0/near.log"
    eventually prints "plain published secret" markers_in "$dir/h0/far.log"
    eventually prints "plain secret" markers_in "$dir/h0/near.log"
}

# captured COMMAND...: prints the markers that cross the link of h2 in the clear, from the command until all arrive again.
captured() {
    rm -f "$dir/capture"
    start 0 capture tcpdump -Z root -U -i port2 -w "$dir/capture"
    eventually test -e "$dir/capture"
    "$@" >&2
    sleep 1
    all_arrive
    end 0 capture
    markers_in "$dir/capture"
}

at_rest() { :; }
flush_rules() {
    local namespace
    for namespace in h1 "skep-$(cat "$dir/h1/tag")-tunnel"; do nsenter --net="/run/netns/$namespace" nft flush ruleset; done
    # That would also remove the rules of dockerd, which never restores them.
    on 2 nft list tables | grep skep | sed s/^/delete\ / | on 2 nft -f -
}
delete_devices() { for host in 1 2; do in_tunnel $host ip link delete "$(device_of $host)"; done; }
delete_namespaces() { for host in 1 2; do ip netns delete "skep-$(cat "$dir/h$host/tag")-tunnel"; done; }
shim_of() { pgrep -f "shim --connected --data-dir $dir/h$1/skep"; }
kill_shims() { for host in 1 2; do kill -KILL "$(shim_of $host)"; done; }
kill_everything() {
    for host in 1 2; do end $host skep KILL; done
    kill_shims
    delete_devices
    sleep 3
    for host in 1 2; do start_node $host; done
}
rotate_keys() {
    local before
    before=$(peers_of 1)
    skep cluster update --rotate-traffic-keys >/dev/null
    eventually eval "! peers_of 1 | matches -F '$before'"
}

check_captures() {
    local action
    for action in "$@"; do
        check "${action//_/ }: the link shows only: ${visible:-nothing}" prints "$visible" captured "$action"
    done
}

# As a user without privileges on the engine's host, through each of its links, and as VXLAN with the network's id.
injects_nothing() {
    local link id frame
    : >"$dir/h0/far.log" && : >"$dir/h0/near.log"
    for link in $(on 2 ip -json link | jq -r '.[] | select(.master // .ifname | startswith("skb")) | .ifname'); do
        [ "$(on 2 ip -json link show "$link" | jq -r '.[0].master // .[0].ifname')" = "$1" ] || continue
        on 2 setpriv --reuid 65534 timeout 1 /usr/bin/python3 -c "$SENDER" 255.255.255.255 marker-injected "$link" || [ $? = 124 ] || return
    done
    id=$(skep --json network inspect secret | grep -oP 'vxlanid_list": "\K\d+' | head -n 1)
    frame=$(printf '08000000%06x00' "$id")ffffffffffff0242000000010800450000 frame+=2b000000004011
    frame+=6dc10a0802faffffffff2328232800170000$(printf marker-injected | od -An -tx1 | tr -d ' \n')
    on 2 setpriv --reuid 65534 /usr/bin/python3 -c "import socket
for host in '127.0.0.1', '$LAN.1':
    for port in 4789, 4243: socket.socket(type=socket.SOCK_DGRAM).sendto(bytes.fromhex('$frame'), (host, port))" || return
    sleep 1
    ! grep -q injected "$dir/h0/far.log" "$dir/h0/near.log"
}

bridge_of_secret() {
    engine 2 network inspect "$(engine 2 network ls -q --filter "label=skep.network.id=$(skep network ls -q --filter name=secret)")" |
        jq -r '.[0].Options["com.docker.network.bridge.name"]'
}

says() { "${@:2}" 2>&1 | matches "$1"; }
doctor_says() { { skep_on "$1" doctor || true; } | grep "$2"; }
block() { on 2 nft "table inet block { chain input { type filter hook input priority -20; $1 drop; }; }"; }
unblock() { on 2 nft delete table inet block; }

check_faults() {
    block "udp dport 4243 meta length > 1300"
    check "doctor names an MTU that is too large" eventually doctor_says 1 "large packets are lost .* h1 and h2"
    skep cluster update --path-mtu 1300 >/dev/null
    check "--path-mtu mends it" eventually doctor_says 1 "peers answer in the tunnel"
    check "and lowers the MTU of running containers" eventually prints "1170 1450" mtu_in far
    skep cluster update --path-mtu 1500 >/dev/null
    block "udp dport 4243"
    check "why names a blocked port" eventually says "4243/udp of $LAN.[12] is open" skep service why app_far
    check "--encrypt-traffic is refused meanwhile" eval "! encrypt true 2>/dev/null && grep -q 'node h[123] .* node h[123]' $dir/said"
    unblock
    all_arrive
}

check_missed_switch() {
    local switch
    mkdir "$dir/h3/skep/shim/routes.new"
    encrypt true 2>/dev/null &
    switch=$!
    # h3 cannot save its routes, which holds the switch up until h2 has prepared and lost its daemon.
    eventually says 'preparing [0-9]' skep --json node inspect h2
    end 2 skep KILL
    rmdir "$dir/h3/skep/shim/routes.new"
    check "a switch that a node misses fails" fails wait $switch
    check "and says what is plain" grep -q 'node h2 has not switched' "$dir/said"
    check "so does doctor" doctor_says 1 'node h2 has not switched'
    start_node 2
    check "the node follows when its daemon is back" eventually encrypt true
    encrypt false
}

# A directory in the way of each temporary file does what a full disk does.
check_unsaved_switch() {
    local name files=("$dir"/h1/skep/shim/{routes,networks})
    mkdir "$dir/h3/skep/shim/routes.new"
    skep cluster update --encrypt-traffic --timeout 60s &>/dev/null &
    eventually says 'preparing [0-9]' skep --json node inspect h1
    mkdir "${files[@]/%/.new}"
    rmdir "$dir/h3/skep/shim/routes.new"
    for name in "${files[@]}"; do
        check "the next shim finds its ${name##*/} encrypted, although they cannot be saved" \
            eventually prints '["on"]' jq -c '[.. | .encryption? // empty] | unique' "$name"
    done
    rmdir "${files[@]/%/.new}"
    check "and the switch completes once they can" wait $!
    encrypt false
}

inlet_sockets() { in_tunnel 1 ss -Hltne | grep -o 'ino:[0-9]*' | sort; }
switch_on() { began=$(date +%s.%N) && encrypt true; }
switch_off() { began=$(date +%s.%N) && encrypt false; }
# shellcheck disable=SC2034 # check_failures reads `began`.
restart_daemons() { began=$(date +%s.%N) && kill_daemons; }

step_encrypted() {
    local visible="plain published" name inlets
    create_pair
    note_tags
    check "containers of both kinds have the lower MTU on the encrypted network" prints "1370 1450 1370 1450" eval "{ mtu_in near; mtu_in far; } | xargs"
    check "h3 shares no encrypted traffic, and is no peer" prints 1 count peers_of 1
    start_markers
    check_captures at_rest flush_rules delete_devices delete_namespaces kill_shims kill_everything rotate_keys
    check "a process of the host injects nothing" injects_nothing "$(bridge_of_secret)"
    check_faults

    paths >"$dir/paths"
    with_requests switch_on
    check_failures "encryption is turned on" 30
    check "running containers have the lower MTU" prints "1370 1370 1370 1370" eval "{ mtu_in near; mtu_in far; } | xargs"
    visible=
    check_captures at_rest flush_rules delete_devices delete_namespaces kill_shims kill_everything rotate_keys
    check "the site answers" eventually has_all_answers 0 "http://$LAN.1/api"
    with_requests update_services
    check_failures "two updates" 0
    with_requests restart_daemons
    check_failures "every daemon is killed" 0
    inlets=$(inlet_sockets)
    with_requests upgrade_in_place
    check "the ports in the tunnel stay open during an upgrade" prints "$inlets" inlet_sockets
    check_failures "an upgrade" 0
    with_requests switch_off
    check_failures "encryption is turned off" 30
    check "running containers have their MTU back" eventually prints "1370 1450 1370 1450" eval "{ mtu_in near; mtu_in far; } | xargs"
    visible="plain published"
    check_captures at_rest

    for name in far near {to-far,to-near}-{plain,secret} published; do end 0 "$name"; done
    check_unsaved_switch
    check_missed_switch
    skep service rm app_near app_far >/dev/null
    skep network rm plain secret >/dev/null
    check "no key is left" eventually eval "! compgen -G '$dir/h?/skep/shim/tunnel*'"
}

megabyte_from() { inside redis "wget -qO- $1/big | wc -c"; }

step_nat() {
    local host
    note_tags
    check_names
    skep service create -q --name big --mode global --network app_back -p 8082:80 --stop-signal KILL --hostname 'big-{{.Node.Hostname}}' \
        nginx sh -c 'head -c 1000000 /dev/urandom >/www/big && exec httpd -f -h /www' >/dev/null
    for host in "${HOSTS[@]}"; do check "1 MB arrives from a task on h$host" eventually prints 1000000 megabyte_from "big-h$host"; done
    for host in "${HOSTS[@]}"; do
        check "the published ports of h$host lead to every host" eventually has_all_answers "$host" http://127.0.0.1:8081/api
        check "with replies of 1 MB" prints 6000000 eval "on $host curl -sf -m 20 'http://127.0.0.1:8082/big?[1-6]' | wc -c"
    done
    in_tunnel 1 ip link delete "$(device_of 1)"
    check "the host behind NAT is found again after the tunnel is deleted" eventually prints 1000000 megabyte_from big-h3
    skep service rm big >/dev/null
    skep node rm --force h3 >/dev/null
    check "a removed node is no peer" poll 5 0.1 prints 1 count peers_of 1
    check "and loses its own tunnel" eventually fails in_tunnel 3 true
}

bare_tunnel() {
    local host other
    for host in 1 2; do wg genkey >"$dir/h$host/key"; done 2>/dev/null
    for host in 1 2; do
        other=$((3 - host))
        on $host ip link add "bare$host" type wireguard 2>/dev/null || on $host wireguard-go "bare$host"
        on $host wg set "bare$host" listen-port 5000 private-key "$dir/h$host/key" \
            peer "$(wg pubkey <"$dir/h$other/key")" endpoint "$LAN.$other:5000" allowed-ips "10.9.0.$other/32"
        ip -n "h$host" address add "10.9.0.$host/24" dev "bare$host"
        ip -n "h$host" link set "bare$host" up
    done
}

step_encrypted-speed() {
    local round
    create_pair
    bare_tunnel
    sleep 6
    for round in 1 2 3; do
        echo "$round $(measure /run/netns/h1 /run/netns/h2 10.9.0.2)" \
            "$(measure "$(sandbox near)" "$(sandbox far)" "$(addresses_of near tasks.app_far.secret)")"
    done | awk '{ printf "round %d: a bare tunnel %.2f Gbit/s, task to task %.2f Gbit/s (%d %%)\n", $1, $2, $4, 100 * $4 / $2 }'
    for host in 1 2; do ip -n "h$host" link delete "bare$host"; done
}
