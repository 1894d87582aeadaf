# A site that does what the file in its argument says: "works", "deaf", "hangs" or "errors". /broken always fails.
import http.server
import os
import pathlib
import sys
import time

mode = pathlib.Path(sys.argv[1]).read_text


class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        while "hangs" in mode():
            time.sleep(0.1)
        self.send_response(500 if "errors" in mode() or self.path == "/broken" else 200)
        self.end_headers()


while True:
    with http.server.ThreadingHTTPServer(("", int(os.environ["PORT"])), Handler) as server:
        server.timeout = 0.1
        while "deaf" not in mode():
            server.handle_request()
    while "deaf" in mode():
        time.sleep(0.1)
