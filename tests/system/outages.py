# A site that does what the file in its argument says: "works", "deaf", "hangs", "errors", "gone" or "loops".
# The variable MODE overrides the file. The root redirects to /login, and /broken always fails.
import http.server
import os
import pathlib
import sys
import time


def mode():
    return os.environ.get("MODE") or pathlib.Path(sys.argv[1]).read_text()


class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        while "hangs" in mode():
            time.sleep(0.1)
        if self.path == "/" or "loops" in mode():
            self.send_response(302)
            self.send_header("Location", "/login")
        elif "errors" in mode() or self.path == "/broken":
            self.send_response(500)
        else:
            self.send_response(404 if "gone" in mode() else 200)
        self.end_headers()


while True:
    with http.server.ThreadingHTTPServer(("", int(os.environ["PORT"])), Handler) as server:
        server.timeout = 0.1
        while "deaf" not in mode():
            server.handle_request()
    while "deaf" in mode():
        time.sleep(0.1)
