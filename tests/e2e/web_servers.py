"""The same small site in Express, Flask and nginx, each with its default routing.

A response names its handler in `x-handler`, and repeats the request's target in `x-target`. The handler
`purge` takes `/do?job=purge`.
"""

import json
import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from proconsul.dev.ports import free_port
from tests.support import peers

SERVERS = ("express", "flask", "nginx", "reparser")
"""The last one decodes a path, and then gives it to the URL parser of Node.js."""
HANDLERS = ("/admin/users", "/v1/report", "/login", "/internal/keys", "/drop", "/staff/pay")
STAFF_HOST = "staff.example.com"
"""It has a handler of its own, which is named after it."""

_EXPRESS = """
const [port, staff, handlers, name] = process.argv.slice(1);
const app = require("express")();
const handler = (name) => (request, response) =>
  response.set({ "x-handler": name, "x-target": request.originalUrl }).end();
app.use((request, response, next) =>
  request.hostname.toLowerCase() === staff ? handler(staff)(request, response) : next());
if (name === "reparser") app.use((request, response, next) => {
  const [path, query] = request.url.split(/\\?(.*)/);
  request.url = `${new URL(decodeURIComponent(path), "http://a").pathname}?${query}`;
  next();
});
app.get("/do", (request, response) =>
  handler([request.query.job].flat().includes("purge") ? "purge" : "open")(request, response));
for (const path of JSON.parse(handlers)) app.get(path, handler(path));
app.use(handler("open"));
app.listen(port, "127.0.0.1");
"""
_FLASK = """
import json, sys
from flask import Flask, request
port, staff, handlers = sys.argv[1:]
app = Flask("site")
def respond(name):
    return "", {"x-handler": name, "x-target": request.environ["RAW_URI"]}
app.before_request(lambda: respond(staff) if request.host.split(":")[0].lower() == staff else None)
for path in json.loads(handlers):
    app.add_url_rule(path, path, lambda: respond(request.endpoint))
app.get("/do")(lambda: respond("purge" if "purge" in request.args.getlist("job") else "open"))
app.register_error_handler(404, lambda error: respond("open"))
app.run(port=int(port))
"""


@contextmanager
def web_server(name: str, folder: Path) -> Iterator[int]:
    """Starts one of `SERVERS` on loopback, and yields its port without waiting for it."""
    port = free_port()
    arguments = [str(port), STAFF_HOST, json.dumps(HANDLERS)]
    if name == "nginx":
        (folder / "nginx.conf").write_text(_nginx_config(port))
        command = [peers.nginx(), "-p", str(folder), "-e", "stderr", "-c", "nginx.conf"]
    elif name == "flask":
        command = [sys.executable, "-c", _FLASK, *arguments]
    else:
        command = [peers.node(), "-e", _EXPRESS, *arguments, name]
    environment = os.environ | {
        "NODE_PATH": str(peers.programs() / "node/node_modules"),
        "PYTHONPATH": str(peers.programs() / "python"),
    }
    with (
        (folder / f"{name}.log").open("w") as log,
        subprocess.Popen(command, env=environment, stdout=log, stderr=log) as process,
    ):
        try:
            yield port
        finally:
            process.kill()


def _nginx_config(port: int) -> str:
    def respond(name: str) -> str:
        return f"add_header x-handler {name}; add_header x-target $request_uri; return 200;"

    buffers = ("client_body", "proxy", "fastcgi", "uwsgi", "scgi")
    return f"""
        daemon off; master_process off; pid nginx.pid; events {{}}
        http {{
            access_log off;
            {" ".join(f"{name}_temp_path buffers;" for name in buffers)}
            server {{
                listen 127.0.0.1:{port};
                location / {{ {respond("open")} }}
                location = /do {{ if ($arg_job = purge) {{ {respond("purge")} }} {respond("open")} }}
                {" ".join(f"location ~ ^{path}/?$ {{ {respond(path)} }}" for path in HANDLERS)}
            }}
            server {{ listen 127.0.0.1:{port}; server_name {STAFF_HOST}; {respond(STAFF_HOST)} }}
        }}
    """
