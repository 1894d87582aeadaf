# A DNS server that resolves only outside.test, to the address that it listens on.
import socket, struct, sys
server = socket.socket(type=socket.SOCK_DGRAM)
server.bind((sys.argv[1], 53))
while True:
    query, client = server.recvfrom(4096)
    question = query[12:query.index(0, 12) + 5]
    known = question.startswith(b"\x07outside\x04test\0")
    record = struct.pack(">HHHIH", 0xC00C, 1, 1, 5, 4) + socket.inet_aton(sys.argv[1])
    records = [record] if known and question.endswith(b"\0\1\0\1") else []
    header = struct.pack(">5H", 0x8180 if known else 0x8183, 1, len(records), 0, 0)
    server.sendto(query[:2] + header + question + b"".join(records), client)
