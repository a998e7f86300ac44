"""An object store in memory, on port 9000. As a program, it serves until it is killed."""
import http.server
import re
import urllib.parse


class Store(http.server.BaseHTTPRequestHandler):
    """As much of S3 as a bucket needs. It checks no signature."""

    protocol_version = "HTTP/1.1"
    # The bytes and the user metadata of each key.
    objects = {}

    def answer(self):
        url, body = urllib.parse.urlparse(self.path), self.rfile.read(int(self.headers.get("Content-Length", 0)))
        key, query = url.path.removeprefix("/bucket/"), dict(urllib.parse.parse_qsl(url.query))
        status, reply, headers = 200, b"", {"ETag": '"1"', "Last-Modified": self.date_time_string()}
        if "list-type" in query:
            after = query.get("start-after", "")
            keys = sorted(key for key in list(self.objects) if key.startswith(query["prefix"]) and key > after)
            row = "<Contents><Key>{}</Key><Size>{}</Size><LastModified>2025-01-01T00:00:00Z</LastModified></Contents>"
            rows = "".join(row.format(key, len(self.objects[key][0])) for key in keys)
            reply = f"<ListBucketResult>{rows}</ListBucketResult>".encode()
        elif self.command == "POST":
            keys = re.findall("<Key>(.*?)</Key>", body.decode())
            for key in keys:
                self.objects.pop(key, None)
            rows = "".join(f"<Deleted><Key>{key}</Key></Deleted>" for key in keys)
            reply = f"<DeleteResult>{rows}</DeleteResult>".encode()
        elif self.command == "PUT":
            status = 412 if key in self.objects and "If-None-Match" in self.headers else 200
            self.objects.setdefault(key, (body, self.headers.get("x-amz-meta-mooseng", "")))
        elif key not in self.objects:
            status = 404
        else:
            reply, headers["x-amz-meta-mooseng"] = self.objects[key]
            if found := re.match(r"bytes=(\d+)-(\d+)", self.headers.get("Range", "")):
                first, last = int(found[1]), min(int(found[2]), len(reply) - 1)
                status, headers["Content-Range"], reply = 206, f"bytes {first}-{last}/{len(reply)}", reply[first : last + 1]
        self.send_response(status)
        for name, value in (headers | {"Content-Length": len(reply)}).items():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(reply * (self.command != "HEAD"))

    do_GET = do_HEAD = do_PUT = do_POST = answer

    def log_message(self, *_):
        pass


class Server(http.server.ThreadingHTTPServer):
    request_queue_size = 1_024

    def __init__(self):
        super().__init__(("", 9_000), Store)

    def handle_error(self, *_):
        """The tests kill its clients."""


if __name__ == "__main__":
    Server().serve_forever()
