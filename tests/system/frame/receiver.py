# Prints each request as a line of JSON. The path /hang is never answered, and /NAME gets 503 while the file NAME.down exists.
import http.server, json, os, sys, threading, time
lock = threading.Lock()
class Handler(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        name = self.path.strip("/")
        body = self.rfile.read(int(self.headers.get("Content-Length", 0))).decode()
        is_down = os.path.exists(name + ".down")
        if not is_down:
            with lock:
                print(json.dumps({"name": name, "body": body, "time_s": int(time.time())}), flush=True)
        if name == "hang":
            threading.Event().wait()
        self.send_response(503 if is_down else 204)
        self.end_headers()
    do_GET = do_POST
    def log_message(self, *_):
        pass
http.server.ThreadingHTTPServer((sys.argv[1], int(sys.argv[2])), Handler).serve_forever()
