# shellcheck shell=bash
# The part of scripts/check-containers that checks where published ports answer, and who reaches the task ports of containers.

OTHER_LAN=198.51.100
IPV6_PREFIX=2001:db8:
UDP_ECHO='
import os, socket
server = socket.socket(type=socket.SOCK_DGRAM)
server.bind((os.environ["SKEP_HOST"], int(os.environ["PORT"])))
while True: server.sendto(*server.recvfrom(99))
'

# fetches HOST URL
fetches() { on "$1" curl -gsf -m 2 -o /dev/null "$2"; }
# The UDP socket is connected, so it accepts a reply only from the address that it sent to.
echoes() { on 0 timeout 2 bash -c "exec 3<>/dev/udp/$1/9000; echo hello >&3; head -n 1 <&3"; }
task_port() { engine "$1" port "$(containers web | awk -v host="$1" '$1 == host { print $2 }')" 80 | sed -n '1s/.*://p'; }
doctor_says() { { skep_on "$1" doctor || true; } | grep -F -- "$2"; }

# restart_node HOST FLAGS...
restart_node() {
    end "$1" skep
    start_node "$@"
    eventually skep_on "$1" status
}

# more_addresses add|delete: extra IPv4 and IPv6 addresses on h2 and on the outside host.
more_addresses() {
    on 0 ip address "$1" "$OTHER_LAN.254/24" dev lan
    on 0 ip address "$1" "$IPV6_PREFIX:fe/64" dev lan nodad
    on 2 ip address "$1" "$OTHER_LAN.2/24" dev eth0
    on 2 ip address "$1" "$OTHER_LAN.3/32" dev eth0
    on 2 ip address "$1" "$IPV6_PREFIX:2/64" dev eth0 nodad
    on 2 ip address "$1" "$IPV6_PREFIX:3/64" dev eth0 nodad
}

step_ports() {
    local address task
    task=$(task_port 2)
    skep service create -q --name echo -p 9000:9000/udp host python3 -c "$UDP_ECHO" >/dev/null
    more_addresses add
    for address in "$OTHER_LAN".{2,3} "$IPV6_PREFIX":{2,3}; do
        check "UDP is answered from $address" eventually prints hello echoes "$address"
    done
    check "the port answers over IPv6" eventually fetches 0 "http://[$IPV6_PREFIX:2]:8080/"
    check "the port answers on the loopback" eventually fetches 2 http://127.0.0.1:8080/
    check "a node reaches a task port" fetches 1 "http://$LAN.2:$task/"
    check "a container on the same node does too" inside far "timeout 2 wget -qO /dev/null $LAN.2:$task"
    check "an outside host does not" fails fetches 0 "http://$LAN.2:$task/"
    check "nor through the engine's proxy for IPv6" fails fetches 0 "http://[$IPV6_PREFIX:2]:$task/"
    on 0 ip address add 203.0.113.254/24 dev lan
    on 3 ip address add 203.0.113.3/32 dev eth0
    on 2 ip route add 203.0.113.0/24 dev eth0
    check "a node's new address is admitted" eventually on 3 curl -sf -m 2 --interface 203.0.113.3 "http://$LAN.2:$task/"
    on 2 ip route delete 203.0.113.0/24
    on 3 ip address delete 203.0.113.3/32 dev eth0
    on 0 ip address delete 203.0.113.254/24 dev lan

    end 2 skep KILL
    on 2 nft flush "$(on 2 nft list tables | grep -- -ports)"
    check "flushed rules come back without the daemon" eventually fails fetches 0 "http://$LAN.2:$task/"
    check "and admit the nodes" fetches 1 "http://$LAN.2:$task/"
    restart_node 2 --task-ports-allow "$LAN.254" --publish-addr "$OTHER_LAN.2,$OTHER_LAN.9"
    check "--task-ports-allow admits an outside host" eventually fetches 0 "http://$LAN.2:$task/"
    check "--publish-addr closes the other addresses" eventually fails published 2
    check "and keeps its own" eventually fetches 0 "http://$OTHER_LAN.2:8080/"
    check "doctor names an address that the node lacks" eventually doctor_says 2 "does not have the address $OTHER_LAN.9"
    on 2 ip address add "$OTHER_LAN.9/32" dev eth0
    check "that address answers when it comes" eventually fetches 0 "http://$OTHER_LAN.9:8080/"
    on 2 ip address delete "$OTHER_LAN.9/32" dev eth0
    restart_node 2
    check "without the flags the port is back" eventually published 2
    check "and the outside host is blocked" eventually fails fetches 0 "http://$LAN.2:$task/"

    on 3 ip address add 10.77.0.200/32 dev lo
    check "doctor names a node inside an overlay" eventually doctor_says 1 "10.77.0.200 of node h3"
    on 3 ip address delete 10.77.0.200/32 dev lo
    more_addresses delete
    skep service rm echo >/dev/null
}

# Checks that an upgrade from version 0.1.0 opens and closes no port until the flags ask for it.
old_ports_stay() {
    local task
    task=$(task_port 2)
    more_addresses add
    check "the upgrade has closed no task port" fetches 0 "http://$LAN.2:$task/"
    check "and has opened no address" fails fetches 0 "http://[$IPV6_PREFIX:2]:8080/"
    check "doctor names --publish-addr" eventually doctor_says 2 "--publish-addr all"
    check "doctor names --task-ports-allow" eventually doctor_says 2 "--task-ports-allow nodes"
    restart_node 2 --publish-addr all --task-ports-allow nodes
    check "the flags open the address" eventually fetches 0 "http://[$IPV6_PREFIX:2]:8080/"
    check "and close the port of the running task" eventually fails fetches 0 "http://$LAN.2:$task/"
    check "to outside hosts only" fetches 1 "http://$LAN.2:$task/"
    more_addresses delete
}
