# Is a login service at /verify, as Authelia documents one, and a site at all other paths.
import http.server
import os


class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def answer(self, status, headers, body=b""):
        self.send_response(status)
        for name, value in {"content-type": "text/html", "content-length": len(body), **headers}.items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(body)

    def do_GET(self):
        if self.path == "/verify" and self.headers["cookie"] == "session=ann":
            self.answer(200, {"remote-user": "ann"})
        elif self.path == "/verify":
            wanted = "{x-forwarded-proto}://{x-forwarded-host}{x-forwarded-uri}".format_map(self.headers)
            self.answer(302, {"location": f"https://sso.lan/?rd={wanted}"})
        elif self.path.startswith("/oauth2/"):
            # oauth2-proxy answers like this at a path that it does not know.
            self.answer(404 if self.headers["cookie"] == "session=ann" else 403, {})
        elif self.path == "/missing":
            self.answer(404, {})
        elif self.path in ["/trickle", "/cut"]:
            self.wfile.write(b"HTTP/1.1 200 OK\r\ncontent-type: text/html\r\ntransfer-encoding: chunked\r\n\r\n")
            self.wfile.write(b"b\r\nfirst line\n\r\n")
            self.close_connection = self.path == "/cut"
        elif self.path == "/short":
            self.answer(200, {"content-length": 2000}, b"x" * 1000)
            self.close_connection = True
        else:
            self.answer(200, {}, f"the page\n{self.headers}".lower().encode())


http.server.ThreadingHTTPServer(("", int(os.environ["PORT"])), Handler).serve_forever()
