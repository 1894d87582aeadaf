# shellcheck shell=bash
# Functions that the scripts share. Source this file before changing directory.
# dist, notices and release also run on a Mac, so what they use must work with bash 3.2 and the tools of BSD.

root=$(cd "$(dirname "${BASH_SOURCE[0]}")/.." && pwd)
target_dir=${CARGO_TARGET_DIR:-$root/target}
[[ $target_dir = /* ]] || target_dir=$PWD/$target_dir
# The running script: its absolute path, and the name that starts its error messages.
script=$(cd "$(dirname "$0")" && pwd)/${0##*/}
script_name=${script##*/scripts/}

## Messages and preconditions

say() { printf '%s\n' "$*" >&2; }

# die MESSAGE [HINT [EXIT-CODE]]
die() {
    say "$script_name: $1"
    [ -z "${2:-}" ] || say "hint: $2"
    exit "${3:-1}"
}

# usage ARGUMENT: prints the script's opening comment. Exits with 0 if ARGUMENT asks for help, and otherwise with 2.
usage() {
    local text
    text=$(sed -n '2,/^[^#]/s/^# \{0,1\}//p' "$script")
    case $1 in
        -h | --help | help) printf '%s\n' "$text" && exit 0 ;;
        *) say "$text" && exit 2 ;;
    esac
}

# run_step COMMAND...: runs a step of the checks, and prints its name and its time.
run_step() {
    printf '\n== %s\n' "$*"
    local began=$SECONDS
    "$@" || return
    printf -- '-- done in %d s\n' $((SECONDS - began))
}

# compile CARGO-ARGUMENT...: cargo, for a long build. On Linux rustc allocates with jemalloc, and huge pages save it about 7 % of its time.
# Many kernels give them only to a program that asks.
compile() {
    local options=
    [[ $OSTYPE != linux* ]] || options=thp:always,metadata_thp:always
    MALLOC_CONF=${MALLOC_CONF-$options} cargo "$@"
}

# matches GREP-ARGUMENT...: `grep -q` for a pipeline. It reads all its input, because the writer's SIGPIPE would fail the pipeline.
matches() { grep "$@" >/dev/null; }

need_root() { ((EUID == 0)) || die "it needs root" "run it with sudo"; }

# need_programs PROGRAM[:DEBIAN-PACKAGE]...: exits if any is missing, and names the packages to install.
# It adds the sbin directories to PATH, because Debian leaves them out for ordinary users.
need_programs() {
    local entry programs=() to_install=()
    PATH=$PATH:/usr/sbin:/sbin
    for entry; do
        type -P "${entry%%:*}" >/dev/null && continue
        programs+=("${entry%%:*}") to_install+=("${entry#*:}")
    done
    ((${#programs[@]} == 0)) || die "not installed: ${programs[*]}" "apt-get install ${to_install[*]}"
}

# lock FILE: exits if another run holds the lock. Start daemons with `9>&-`, so that they do not inherit it.
lock() {
    mkdir -p "$(dirname "$1")"
    exec 9>"$1"
    flock -n 9 || die "it is already running in this checkout" "wait until that run has ended"
}

# Prints the address of the Debian mirror that this machine's apt uses.
debian_mirror() {
    local mirror
    # shellcheck disable=SC2016 # apt expands it.
    mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' | sort -u | sed -n 1p)
    [ -n "$mirror" ] || die "apt knows no Debian mirror" "run apt-get update"
    echo "$mirror"
}

## The binary

# Up to 0.6.0 the debug build had a twin with this name.
[ "${SKEP_PROFILE:-}" != fast ] || SKEP_PROFILE=debug

# sha256 [FILE...]: `sha256sum`, which an older macOS lacks.
sha256() {
    if command -v sha256sum >/dev/null; then sha256sum "$@"; else shasum -a 256 "$@"; fi
}

# export_protoc: the build of raft needs protoc 3. The crate protobuf-build 0.14 brings one for other machines, but on Apple
# silicon it panics (src/protobuf_impl.rs). There this sets PROTOC to the crate's program for Intel Macs, which Rosetta runs.
export_protoc() {
    local manifest
    [[ -z ${PROTOC:-} && $(rustc -vV) = *'host: aarch64-apple-darwin'* ]] || return 0
    [[ $(protoc --version 2>/dev/null) != 'libprotoc 3.'* ]] || return 0
    manifest=$(cargo metadata --locked --format-version 1 --manifest-path "$root/Cargo.toml" |
        grep -o '"manifest_path":"[^"]*/protobuf-build[^/"]*/Cargo.toml' | cut -d '"' -f 4)
    export PROTOC=${manifest%/*}/bin/protoc-osx-x86_64
    "$PROTOC" --version >/dev/null 2>&1 ||
        die "the build needs protoc 3, or Rosetta to run the one for Intel Macs" \
            "run \`softwareupdate --install-rosetta\`, or set PROTOC to the protoc of protobuf 21, which calls itself 3.21"
}

# skep_path DEFAULT-PROFILE: prints SKEP_BIN if it is set, and otherwise where cargo puts the binary of SKEP_PROFILE.
skep_path() { echo "${SKEP_BIN:-$target_dir/${SKEP_PROFILE:-$1}/skep}"; }

# build_skep DEFAULT-PROFILE: builds SKEP_PROFILE (debug, or a profile of Cargo.toml) unless SKEP_BIN is set. Then exports the binary's
# absolute path as SKEP_BIN, so that child scripts use the same binary.
build_skep() {
    local profile=${SKEP_PROFILE:-$1} path options
    path=$(skep_path "$1")
    if [ -n "${SKEP_BIN:-}" ]; then
        [ -x "$path" ] || die "SKEP_BIN=$path is not an executable"
    else
        command -v cargo >/dev/null || die "cargo is not installed" "install Rust 1.100 or newer, see https://rustup.rs"
        command -v cc >/dev/null || die "no C compiler is installed" "apt-get install gcc libc6-dev"
        # Naming any test makes Cargo turn on the features that the tests use, so scripts/check can reuse all of this build.
        if [ "$profile" = debug ]; then options=(--test layers); else options=(--profile "$profile"); fi
        if [ -x "$path" ]; then
            options+=(--quiet)
        else
            say "building skep ($profile): the first time takes several minutes; SKEP_BIN names a binary to use instead"
        fi
        compile build --locked --bin skep --manifest-path "$root/Cargo.toml" "${options[@]}"
    fi
    SKEP_BIN=$(realpath -s "$path")
    export SKEP_BIN
}

## Waiting and measuring

# poll TIMEOUT-SECONDS INTERVAL-SECONDS COMMAND...: repeats the command until it succeeds. Returns 1 after the timeout.
poll() {
    local deadline=$((SECONDS + $1))
    until "${@:3}"; do
        ((SECONDS < deadline)) || return 1
        sleep "$2"
    done
}

now_ms() { date +%s%3N; }

# Prints the median of the numbers on standard input, one to a line. For an even count, that is the mean of the middle two.
median() {
    LC_ALL=C sort -n | LC_ALL=C awk '
        { sorted[NR] = $1 }
        END { if (NR) printf "%.10g\n", (sorted[int((NR + 1) / 2)] + sorted[int(NR / 2) + 1]) / 2; else exit 1 }'
}

# json_number NAME: prints the first number with that name in the indented JSON on standard input.
json_number() { sed -n "s/^ *\"$1\": \([0-9.e-]*\),\?$/\1/p" | sed -n 1p; }

## Private hosts and engines. The caller must run in its own network and mount namespaces.

# add_host NAME PORT ADDRESS/PREFIX: creates the network namespace NAME, and connects its eth0 to the existing bridge `lan`.
# PORT names the bridge's end of the link.
add_host() {
    ip netns add "$1"
    ip link add "$2" up master lan type veth peer name eth0 netns "$1"
    ip -n "$1" address add "$3" dev eth0
    ip -n "$1" link set eth0 up
    ip -n "$1" link set lo up
}

# Call this once before `start_dockerd`. Otherwise dockerd would use the machine's containerd and write a key to /etc/docker.
hide_system_docker() {
    mount -t tmpfs tmpfs /run
    [ ! -d /etc/docker ] || mount -t tmpfs tmpfs /etc/docker
    unset "${!DOCKER_@}" {HTTP,HTTPS,ALL}_PROXY {http,https,all}_proxy
}

# start_dockerd DIRECTORY CGROUP: starts dockerd on DIRECTORY/engine.sock, and leaves its pid in $!.
# DIRECTORY must be short enough for socket paths.
start_dockerd() {
    dockerd --data-root "$1/data" --exec-root "$1/exec" --pidfile "$1/engine.pid" --host "unix://$1/engine.sock" \
        --cgroup-parent "/$2" --exec-opt native.cgroupdriver=cgroupfs >>"$1/dockerd.log" 2>&1 </dev/null &
}

# start_registry DIRECTORY ADDRESS: starts Debian's docker-registry, and leaves its pid in $!.
start_registry() {
    printf 'version: 0.1\nstorage: {filesystem: {rootdirectory: "%s"}}\nhttp: {addr: "%s"}\n' \
        "$1/registry" "$2" >"$1/registry.yml"
    docker-registry serve "$1/registry.yml" >>"$1/registry.log" 2>&1 </dev/null &
}

# remove_cgroup CGROUP: removes the cgroups that dockerd leaves behind.
remove_cgroup() { find /sys/fs/cgroup -depth -type d \( -name "$1" -o -path "*/$1/*" \) -delete 2>/dev/null || true; }
