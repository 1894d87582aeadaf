"""The machines of a year: servers, an outside with Pebble and a receiver of alerts, and their common wall clock.

The caller must run in new network, mount and PID namespaces. They have no route out, and end with it.
"""

import hashlib
import json
import mmap
import os
import shlex
import subprocess
import threading
import time
from collections.abc import Callable
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

FILES = Path(__file__).resolve().parent
OUTSIDE = "10.90.0.100"
DAY_S = 86_400
PATIENCE_S = 90


class Failure(Exception):
    """A command has failed, or something is not as it should be."""


def eventually(attempt: Callable[[], Any]) -> Any:
    """Repeats `attempt` while it raises a `Failure`, for at most `PATIENCE_S`."""
    deadline_s = time.monotonic() + PATIENCE_S
    while True:
        try:
            return attempt()
        except Failure:
            if time.monotonic() > deadline_s:
                raise
        time.sleep(1)


def shell(script: str) -> str:
    """Runs a script on the outside, and returns its output."""
    ended = subprocess.run(["sh", "-ec", script], stdin=subprocess.DEVNULL, capture_output=True, text=True)
    if ended.returncode != 0:
        raise Failure(f"`{script}` exits with {ended.returncode}: {ended.stdout}{ended.stderr}")
    return ended.stdout


def on(server: str, script: str) -> str:
    return shell(f"nsenter --target $(cat {server}/pid) --net --mount --uts env -C $PWD sh -ec {shlex.quote(script)}")


class World:
    """Its files are in the working directory."""

    def __init__(self, binary: str, server_count: int) -> None:
        self.binary = binary
        self.servers = {f"m{number}": f"10.90.0.{number}" for number in range(1, server_count + 1)}
        self.day = 0
        # The JSON bodies that the receiver has got.
        self.messages: list[Any] = []
        self.last_run_day: int | None = None
        self.next_run_hangs = False

    def start(self) -> None:
        self.isolate()
        self.start_receiver()
        self.start_pebble()
        for server in self.servers:
            self.start_server(server)
        self.push_busybox()

    def stop(self) -> None:
        """Stops the tasks, because their cgroups would outlive the namespaces."""
        for server in self.servers:
            try:
                on(server, "kill -9 $(cat /run/daemon.pid) || true; sleep 1; skep shim --stop")
                on(server, f"cp /var/lib/skep/shim/log {server}-shim.log")
            except Failure as failure:
                print(f"cannot stop {server}: {failure}")

    def go_to(self, day: int) -> None:
        self.day = day
        self.offset[0] = day * DAY_S

    def now_s(self) -> float:
        """Returns the time of all other programs. This one began before the library was set up."""
        return time.time() + self.day * DAY_S

    def isolate(self) -> None:
        """Hides the state of this machine, and gives each later program of the namespaces the shifted clock."""
        Path("offset").write_bytes(bytes(8))
        self.offset = memoryview(mmap.mmap(os.open("offset", os.O_RDWR), 8)).cast("q")
        shell(f"""mkdir bin etc; cp {shlex.quote(self.binary)} bin/skep; cp {shlex.quote(str(FILES))}/compose.yaml .
            cc -shared -fPIC -O2 -Wall -Wl,-z,now -DOFFSET_FILE=\\"$PWD/offset\\" -o clock.so {shlex.quote(str(FILES))}/clock.c
            echo $PWD/clock.so >etc/ld.so.preload
            echo nameserver {OUTSIDE} >etc/resolv.conf
            echo 127.0.0.1 localhost >etc/hosts
            mount -t overlay -o lowerdir=etc:/etc overlay /etc
            for dir in /run /boot /etc/skep /etc/docker; do [ ! -d $dir ] || mount -t tmpfs tmpfs $dir; done
            ip link set lo up
            ip link add lan address 02:00:00:90:00:64 up type bridge
            ip address add {OUTSIDE}/24 dev lan""")

    def start_receiver(self) -> None:
        world = self

        class Handler(BaseHTTPRequestHandler):
            def do_POST(self) -> None:
                message = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
                if not message["test"]:
                    print(f"day {world.day}: message: {message['title']}")
                    world.messages.append(message)
                self.answer("")

            def do_GET(self) -> None:
                self.answer("99999" if world.next_run_hangs else "0")
                world.next_run_hangs = False
                world.last_run_day = world.day

            def answer(self, text: str) -> None:
                self.send_response_only(200)
                self.end_headers()
                self.wfile.write(text.encode())

        threading.Thread(target=ThreadingHTTPServer((OUTSIDE, 5000), Handler).serve_forever, daemon=True).start()

    def start_pebble(self) -> None:
        """Pebble's own root is ca.pem, and that of the sites root.pem. Every name leads to the first server."""
        settings = {
            "listenAddress": f"{OUTSIDE}:14000",
            "managementListenAddress": f"{OUTSIDE}:15000",
            "certificate": "acme.pem",
            "privateKey": "acme.key",
            "httpPort": 80,
            "tlsPort": 443,
            # Older versions of Pebble read the first of these, and newer ones the second.
            "certificateValidityPeriod": 90 * DAY_S,
            "profiles": {"default": {"description": "90 days", "validityPeriod": 90 * DAY_S}},
        }
        Path("pebble.json").write_text(json.dumps({"pebble": settings}))
        issue = "openssl req -x509 -days 1000 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes"
        shell(f"""{issue} -subj /CN=ca -keyout ca.key -out ca.pem
            {issue} -subj /CN=acme -keyout acme.key -out acme.pem -CA ca.pem -CAkey ca.key \\
                -addext subjectAltName=IP:{OUTSIDE} -addext basicConstraints=CA:FALSE
            pebble-challtestsrv -http01= -https01= -tlsalpn01= -dns01 {OUTSIDE}:53 \\
                -defaultIPv4 {self.servers["m1"]} -defaultIPv6= >names.log 2>&1 &
            PEBBLE_VA_NOSLEEP=1 pebble -config pebble.json -dnsserver {OUTSIDE}:53 >pebble.log 2>&1 &""")
        eventually(lambda: shell(f"curl -fsS --cacert ca.pem -o root.pem https://{OUTSIDE}:15000/roots/0"))

    def start_server(self, server: str) -> None:
        """Starts a manager in the data directory of an installed node. The first one founds the swarm.

        That directory is a tmpfs, so that the free space of this machine neither opens an alert nor prevents a trial.
        """
        address = self.servers[server]
        shell(f"""mkdir {server}
            unshare --net --mount --uts sh -ec '
                for dir in /run /srv /var/lib; do mount -t tmpfs -o mode=755,size=4g tmpfs $dir; done
                hostname {server}
                echo $$ >{server}/pid
                exec sleep infinity' >{server}.log 2>&1 &""")
        eventually(lambda: shell(f"test -s {server}/pid"))
        shell(f"ip link add {server} up master lan type veth peer name eth0 netns $(cat {server}/pid)")
        join = ""
        if server != "m1":
            on("m1", "umask 077; skep token show --role manager >token")
            join = f"--join {self.servers['m1']}:4242 --token-file token"
        start = f"""ip link set lo up; ip link set eth0 up
            ip address add {address}/24 dev eth0; ip route add default via {OUTSIDE}
            skep run --data-dir /var/lib/skep --listen {address}:4242 --containers builtin {join} >>{server}.log 2>&1 &
            echo $! >/run/daemon.pid"""
        on(server, start)
        eventually(lambda: on(server, "skep status"))

    def push_busybox(self) -> None:
        shell("""mkdir -p image/bin; cp $(command -v busybox) image/bin/
            for applet in sh date httpd sleep wget; do ln -s busybox image/bin/$applet; done
            tar -C image -cf layer.tar .""")
        layers = {"type": "layers", "diff_ids": ["sha256:" + hashlib.sha256(Path("layer.tar").read_bytes()).hexdigest()]}
        Path("config.json").write_text(json.dumps({"os": "linux", "architecture": "amd64", "config": {}, "rootfs": layers}))
        manifest = {"Config": "config.json", "RepoTags": ["busybox:latest"], "Layers": ["layer.tar"]}
        Path("manifest.json").write_text(json.dumps([manifest]))
        on("m1", "tar -c layer.tar config.json manifest.json | skep image push -")
