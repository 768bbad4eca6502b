"""`mesh scrape-config`: the job with which Prometheus scrapes all proxies through one agent."""

import json
import os
from collections.abc import Iterator
from typing import Any

from proconsul.cli.command import CLIENT_FLAGS, JSON_FLAG, command, connect, out_result
from proconsul.client import calls
from proconsul.client.settings import ConnectionSettings
from proconsul.config.goflags import Parsed, bool_flag, string_flag
from proconsul.util.command_errors import UsageError

_PROXIES_RULES = 'service_prefix "" and node_prefix "" with policy = "read"'
_FINDINGS_RULES = 'operator = "read", and service_prefix "" with policy = "read"'


@command(
    string_flag(
        "credentials-file",
        "The file from which Prometheus reads its ACL token. Empty for no token.",
        "/etc/prometheus/proconsul.token",
    ),
    bool_flag("findings", "Scrape the findings of all sites, and not the proxies."),
    JSON_FLAG,
    *CLIENT_FLAGS,
)
def show(parsed: Parsed) -> None:
    """Prints a configuration with which Prometheus scrapes the proxies of all datacenters
    through one agent. It needs no setting of a service and no further port. Prometheus
    gets the address and the TLS files of this command, but never its token.

    $ proconsul mesh scrape-config

    With -findings, it scrapes the findings of all sites instead, for the alerts:

    $ proconsul mesh scrape-config -findings
    """
    if parsed.args:
        raise UsageError("This command takes no arguments")
    settings = connect(parsed).settings
    if settings.scheme == "unix":
        raise UsageError("Prometheus cannot use a Unix socket: give -http-addr HOST:PORT")
    if settings.scheme == "https" and settings.ca_path and not settings.ca_file:
        raise UsageError("Prometheus cannot use a directory of CAs: give -ca-file")
    job = _job(settings, parsed["credentials-file"])
    if parsed["findings"]:
        job |= {"job_name": "proconsul-findings", "metrics_path": calls.federation.metrics().path}
    rules = _FINDINGS_RULES if parsed["findings"] else _PROXIES_RULES
    out_result(parsed, {"scrape_configs": [job]}, "\n".join(_yaml(job, rules)))


def _job(settings: ConnectionSettings, token_file: str) -> dict[str, Any]:
    job: dict[str, Any] = {
        "job_name": "proconsul-mesh",
        "scrape_interval": "15s",
        "scrape_timeout": "15s",
        "metrics_path": calls.mesh.metrics().path,
        "static_configs": [{"targets": [settings.address]}],
    }
    if token_file:
        job["bearer_token_file"] = os.path.abspath(token_file)
    if settings.scheme == "https":
        files = {
            "ca_file": settings.ca_file,
            "cert_file": settings.client_cert,
            "key_file": settings.client_key or settings.client_cert,
        }
        tls = {name: os.path.abspath(path) for name, path in files.items() if path}
        if settings.tls_server_name:
            tls["server_name"] = settings.tls_server_name
        job |= {"scheme": "https", "tls_config": tls}
    return job


def _yaml(job: dict[str, Any], rules: str) -> Iterator[str]:
    """Yields the lines of the job. The operator's values are quoted as JSON, which is valid YAML."""
    yield "scrape_configs:"
    for key, value in job.items():
        if key == "job_name":
            yield f"  - {key}: {value}"
        elif key == "static_configs":
            yield f"    {key}:"
            yield f"      - targets: {json.dumps(value[0]['targets'])}"
        elif key == "bearer_token_file":
            yield f"    # The token needs {rules}."
            yield "    # Without ACLs, delete the next line."
            yield f"    {key}: {json.dumps(value)}"
        else:
            yield f"    {key}: {value if isinstance(value, str) else json.dumps(value)}"
