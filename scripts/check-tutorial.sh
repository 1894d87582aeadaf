# shellcheck shell=bash
# The part of scripts/check-containers that `scripts/check-containers tutorial` runs: docs/tutorial.md, from its own text.
#
# A `yaml` block is saved under the name in its first line. An `sh` block is run, and must succeed. A `text` block is the output of
# the `sh` block before it, where `...` stands for any text. A comment `<!-- test: WORDS -->` applies to the next `sh` block:
#
#   skip      The block cannot run here.
#   repeat    The block only reads, and is repeated until its output matches.
#   load      No request to the site may fail while the block runs.
#   exit N    The block must exit with N.
#
# `<!-- test: disconnect m3 -->` and `<!-- test: reconnect m3 -->` do what the page asks the reader to do by hand.
#
# The hosts have no systemd, ssh or registry. `skep install` and `skep node add` therefore become `skep run`, and scripts/check-vm
# tests the real commands. The images are made from the machine's programs: Debian's nginx-light, and `traefik` on PATH.

: "${dir:?is set by scripts/check-containers}" "${root:?is set by lib.sh}"

## The machines

# Like the official images, these take Traefik's flags as the command, and nginx's servers from conf.d.
import_images() {
    local traefik
    traefik=$(command -v traefik) || die "traefik is not installed" "conda-forge has it"
    # `true` brings the dynamic loader, which Traefik needs and ldd does not list for it.
    IMAGE_CHANGES="ENTRYPOINT [\"$traefik\"]" import_image traefik:v3.7 "${HOSTS[*]}" "$traefik" /usr/bin/true
    install -D /dev/stdin "$dir/images/nginx:alpine/etc/nginx/nginx.conf" <<CONFIG
daemon off; pid /tmp/pid; error_log stderr; events {}
http { access_log off; $(printf '%s_temp_path /tmp; ' client_body proxy fastcgi uwsgi scgi) include conf.d/*.conf; }
CONFIG
    IMAGE_CHANGES='CMD ["nginx"]' import_image nginx:alpine "${HOSTS[*]}" /usr/sbin/nginx
}

# install_node HOST FLAGS...
install_node() {
    start "$1" skep "$dir/h$1/bin/skep" run --data-dir "$dir/h$1/skep" --name "m$1" --engine-socket "$dir/h$1/engine.sock" "${@:2}"
    eventually skep_on "$1" status
}

# add_nodes --role ROLE USER@ADDRESS...
add_nodes() {
    local target
    skep_on 1 token show "$1" "$2" >"$dir/token"
    for target in "${@:3}"; do install_node "${target##*.}" --join "$LAN.1" --token-file "$dir/token"; done
}

# Makes this subshell the reader's shell on m1.
# shellcheck disable=SC2317  # The page's commands call these functions.
become_reader() {
    export M1=$LAN.1 M2=$LAN.2 M3=$LAN.3
    cd "$dir/home" || exit
    skep() {
        case "$*" in
            install*) install_node 1 "${@:2}" ;;
            'node add'*) add_nodes "${@:3}" ;;
            *) skep_on 1 "$@" ;;
        esac
    }
    curl() { on 1 curl --max-time 10 "$@"; }
    # These two are in `eval` because shellcheck cannot parse the first, and takes the second for the `docker` of the whole script.
    eval './skep() { skep "$@"; }'
    eval 'docker() { command docker "${@//\/var\/lib\/skep/$dir/h1/skep}"; }'
}

## The page

# Writes each block and each `test:` comment to a file NUMBER.KIND in the given directory. The output of a block gets its number.
split_page() {
    awk -v parts="$1" '
        function name(kind) { return sprintf("%s/%03d.%s", parts, kind == "text" ? number : ++number, kind) }
        /^```$/ { file = ""; next }
        /^```/ { file = name(substr($0, 4)); next }
        file { print >file; next }
        /^<!-- test: .* -->$/ { print substr($0, 12, length($0) - 15) >name("test") }' "$root/docs/tutorial.md"
}

# has_output BLOCK: compares the last output with the page's, if the page shows one.
has_output() {
    local pattern
    [ -e "${1%.sh}.text" ] || return 0
    pattern=$(sed 's/[][*?\\]/\\&/g; s/\.\.\./*/g' "${1%.sh}.text")
    # shellcheck disable=SC2053  # The right side is a pattern.
    [[ $(<"$dir/output") == $pattern ]]
}

# run_block BLOCK WORDS. Do not call it in a condition: bash would then ignore `set -e` inside the block.
run_block() {
    local code expected=0 deadline=$((SECONDS + TIMEOUT_S)) title
    title=$(paste -sd ';' "$1")
    [[ ! $2 =~ exit\ ([0-9]+) ]] || expected=${BASH_REMATCH[1]}
    while :; do
        set +e
        (set -e; become_reader; eval "$(<"$1")") >"$dir/output" 2>&1 </dev/null
        code=$?
        set -e
        ((code == expected)) && has_output "$1" && break
        [[ $2 == *repeat* ]] && ((SECONDS < deadline)) && sleep 1 && continue
        cat "$dir/output" >&2
        die "FAILED: $title" "it exited with $code and printed the above; compare docs/tutorial.md"
    done
    echo "ok  $title"
    sed 's/^/      /' "$dir/output"
}

# run_block_under_load BLOCK WORDS
run_block_under_load() {
    local pid
    touch "$dir/loaded"
    load /run/netns/h0 "http://$LAN.2/" >"$dir/statuses" &
    pid=$!
    run_block "$@"
    rm "$dir/loaded"
    wait $pid
    check "none of $(wc -l <"$dir/statuses") requests fails meanwhile" prints 200 sort -u "$dir/statuses"
}

follow_tutorial() {
    local part words=
    import_images
    mkdir "$dir/home" "$dir/parts"
    split_page "$dir/parts"
    for part in "$dir"/parts/*; do
        case $part in
            *.yaml) cp "$part" "$dir/home/$(sed -n '1s/^# //p' "$part")" ;;
            *.test)
                case $(<"$part") in
                    'disconnect m3') ip link set port3 down ;;
                    'reconnect m3') ip link set port3 up ;;
                    *) words=$(<"$part") ;;
                esac
                ;;
            *.sh)
                case $words in
                    skip) ;;
                    load*) run_block_under_load "$part" "$words" ;;
                    *) run_block "$part" "$words" ;;
                esac
                words=
                ;;
            *.text) ;;
            *) die "docs/tutorial.md has a block of the unknown kind '${part##*.}'" ;;
        esac
    done
    for host in "${HOSTS[@]}"; do
        check "no container of the stack is left on m$host" eventually prints own engine "$host" ps -a --format '{{.Names}}'
    done
}
