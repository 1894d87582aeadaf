# Stores each POST as a row in SQLite. It listens only after two seconds, and fails if another process has the database.
import http.server
import os
import signal
import sqlite3
import sys
import threading
import time

signal.signal(signal.SIGTERM, lambda *_: os._exit(0))
version = os.environ["VERSION"]
if version == "broken":
    sys.exit(1)
database = sqlite3.connect("/data/orders.db", timeout=0, isolation_level=None, check_same_thread=False)
database.executescript("""
    pragma locking_mode = exclusive;
    pragma synchronous = off;
    create table if not exists orders (path text);
    insert into orders values ('start');
""")
lock = threading.Lock()
time.sleep(2)


class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_POST(self):
        self.rfile.read(int(self.headers["content-length"]))
        if self.path == "/crash":
            os._exit(1)
        if self.path == "/slow":
            print("a slow request has begun", flush=True)
            time.sleep(2)
        with lock:
            database.execute("insert into orders values (?)", [self.path])
            (count,) = database.execute("select count(*) from orders where path = ?", [self.path]).fetchone()
        body = f"{version} {count}".encode()
        self.send_response(200)
        self.send_header("content-length", len(body))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        pass


class Server(http.server.ThreadingHTTPServer):
    request_queue_size = 128


Server(("", 80), Handler).serve_forever()
