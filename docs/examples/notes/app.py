"""A list of notes in PostgreSQL. A POST adds its body, and every answer is the list. It has no login: anybody can write."""

import signal
import sys
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import psycopg

VERSION = 1
PASSWORD = Path("/run/secrets/db_password").read_text()


def notes(new):
    with psycopg.connect(host="db", user="postgres", password=PASSWORD, connect_timeout=3) as db:
        db.execute("CREATE TABLE IF NOT EXISTS notes (id serial, text text)")
        if new:
            db.execute("INSERT INTO notes (text) VALUES (%s)", [new])
        return [text for (text,) in db.execute("SELECT text FROM notes ORDER BY id")]


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_GET(self):
        self.answer(None)

    def do_POST(self):
        length = self.headers.get("Content-Length", "0")
        if not length.isdecimal() or int(length) > 1000:
            return self.send_error(400, "A note has at most 1000 bytes")
        self.answer(self.rfile.read(int(length)).decode(errors="replace"))

    def answer(self, new):
        status, lines = 200, [f"version {VERSION}"]
        # The health check leaves the database out, because a new task would not mend it.
        if self.path != "/health":
            try:
                lines += [f"- {text}" for text in notes(new)]
            except psycopg.OperationalError as error:
                self.log_error("%s", error)
                status, lines = 503, lines + ["the database does not answer"]
        body = ("\n".join(lines) + "\n").encode()
        self.send_response(status)
        self.send_header("Content-Type", "text/plain; charset=utf-8")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


# The first process of a container ignores SIGTERM unless it has a handler.
signal.signal(signal.SIGTERM, lambda *_: sys.exit())
ThreadingHTTPServer(("", 8000), Handler).serve_forever()
