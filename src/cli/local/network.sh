# shellcheck shell=bash
# shellcheck disable=SC2154 # common.sh sets the variables.
# Machines, and what they need from the host: a bridge, forwarding, address translation and name servers.
#
# A machine is a process with its own network, mounts, processes and host name. All that it has ends with that process, as in a
# power cut. The host gets no mount.

bridge() { echo "skl$cluster_id"; }
link() { echo "skl$cluster_id-$1"; }
table() { echo "skep-local-$cluster_id"; }
has_link() { ip link show dev "$1" >/dev/null 2>&1; }

# mac IP: a machine keeps its link address after a crash, so its peers need not learn a new one.
mac() {
    # shellcheck disable=SC2086 # The numbers are separate arguments.
    printf '02:73:%02x:%02x:%02x:%02x\n' ${1//./ }
}

## The host's network

# other_route root|match SUBNET: prints another link's route that lies within the subnet, or that includes it. Default routes, and the
# halves of one that a VPN sets, do not count.
other_route() {
    ip -4 route show table all "$1" "$2.0/24" 2>/dev/null |
        grep -vE "^([a-z]+ )?(default|[0-9.]+/[0-7]) | dev $(bridge) " | sed -n '1s/ *$//p' || true
}

# Prints a free subnet. The search starts at a place that follows from the directory, so that it also avoids a stopped cluster.
free_subnet() {
    local number=$((16#$cluster_id)) step candidate
    for step in $(seq 0 39); do
        candidate=10.$((200 + number % 50)).$(((number / 50 + step) % 256))
        ((step < 20)) || candidate=192.168.$((128 + (number + step) % 120))
        if [ -z "$(other_route root "$candidate")$(other_route match "$candidate")" ]; then
            echo "$candidate"
            return
        fi
    done
    die "this machine has routes to all subnets that were tried" "a VPN may claim them; see \`ip route\`"
}

# Creates what is missing of the host's side, and renews the rules, which a firewall's restart may have removed.
connect_host() {
    local subnet bridge other
    subnet=$(cat "$own/subnet")
    bridge=$(bridge)
    need ip:iproute2 nft:nftables
    lock_host
    if ! has_link "$bridge"; then
        other=$(other_route root "$subnet")
        [ -z "$other" ] || refuse "the cluster's subnet $subnet.0/24 is now in use by the route \`$other\`" \
            "free it, or begin a new cluster after \`$as_root down --wipe\`"
        other=$(other_route match "$subnet")
        [ -z "$other" ] || warn "the cluster's subnet $subnet.0/24 hides a part of the route \`$other\`"
        rm -f -- "$base"/[mw]*/cut
        ip link add "$bridge" address "$(mac "$subnet.254")" type bridge
    fi
    ip address replace "$subnet.254/24" dev "$bridge"
    ip link set "$bridge" up
    echo 1 >"/proc/sys/net/ipv4/conf/$bridge/forwarding"
    forward "$subnet"
    pass_iptables
    exec 7<&-
    copy_name_servers
}

# Takes back all that `connect_host` and `cut_off` have done, or any part of it.
disconnect_host() {
    local family
    has_link "$(bridge)" || return 0
    [ "$EUID" = 0 ] || die "only root can remove the machines of this cluster" "run \`$as_root down\`"
    lock_host
    each_iptables_rule remove_iptables_rule
    # The last cluster ends the forwarding.
    ip -o link show type bridge | grep -E ': skl[0-9a-f]{6}:' | grep -v ": $(bridge):" >/dev/null || end_forwarding
    for family in ip bridge; do nft delete table "$family" "$(table)" 2>/dev/null || true; done
    # The bridge goes last, because it tells a repeated `down` that something is left.
    ip link delete "$(bridge)"
    exec 7<&-
}

# Clusters share the host's settings, and change them one at a time.
lock_host() {
    exec 7</run
    flock 7
}

# This file lists the host's links on which a cluster has turned on forwarding, each with the value that `ip_forward` had then.
# A reboot removes it with those settings.
forwarding_file=/run/skep-local.forwarding

# forward SUBNET: lets the machines reach whatever the host reaches. Replies need forwarding on the host's own links. A link that
# had none still forwards nothing else, except to the ports of a container engine that starts later.
forward() {
    local link setting closed=() guard=''
    for link in $(ip -4 route show table all | awk '{ for (i = 1; i < NF; i++) if ($i == "dev") print $(i + 1) }' | sort -u); do
        setting=/proc/sys/net/ipv4/conf/$link/forwarding
        if [[ $link != lo && $(cat "$setting") = 0 ]]; then
            echo "$link $(cat /proc/sys/net/ipv4/ip_forward)" >>"$forwarding_file"
            closed+=("$setting")
        fi
    done
    if [ -s "$forwarding_file" ]; then
        guard="iifname { $(sed 's/\(.*\) .*/"\1"/' "$forwarding_file" | sort -u | paste -s -d ,) }"
        guard+=" ct state != { established, related } ct status & dnat == 0 drop"
    fi
    nft -f - <<END
table ip $(table)
delete table ip $(table)
table ip $(table) {
    chain postrouting {
        type nat hook postrouting priority 100
        ip saddr $1.0/24 ip daddr != { $1.0/24, 224.0.0.0/4 } masquerade
    }
    chain forward {
        type filter hook forward priority 0
        $guard
    }
}
END
    for setting in "${closed[@]}"; do echo 1 >"$setting"; done
}

end_forwarding() {
    local link before
    [ -f "$forwarding_file" ] || return 0
    while read -r link before; do
        # A program that has since turned on forwarding for the whole host relies on it, as Docker does.
        (($(cat /proc/sys/net/ipv4/ip_forward) <= before)) || continue
        [ ! -d "/proc/sys/net/ipv4/conf/$link" ] || echo 0 >"/proc/sys/net/ipv4/conf/$link/forwarding"
    done <"$forwarding_file"
    rm "$forwarding_file"
}

# Docker and ufw drop packets in the chains of iptables, also those between the ports of a bridge. No other table can overrule that.
pass_iptables() { each_iptables_rule insert_iptables_rule; }

each_iptables_rule() {
    local iptables
    # Both kinds of iptables filter, whichever the host prefers. A look at the legacy table would create it.
    for iptables in $(type -P iptables-nft || type -P iptables) \
        $(! grep -qsx filter /proc/net/ip_tables_names || type -P iptables-legacy); do
        "$1" INPUT -i "$(bridge)" -j ACCEPT
        "$1" FORWARD -i "$(bridge)" -j ACCEPT
        "$1" FORWARD -o "$(bridge)" -m conntrack --ctstate RELATED,ESTABLISHED -j ACCEPT
    done
}

# A chain that nobody uses is left alone, because a rule would create a table that stays.
insert_iptables_rule() {
    "$iptables" -w -S "$1" 2>/dev/null | grep -vx -- "-P $1 ACCEPT" >/dev/null || return 0
    "$iptables" -w -C "$@" 2>/dev/null || "$iptables" -w -I "$@"
}

remove_iptables_rule() { "$iptables" -w -D "$@" 2>/dev/null || true; }

# Writes the machines' resolv.conf. They cannot reach a resolver on the host's loopback, so they ask the servers behind it.
copy_name_servers() {
    local file servers
    for file in /etc/resolv.conf /run/systemd/resolve/resolv.conf /run/NetworkManager/no-stub-resolv.conf; do
        if servers=$(grep -sE '^nameserver[[:space:]]+[0-9.]+[[:space:]]*$' "$file" | grep -v '[[:space:]]127\.'); then
            echo "$servers" >"$own/resolv.conf"
            grep -E '^(search|options)' "$file" >>"$own/resolv.conf" || true
            return
        fi
    done
    # The former servers stay, or those that the user has written.
    touch "$own/resolv.conf"
    [ -s "$own/resolv.conf" ] ||
        warn "the nodes reach no name server of this machine; to pull images, put \`nameserver IP\` into $own/resolv.conf"
}

## Partitions

is_cut() { [ -f "$base/$1/cut" ] && has_link "$(bridge)"; }

# cut_off NODE...: drops the frames between these machines and the others. The host's own frames are not forwarded, and so pass.
cut_off() {
    local name links
    links=$(for name; do echo "\"$(link "$name")\""; done | paste -s -d ,)
    nft -f - <<END
table bridge $(table) {
    chain forward {
        type filter hook forward priority 0
        iifname { $links } oifname != { $links } drop
        iifname != { $links } oifname { $links } drop
    }
}
END
    for name; do touch "$base/$name/cut"; done
}

heal() {
    nft "table bridge $(table); delete table bridge $(table)"
    rm -f -- "$base"/[mw]*/cut
}

## Machines

machine_pid() { holder "$1/machine"; }

# Sets the caller's `enter` to the words that run a command in a node's machine. A subshell must not print them: if it were
# interrupted, the command would run on the host.
entering() { enter=(nsenter --target "$(machine_pid "$1")" --net --mount --uts --ipc --pid); }

in_machine() {
    local enter
    entering "$1"
    "${enter[@]}" "${@:2}"
}

# call_in_machine NODE FUNCTION ARGUMENT...
call_in_machine() { in_machine "$1" bash -euc "$(declare -f "$2"); $2 \"\$@\"" "${@:2}"; }

# Starts a node's machine, unless it runs. Its link comes up last, so a machine without that is left from an interrupted start.
power_on() {
    local name=$1 link address
    link=$(link "$name")
    address=$(host "$name")
    if machine_pid "$name" >/dev/null && [ -n "$(ip link show dev "$link" up 2>/dev/null)" ]; then
        call_in_machine "$name" mount_resolv_conf "$own/resolv.conf"
        return 0
    fi
    power_off "$name"
    # As process 1, the shell also reaps the machine's orphans.
    detach "$base/$name/machine.log" env -C / unshare --net --mount --uts --ipc --pid --fork --mount-proc --propagation slave \
        flock --no-fork "$base/$name/machine" bash -c 'while :; do sleep 1d; done' "machine-$name"
    await machine_pid "$name" || die "cannot create the machine $name: $(tail -n 1 "$base/$name/machine.log")"
    ip link add "$link" master "$(bridge)" type veth peer name eth0 address "$(mac "$address")" netns "$(machine_pid "$name")"
    call_in_machine "$name" furnish "$base" "$name" "$address"
    call_in_machine "$name" mount_resolv_conf "$own/resolv.conf"
    ip link set "$link" up
}

# furnish BASE NAME IP: runs in a new machine.
furnish() {
    local kept
    echo "$2" >/proc/sys/kernel/hostname
    # Nodes keep network namespaces and sockets in /run, and must not find the host's engine or systemd there.
    mkdir -p "$1/$2/run"
    mount -n -t tmpfs -o mode=755 tmpfs "$1/$2/run"
    for kept in /run/current-system /run/media /run/user "$1"; do
        [[ $kept = /run/* && -d $kept ]] || continue
        mkdir -p "$1/$2$kept"
        mount -n --rbind "$kept" "$1/$2$kept"
    done
    mount -n --move "$1/$2/run" /run
    # A node learns from this id that its machine has booted.
    cat /proc/sys/kernel/random/uuid >/run/boot_id
    mount -n --bind /run/boot_id /proc/sys/kernel/random/boot_id
    ip link set lo up
    ip address add "$3/24" dev eth0
    ip link set eth0 up
    ip route add default via "${3%.*}.254"
}

# mount_resolv_conf FILE: runs in a machine. The mount is lost whenever the host replaces its own file, as VPN clients do.
mount_resolv_conf() {
    [ ! /etc/resolv.conf -ef "$1" ] || return 0
    # The host's resolv.conf may be a link into /run.
    if [ ! -e /etc/resolv.conf ]; then install -D /dev/null "$(realpath -m /etc/resolv.conf)"; fi
    mount -n --bind "$1" /etc/resolv.conf
}

# The link goes first, or the kernel would close the machine's connections, which a power cut does not.
power_off() {
    local pid task
    ip link delete "$(link "$1")" 2>/dev/null || true
    # The kernel ends all other processes of the machine before its first.
    if pid=$(machine_pid "$1"); then kill_and_wait "$pid"; fi
    # Cgroups belong to the host, and would outlast the machine.
    for task in "$(data "$1")"/shim/tasks/*; do
        [ -e "$task" ] || continue
        find /sys/fs/cgroup -depth -type d -path "*/skep-task-${task##*/}*" -delete 2>/dev/null || true
    done
}

## Sites on localhost

# Browsers send every name under .localhost to the loopback. HAProxy passes its free ports 80 and 443 on to a manager that
# answers, as a load balancer would. Unlike a firewall rule, a listener takes no traffic from a server that starts later.
serve_localhost() {
    local port name ports=() config
    type -P haproxy >/dev/null || return 0
    if holder cluster.d/localhost.lock >/dev/null && grep -qxF "# $(names m | xargs)" "$own/localhost.cfg"; then return; fi
    end_localhost
    config="# $(names m | xargs)
global
    maxconn 400
    uid 65534
    gid 65534
defaults
    mode tcp
    timeout connect 500ms
    timeout client 1h
    timeout server 1h
    retries $(names m | wc -l)
    option redispatch 1"
    for port in 80 443; do
        ! is_listening 127.0.0.1 "$port" || continue
        ports+=("$port")
        config+=$'\n'"listen port-$port"$'\n'"    bind 127.0.0.1:$port"
        for name in $(names m); do config+=$'\n'"    server $name $(host "$name"):$port"; done
    done
    ((${#ports[@]} > 0)) || return 0
    echo "$config" >"$own/localhost.cfg"
    detach "$own/localhost.log" env -C / flock --no-fork "$own/localhost.lock" haproxy -db -f "$own/localhost.cfg"
    await is_listening 127.0.0.1 "${ports[0]}" || warn "HAProxy has ended; see $own/localhost.log"
}

serves_localhost() { holder cluster.d/localhost.lock >/dev/null && grep -q ':443$' "$own/localhost.cfg"; }

end_localhost() {
    local pid
    if pid=$(holder cluster.d/localhost.lock); then kill_and_wait "$pid"; fi
}
