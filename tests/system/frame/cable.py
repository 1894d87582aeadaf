"""cable.py LINK OWN-SOCKET QEMU-SOCKET: connects a new tap device to a guest of QEMU, with one frame in each datagram."""

import fcntl
import os
import socket
import struct
import sys
import threading

# From <linux/if_tun.h>.
TUNSETIFF = 0x400454CA
IFF_TAP = 0x0002
IFF_NO_PI = 0x1000
FRAME_BYTES = 65536

link, own_path, qemu_path = sys.argv[1:]
tap = os.open("/dev/net/tun", os.O_RDWR)
fcntl.ioctl(tap, TUNSETIFF, struct.pack("16sH", link.encode(), IFF_TAP | IFF_NO_PI))
cable = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
cable.bind(own_path)


def send_to_guest() -> None:
    while True:
        frame = os.read(tap, FRAME_BYTES)
        try:
            cable.sendto(frame, qemu_path)
        except (FileNotFoundError, ConnectionRefusedError):
            # The guest is off, so the frame is lost.
            pass


threading.Thread(target=send_to_guest, daemon=True).start()
while True:
    os.write(tap, cable.recv(FRAME_BYTES))
