"""delay.py LINK LINK SECONDS: joins two new tap devices, and delays each frame. Not every kernel has netem."""

import fcntl
import os
import queue
import struct
import sys
import threading
import time

# From <linux/if_tun.h>.
TUNSETIFF = 0x400454CA
IFF_TAP = 0x0002
IFF_NO_PI = 0x1000
FRAME_BYTES = 65536


def open_tap(link: str) -> int:
    tap = os.open("/dev/net/tun", os.O_RDWR)
    fcntl.ioctl(tap, TUNSETIFF, struct.pack("16sH", link.encode(), IFF_TAP | IFF_NO_PI))
    return tap


def take(tap: int, frames: queue.SimpleQueue) -> None:
    while True:
        frame = os.read(tap, FRAME_BYTES)
        frames.put((time.monotonic() + float(sys.argv[3]), frame))


def deliver(tap: int, frames: queue.SimpleQueue) -> None:
    while True:
        due, frame = frames.get()
        time.sleep(max(0, due - time.monotonic()))
        try:
            os.write(tap, frame)
        except OSError:
            # The link is not up yet, so the frame is lost.
            pass


taps = [open_tap(link) for link in sys.argv[1:3]]
for source, target in (taps, reversed(taps)):
    under_way: queue.SimpleQueue = queue.SimpleQueue()
    threading.Thread(target=take, args=(source, under_way)).start()
    threading.Thread(target=deliver, args=(target, under_way)).start()
