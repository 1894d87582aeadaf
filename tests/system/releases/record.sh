# shellcheck shell=sh disable=SC2154 # record.rs sets $repository.
# The steps of record.rs. They give a swarm each kind of state that its release has, through the release's own commands.
#
# The steps also write these files into /srv/stacks, which travel with the recording:
#
#   listings     the commands whose answers are recorded
#   deploy.sh    deploys the stacks
#   serves.sh    succeeds once their tasks run, and have their files
#
# Certificates and keys last as long as the release allows, which is ten years for a user's key.

# since LEVEL: whether the release has this feature level.
since() {
    [ "$(skep --json cluster inspect | sed -n 's/.*"feature_level": *\([0-9]*\).*/\1/p')" -ge "$1" ]
}

# retry COMMAND...: repeats it for up to two minutes.
retry() {
    for _ in $(seq 240); do
        if "$@"; then return; fi
        sleep 0.5
    done
    return 1
}

# listed COMMAND...: adds commands to the listings.
listed() { printf '%s\n' "$@" >>/srv/stacks/listings; }

choose_flags() {
    if skep run --help | grep -q -e --containers; then echo --containers builtin; fi >/srv/flags
}

token_differs_from() { [ "$(skep token show --role manager)" != "$1" ]; }

set_up_the_swarm() {
    mkdir /srv/stacks
    touch /srv/stacks/deploy.sh /srv/stacks/serves.sh
    skep cluster update --cert-expiry 36000d --snapshot-bytes 48MiB
    # A new root gives the first manager a certificate that lasts. The tokens change when that is done.
    token=$(skep token show --role manager)
    skep ca rotate
    retry token_differs_from "$token"
    listed 'cluster inspect' 'ca show' 'token show' 'token ls' 'node ls' 'node inspect m1' 'node inspect w' 'node inspect lost'
}

change_the_members() {
    retry skep node demote removed
    retry skep node rm --force removed
    skep node update w --label disk=ssd
    skep node update m3 --availability drain
    skep token create --role worker --label rack=2 --ttl 3650d --uses 3
    skep token rotate --role worker
}

store_objects() {
    echo one | skep config create first - --label kept=yes
    echo gone | skep config create removed -
    skep config rm removed
    echo hunter2 | skep secret create password -
    skep extension create route
    echo payload | skep resource create home - --kind route
    listed 'config ls' 'config inspect first' 'config inspect last' 'secret ls' 'secret inspect password' 'extension ls' 'resource ls' \
        'resource inspect home'
}

run_services() {
    since 3 || return 0
    skep cluster update --task-history-limit 3
    skep network create --attachable --internal --subnet 10.77.0.0/24 --label kept=yes back
    skep service create -q --name everywhere --mode global --restart-condition any host sleep 100000
    skep service create -q --name worker --replicas 2 --constraint node.hostname!=lost --secret password --config first \
        --publish published=8081,target=8081 --publish published=8082,target=8082,protocol=udp --env STAGE=1 \
        --restart-condition on-failure --update-order start-first --update-failure-action rollback --rollback-order stop-first \
        --reserve-memory 8MiB --health-cmd true --health-interval 1s --update-monitor 1s host sleep 100000
    skep service update -q --env-add STAGE=2 worker
    skep service create -q --name once --mode replicated-job --constraint node.hostname==w host true
    skep service create -d --name failed --restart-condition none --constraint node.hostname==w host false
    skep service create -d --name leap --mode replicated-job --replicas 0 --label 'skep.schedule=0 6 29 2 *' host true
    skep service create -d --name unplaced --network back --endpoint-mode dnsrr --constraint node.labels.disk==tape \
        --placement-pref spread=node.labels.rack --publish mode=host,published=8083,target=80 --mount type=tmpfs,dst=/tmp \
        --mount type=bind,src=/etc,dst=/host,readonly --mount type=volume,src=cache,dst=/cache registry.test:5000/none sleep 1d
    listed 'network ls' 'network inspect back' 'service ls' 'node ps w' 'node ps lost'
    for service in everywhere worker once failed leap unplaced; do
        listed "service inspect $service" "service ps $service"
    done
}

# The images have no program, which keeps the recording small. Their containers mount the machine's busybox.
make_images() {
    mkdir -p image/files/data archive
    echo image >image/files/name
    IMAGE_CONFIG='"Volumes":{"/data":{}}' "$repository/scripts/push-image" http://registry.test:5000 cache:latest image/files
    tar -cf archive/layer.tar -C image/files .
    layer=$(sha256sum <archive/layer.tar | cut -d ' ' -f 1)
    echo "{\"architecture\":\"amd64\",\"os\":\"linux\",\"config\":{},\"rootfs\":{\"type\":\"layers\",\"diff_ids\":[\"sha256:$layer\"]}}" \
        >archive/config.json
    echo '[{"Config":"config.json","RepoTags":["app:1"],"Layers":["layer.tar"]}]' >archive/manifest.json
    tar -cf app.tar -C archive config.json layer.tar manifest.json
    skep image push -q app.tar
}

deploy_stacks() {
    since 3 || return 0
    files=$repository/tests/system/releases
    cp "$files/tools.yaml" /srv/stacks
    echo settings >/srv/stacks/settings
    echo 'cd /srv/stacks; skep stack deploy -q -c tools.yaml tools' >>/srv/stacks/deploy.sh
    echo 'skep service wait -q tools_clock --timeout 1s; skep service logs --raw tools_clock | grep -q hunter2' >>/srv/stacks/serves.sh
    listed 'stack ls' 'service inspect tools_clock' 'service ps tools_clock'
    if since 4; then
        make_images
        mkdir /srv/stacks/shop
        cp "$files/compose.yaml" /srv/stacks/settings /srv/stacks/shop
        if since 5; then
            skep https enable
            cp "$files/site.yaml" /srv/stacks/shop/compose.override.yaml
            echo 'cd /srv/stacks/shop; skep up -q -c compose.yaml -c compose.override.yaml' >>/srv/stacks/deploy.sh
        else
            echo 'cd /srv/stacks/shop; skep stack deploy -q --compose' >>/srv/stacks/deploy.sh
        fi
        listed 'image ls' 'volume ls' 'stack ps shop'
        for service in web db cache migrate; do listed "service inspect shop_$service"; done
        cat >>/srv/stacks/serves.sh <<'END'
for service in web db cache; do skep service wait -q shop_$service --timeout 1s; done
[ "$(skep exec shop_db.1 /busybox cat /data/rows)" = kept ]
END
    fi
    for version in 1 2; do
        [ ! -d /srv/stacks/shop ] || echo VERSION=$version >/srv/stacks/shop/.env
        sh -e /srv/stacks/deploy.sh
    done
    if since 4; then skep exec shop_db.1 /busybox sh -c 'echo kept >/data/rows'; fi
}

operate() {
    since 4 || return 0
    skep network create --opt encrypted private
    # On a busy machine two nodes may have no handshake by the time that the command gives up.
    skep cluster update --encrypt-traffic || skep cluster update --encrypt-traffic --force
    listed 'network inspect private'

    since 5 || return 0
    skep volume claim spare w
    openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 7000 -subj /CN=own.test \
        -addext subjectAltName=DNS:own.test -addext basicConstraints=CA:FALSE -keyout own.key -out own.pem
    skep cert add own.pem own.key
    skep user add ann --role admin --ttl 3650d >/dev/null
    skep user add guest --role viewer --ttl 3650d >/dev/null
    skep user add ci --role deployer --stack shop --ttl 3650d >/dev/null
    skep alert add hook http://10.90.0.254:9/alerts
    skep alert silence 30d --service unplaced
    skep backup enable /mnt --key-file /srv/recovery.key
    skep backup now
    listed 'https status' 'route ls' 'cert ls' 'user ls' 'alert ls' 'backup ls' 'stack history shop' 'events --kind stack'

    since 6 || return 0
    skep cluster update --early-successors=false
    key=$(skep user add previews --role deployer --stack 'shop-pr-*' --host '*.preview.internal' --ttl 3650d)
    echo 'services: {web: {image: nginx, deploy: {replicas: 0}}}' >preview.yaml
    env -u SKEP_DATA_DIR SKEP_CONTEXT="$key" skep up -q --resolve-image never -c preview.yaml shop-pr-1

    since 7 || return 0
    skep env set --stack shop MAIL=off
    skep stack protect shop
    skep route pause files.internal --allow 10.90.0.0/24
    listed 'env ls --stack shop'

    since 8 || return 0
    skep map put settings motd 'be kind'
    skep map put settings gone soon
    skep map rm settings gone
    listed 'map ls' 'map ls settings'
}

is_down() { skep node ls | grep -w "$1" | grep -qiw down; }

finish() {
    retry is_down lost
    retry sh -e /srv/stacks/serves.sh
    echo last | skep config create last -
    # A manager without a leader applies only what it knows to be committed, and it stores that knowledge with later entries.
    for round in 1 2 3; do
        skep node update m3 --label round=$round
        sleep 0.5
    done
}

# save_backup DIRECTORY
save_backup() {
    (umask 077 && echo correct-horse-battery-staple >"$1/passphrase")
    skep backup save "$1/backup.skep" --passphrase-file "$1/passphrase"
}

# copy_files DIRECTORY: copies /srv without the mounts of running containers, and without sockets.
copy_files() {
    mkdir "$1"
    tar --numeric-owner --one-file-system --warning=no-file-ignored --warning=no-file-changed -cf - -C /srv . | tar --numeric-owner -xpf - -C "$1"
}

# pack ARCHIVE: runs on the host that has the registry and the repository of backups.
pack() {
    # This image is the machine's busybox, which no node has pulled.
    rm -rf registry/docker/registry/v2/repositories/box
    find registry -type f -size +100k -delete
    cp -a registry repository recorded
    # The segments of a log are mostly zeros.
    find recorded -type f -size +1M -exec fallocate --dig-holes {} \;
    mkdir -p "$(dirname "$1")"
    tar --numeric-owner --sparse -cf - -C recorded . | xz -6 >"$1"
}
