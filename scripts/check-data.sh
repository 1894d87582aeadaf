# shellcheck shell=bash
# The part of scripts/check-containers that `scripts/check-containers data` runs: databases on pinned volumes, and a Compose file,
# on the three managers of check-reach.sh.
#
# It also needs Debian's postgresql, etcd-server and etcd-client.

: "${dir:?is set by scripts/check-containers}" "${root:?}"

push_images() {
    local programs=(/usr/lib/postgresql/*/bin/postgres) bin
    bin=${programs[-1]%/*}
    # A new volume gets the owner of the image's directory.
    install -d -o nobody -m 700 "$dir/images/postgres/data"
    IMAGE_CHANGES="ENV PATH=$bin:/usr/bin:/bin" import_image postgres "" "$bin"/{postgres,initdb,psql,pg_isready} \
        "$bin"/../lib/{plpgsql,dict_snowball}.so /usr/share/postgresql /usr/share/zoneinfo/UTC
    import_image quay.io/coreos/etcd:v3.5.17 "" /usr/bin/{etcd,etcdctl}
    import_image busybox "" /usr/bin/true
}

write_compose_file() {
    mkdir -p "$dir/shop"
    cat >"$dir/shop/compose.yaml" <<'YAML'
services:
  db:
    image: postgres
    user: nobody
    restart: always
    shm_size: 128m
    stop_signal: SIGINT
    command: [sh, -c, '[ -e /data/PG_VERSION ] || { initdb -D /data && echo "host all all all trust" >>/data/pg_hba.conf; }; exec postgres -D /data -i -k /tmp']
    healthcheck: { test: [CMD, pg_isready, -h, 127.0.0.1], interval: 1s, retries: 60 }
    volumes: ["data:/data"]
  migrate:
    image: postgres
    user: nobody
    command: [psql, -h, db, -c, "${MIGRATION}", postgres]
    depends_on: { db: { condition: service_healthy } }
  app:
    image: busybox
    restart: always
    command: [sleep, "100000"]
    stop_grace_period: 0s
    environment: [VERSION]
    depends_on: { migrate: { condition: service_completed_successfully } }
volumes: { data: {} }
YAML
    printf '%s\n' 'MIGRATION="create table if not exists t as select generate_series(1, 1000)"' VERSION=1 >"$dir/shop/.env"
}

deploy_shop() { (cd "$dir/shop" && skep stack deploy -q --compose >/dev/null); }
sql() { skep exec shop_db.1 psql -h 127.0.0.1 -tAc "$1" postgres </dev/null; }
has_rows() { eventually prints 1001 sql 'select count(*) from t'; }
home_of() { skep --json volume ls | jq -r ".[] | select(.name == \"$1\") | .node"; }
databases() { pgrep -cf '^postgres -D /data'; }
waits_because() { skep service why shop_db | grep "volume shop_data is pinned to node $1"; }
failed_migration_stops_the_deploy() {
    local code=0
    MIGRATION='select 1 / 0' VERSION=2 deploy_shop 2>/dev/null || code=$?
    [ $code = 7 ] && prints 1 skep exec shop_app.1 sh -c 'echo $VERSION' </dev/null
}

# move_volume NODE: the commands of docs/volumes.md.
move_volume() {
    sed -n '/^### Moving a volume/,/^## /p' "$root/docs/volumes.md" | sed -n '/^```sh/,/^```$/{/```/d;p}' |
        sed "s/pgdata/shop_data/g; s/\bdb=/shop_db=/; s/--node n2/--node $1/; s/sleep 1d/sleep 100000/" >"$dir/move.sh"
    # shellcheck disable=SC1091 # It was just written.
    (cd "$dir" && set -e && . ./move.sh) </dev/null >/dev/null
}

check_postgres() {
    local home
    write_compose_file
    check "a Compose file deploys in the order of depends_on" deploy_shop
    sql 'insert into t values (0)' >/dev/null
    check "a failed migration stops the deploy" failed_migration_stops_the_deploy
    # The commands go through h1, which must stay.
    for home in h2 h3; do
        [ "$(home_of shop_data)" = $home ] || check "the manual's steps move the volume to $home" move_volume $home
        check "the rows are on $home" eval "has_rows && prints $home home_of shop_data"
        skep service update -q --force shop_db >/dev/null
        check "they survive a forced update" has_rows
        skep node update --availability drain --wait $home >/dev/null 2>&1
        check "after a drain the task waits" eventually waits_because "$home, which is drained"
        check "and no database runs" prints 0 databases
        skep node update --availability active $home >/dev/null
        check "they survive the drain" has_rows
        ip link set "port${home#h}" down
        check "the task waits for its lost node" eventually waits_because "$home, which is down"
        sleep 5
        check "and no second database starts" prints 1 databases
        ip link set "port${home#h}" up
        check "they survive the loss" has_rows
        skep stack rm shop >/dev/null
        deploy_shop
        check "they survive stack rm and a deploy" has_rows
    done
    skep stack rm --detach=false shop >/dev/null
    check "volume ls has the size" eval "skep --json volume ls | jq -e '.[0].size_bytes > 10e6' >/dev/null"
    skep volume rm --yes shop_data >/dev/null
    check "volume rm deletes the data" prints "" engine 3 volume ls -q
}

etcdctl_in() { skep exec "cluster_etcd.$1" etcdctl "${@:2}" </dev/null; }

# The stack of docs/volumes.md. This image has no entry point.
check_etcd() {
    sed -n '/^### A volume for each replica/,/^## /p' "$root/docs/volumes.md" | sed -n '/^```yaml/,/^```$/{/```/d;p}' |
        sed 's/^    volumes:.*/&\n    command: etcd\n    healthcheck: {test: etcdctl endpoint health, interval: 1s, start_period: 2m}/' >"$dir/etcd.yml"
    check "three etcd members form a cluster by their slot names" eval "skep stack deploy -q -c $dir/etcd.yml cluster >/dev/null"
    check "each has a volume on a node of its own" prints "h1 h2 h3" eval "skep --json volume ls | jq -r '.[].node' | sort | xargs"
    etcdctl_in 1 put key value >/dev/null
    skep service update -q --force cluster_etcd >/dev/null
    skep stack rm cluster >/dev/null
    skep stack deploy -q -c "$dir/etcd.yml" cluster >/dev/null
    check "a key survives an update, stack rm and a deploy" eventually prints value etcdctl_in 3 get --print-value-only key
}

step_data() {
    push_images
    check_postgres
    check_etcd
}
