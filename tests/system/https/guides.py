# Stands in for the sites and the login services of the guides. The paths and headers are those of the real services.
import http.server
import os

USER_HEADERS = {
    "/oauth2/auth": "x-auth-request-user",
    "/api/authz/forward-auth": "remote-user",
    "/outpost.goauthentik.io/auth/caddy": "x-authentik-username",
}


class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def answer(self, status, headers, body):
        self.send_response(status)
        for name, value in {"content-length": len(body), **headers}.items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(body.encode())

    def do_GET(self):
        if self.path in USER_HEADERS and self.headers["cookie"] == "session=ann":
            self.answer(200, {USER_HEADERS[self.path]: "ann"}, "")
        elif self.path in USER_HEADERS:
            self.answer(401, {}, "Unauthorized")
        elif self.path == "/unfinished":
            self.answer(200, {"content-length": 1000}, "first event")
        elif self.path == "/large-head":
            self.answer(200, {"set-cookie": "a=" + "c" * 20000}, "signed in")
        else:
            self.answer(200, {}, f"the page\n{self.headers}".lower())

    def do_POST(self):
        self.answer(200, {}, str(len(self.rfile.read(int(self.headers["content-length"])))))


http.server.ThreadingHTTPServer(("", int(os.environ["PORT"])), Handler).serve_forever()
