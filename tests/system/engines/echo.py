# A task that sends each datagram back.
import os, socket
server = socket.socket(type=socket.SOCK_DGRAM)
server.bind((os.environ["SKEP_HOST"], int(os.environ["PORT"])))
while True: server.sendto(*server.recvfrom(99))
