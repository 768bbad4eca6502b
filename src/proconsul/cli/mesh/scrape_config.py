"""`mesh scrape-config`: the job with which Prometheus scrapes all proxies through one agent."""

from __future__ import annotations

import json
import os
from collections.abc import Iterator

from proconsul.cli.command import CLIENT_FLAGS, command, connect, out
from proconsul.client import calls
from proconsul.client.settings import ConnectionSettings
from proconsul.config.goflags import Parsed, string_flag
from proconsul.util.command_errors import UsageError

_TOKEN_NOTE = (
    '    # The token needs service_prefix "" and node_prefix "" with policy = "read".\n'
    "    # Without ACLs, delete the next line."
)


@command(
    string_flag(
        "credentials-file",
        "The file from which Prometheus reads its ACL token. Empty for no token.",
        "/etc/prometheus/proconsul.token",
    ),
    *CLIENT_FLAGS,
)
def show(parsed: Parsed) -> None:
    """Prints a configuration with which Prometheus scrapes the proxies of all datacenters
    through one agent. It needs no setting of a service and no further port. Prometheus
    gets the address and the TLS files of this command, but never its token.

    $ proconsul mesh scrape-config
    """
    if parsed.args:
        raise UsageError("This command takes no arguments")
    settings = connect(parsed).settings
    if settings.scheme == "unix":
        raise UsageError("Prometheus cannot use a Unix socket: give -http-addr HOST:PORT")
    if settings.scheme == "https" and settings.ca_path and not settings.ca_file:
        raise UsageError("Prometheus cannot use a directory of CAs: give -ca-file")
    out("\n".join(_job(settings, parsed["credentials-file"])))


def _job(settings: ConnectionSettings, token_file: str) -> Iterator[str]:
    """Yields the lines of the job. Values are quoted as JSON, which is valid YAML."""
    yield "scrape_configs:"
    yield "  - job_name: proconsul-mesh"
    yield "    scrape_interval: 15s"
    yield "    scrape_timeout: 15s"
    yield f"    metrics_path: {calls.mesh.metrics().path}"
    yield "    static_configs:"
    yield f"      - targets: {json.dumps([settings.address])}"
    if token_file:
        yield _TOKEN_NOTE
        yield f"    bearer_token_file: {json.dumps(os.path.abspath(token_file))}"
    if settings.scheme == "https":
        files = {
            "ca_file": settings.ca_file,
            "cert_file": settings.client_cert,
            "key_file": settings.client_key or settings.client_cert,
        }
        tls = {name: os.path.abspath(path) for name, path in files.items() if path}
        if settings.tls_server_name:
            tls["server_name"] = settings.tls_server_name
        yield "    scheme: https"
        yield f"    tls_config: {json.dumps(tls)}"
