# shellcheck shell=bash disable=SC2154
# What the benchmarks of the store beside its peers share: three members of etcd, their load, and the figures of several rounds.
# The caller sets `work` to its directory, and defines `node_pids`, which prints the processes of all systems.

etcd_pids=()

stop_etcd() {
    ((${#etcd_pids[@]} == 0)) || kill -KILL "${etcd_pids[@]}" 2>/dev/null || true
    ((${#etcd_pids[@]} == 0)) || wait "${etcd_pids[@]}" 2>/dev/null || true
    etcd_pids=()
    rm -rf "$work/etcd"
}

# These encode a gRPC request: a compression flag, the body's length, and length-delimited protobuf fields.
field() { printf '%b' "\\x$(printf %x $(($1 << 3 | 2)))"; length ${#2}; printf %s "$2"; }
length() { if (($1 < 128)); then printf '%b' "\\x$(printf %x "$1")"; else printf '%b' "\\x$(printf %x $(($1 & 127 | 128)))\\x$(printf %x $(($1 >> 7)))"; fi; }
message() {
    local size
    cat >"$work/body"
    size=$(stat -c %s "$work/body")
    printf '\0\0\0'
    printf '%b' "\\x$(printf %x $((size >> 8)))\\x$(printf %x $((size & 255)))"
    cat "$work/body"
}
write_etcd_requests() {
    { field 1 bench-key; field 2 "$(printf 'v%.0s' $(seq 256))"; } | message >"$work/put"
    field 1 bench-key | message >"$work/range"
}

# etcd's ports are below the range that scripts/cluster uses.
start_etcd() {
    local members="" n
    write_etcd_requests
    for n in 1 2 3; do members+="${members:+,}e$n=http://127.0.0.1:1439$n"; done
    for n in 1 2 3; do
        etcd --name "e$n" --data-dir "$work/etcd/e$n" --log-level error --quota-backend-bytes 8589934592 \
            --listen-client-urls "http://127.0.0.1:1438$n" --advertise-client-urls "http://127.0.0.1:1438$n" \
            --listen-peer-urls "http://127.0.0.1:1439$n" --initial-advertise-peer-urls "http://127.0.0.1:1439$n" \
            --initial-cluster "$members" --initial-cluster-state new >/dev/null 2>"$work/e$n.log" 9>&- &
        etcd_pids+=($!)
    done
    poll 10 0.1 etcd_has_leader || die "etcd has no leader after ten seconds"
}
endpoints=127.0.0.1:14381,127.0.0.1:14382,127.0.0.1:14383
etcd_leader() { ETCDCTL_API=3 etcdctl --endpoints=$endpoints endpoint status 2>/dev/null | awk -F', ' '$5 == "true" { print $1 }'; }
etcd_has_leader() { [ -n "$(etcd_leader)" ]; }
etcd_revision() { ETCDCTL_API=3 etcdctl --endpoints=$endpoints get none -w fields | awk '/^"Revision"/ { print $3 }'; }

# etcd_run WHAT CLIENTS TOTAL: appends a line "rate p50 p99" to $work/etcd.<what>.<clients>. It puts, unless WHAT is read or get.
# Each client has a connection of its own, unless the caller has set `etcd_streams` to the number of clients that share one.
etcd_run() {
    local what=$1 clients=$2 total=$3 call=Put before streams=${etcd_streams:-1}
    streams=$((clients < streams ? clients : streams))
    ((clients % streams == 0)) || die "$clients callers do not fill connections of $streams streams"
    rm -f "$work/log" # h2load appends
    [[ $what != read && $what != get ]] || call=Range
    before=$(etcd_revision)
    h2load -n "$total" -c $((clients / streams)) -m "$streams" -t 1 -d "$work/${call,}" \
        -H 'content-type: application/grpc' -H 'te: trailers' --log-file="$work/log" \
        "http://$(etcd_leader)/etcdserverpb.KV/$call" >"$work/out"
    grep -q " 0 failed, 0 errored, 0 timeout" "$work/out" || die "etcd: $(grep '^requests' "$work/out")"
    # gRPC errors have HTTP status 200, so h2load misses them. Check that each put raised the revision.
    [ $call = Range ] || (($(etcd_revision) == before + total)) || die "etcd has not made all $total puts"
    cut -f 3 "$work/log" | sort -n >"$work/sorted"
    awk -v total="$total" -v rate="$(sed -n 's/^finished in [^,]*, \([0-9.]*\) req.*/\1/p' "$work/out")" \
        'NR == int(total / 2) + 1 { p50 = $1 } NR == int(total * 99 / 100) + 1 { p99 = $1 } END { print int(rate), p50, p99 }' "$work/sorted" \
        >>"$work/etcd.$what.$clients"
}

# Waits until all systems are idle, so that one run's snapshot or dirty pages do not slow the next run.
settle() {
    local before
    # skep starts a deferred snapshot after one second without load.
    sleep 1.5
    sync -f "$work"
    for _ in $(seq 40); do
        before=$(busy_ticks)
        sleep 0.5
        (($(busy_ticks) - before > 4)) || return 0
    done
    say "the nodes are still busy after twenty seconds"
}
busy_ticks() { for pid in $(node_pids); do cat "/proc/$pid/stat"; done | awk '{ sum += $14 + $15 } END { print sum }'; }

# median_in FILE [COLUMN]
median_in() { cut -d ' ' -f "${2:-1}" "$1" | median | awk '{ print ($1 < 100 ? $1 : int($1)) }'; }
ratio() { awk -v a="$1" -v b="$2" 'BEGIN { printf (a < b ? "%.2f" : "%.1f"), a / b }'; }
