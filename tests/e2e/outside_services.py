"""A real PostgreSQL and a web server with mutual TLS, on a machine that runs no agent."""

import re
import shutil
from pathlib import Path

from tests.e2e.bare_machines import SLOW_S, run
from tests.e2e.typed_machines import Machine, until_seen
from tests.support import peers
from tests.support.certs import CertificateFiles

_WEB_SERVER = """
import http.server, ssl, sys

class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        body = b"billing for " + self.headers["Host"].encode()
        self.send_response(200)
        self.send_header("Content-Length", len(body))
        self.end_headers()
        self.wfile.write(body)

context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=sys.argv[1])
context.verify_flags &= ~ssl.VERIFY_X509_STRICT  # the certificates have no key IDs
context.verify_mode = ssl.CERT_REQUIRED
context.load_cert_chain(*sys.argv[2:])
server = http.server.ThreadingHTTPServer(("", 443), Handler)
server.socket = context.wrap_socket(server.socket, server_side=True, do_handshake_on_connect=False)
server.serve_forever()
"""


def start_postgresql(machine: Machine, files: CertificateFiles) -> None:
    """Starts a database that demands TLS. It refuses to run as root, so it gets a user namespace."""
    programs = f"unshare --map-user=65534 --map-group=65534 {peers.postgresql()}"
    machine.types(f"{programs}/initdb --no-sync --no-locale -U postgres -D data", SLOW_S)
    machine.types("echo hostssl all all all trust > data/pg_hba.conf")
    machine.types(
        f"(unshare --ipc {programs}/postgres -D data -F -h {machine.address} -k '' -l"
        f" --ssl-cert-file={files.certificate} --ssl-key-file={files.key}"
        " --dynamic-shared-memory-type=mmap &> postgres.log &)"
    )
    until_seen(machine, "cat postgres.log", "ready to accept", SLOW_S)


def start_web_server(machine: Machine, files: CertificateFiles) -> None:
    """Starts or replaces a server at port 443, which responds with the request's `Host`."""
    machine.tries("kill $web && wait $web")
    arguments = f"{files.ca} {files.certificate} {files.key}"
    machine.types(f"python -c '{_WEB_SERVER}' {arguments} &> web.log & web=$!")
    until_seen(machine, "ss -ltn", ":443 ", SLOW_S)


def share_psql(directory: Path) -> None:
    """Makes `directory / "psql"` a command that also works on the machines, which lack its libraries."""
    libraries = directory / "psql-libraries"
    libraries.mkdir()
    program = peers.postgresql() / "psql"
    for path in (program, *re.findall(r"(/\S+) \(", run("ldd", program))):
        shutil.copy(path, libraries)
    script = 'exec "$0"-libraries/ld-* --library-path "$0"-libraries "$0"-libraries/psql "$@"'
    (directory / "psql").write_text(f"#!/bin/sh\n{script}\n")
    (directory / "psql").chmod(0o755)
