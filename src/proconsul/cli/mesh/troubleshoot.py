"""`troubleshoot`: looks at one Envoy through its admin port, or at the ports of one host.

These commands need no agent. `mesh why` follows a whole call instead.
"""

from collections.abc import Iterable
from urllib.parse import urlsplit

from proconsul.cli.command import API_FLAGS, command, out
from proconsul.cli.connection import settings_from
from proconsul.config.goflags import Parsed, string_flag
from proconsul.diagnostics.troubleshooting import (
    AGENT_PORTS,
    TroubleshootResult,
    check_ports,
    check_proxy,
    find_upstreams,
)
from proconsul.util.command_errors import UsageError

_ENVOY_FLAGS = (
    string_flag(
        "envoy-admin-endpoint",
        "The address of Envoy's admin port, or unix://PATH.",
        "localhost:19000",
    ),
    *API_FLAGS,
)


@command(*_ENVOY_FLAGS)
def list_upstreams(parsed: Parsed) -> None:
    """Lists the upstreams that an Envoy has, for `troubleshoot proxy`.

    $ proconsul troubleshoot upstreams -envoy-admin-endpoint=localhost:19000
    """
    ids, by_ip = find_upstreams(parsed["envoy-admin-endpoint"])
    out("\n".join([f"==> Upstreams (explicit upstreams only) ({len(ids)})", *sorted(ids)]))
    out(f"==> Upstream IPs (transparent proxy only) ({len(by_ip)})")
    for ip, clusters in sorted(by_ip.items()):
        out(f"{ip}  {', '.join(sorted(clusters))}")


@command(
    string_flag("upstream-envoy-id", "The ID of an explicit upstream."),
    string_flag("upstream-ip", "The address of an upstream of a transparent proxy."),
    *_ENVOY_FLAGS,
)
def proxy(parsed: Parsed) -> int:
    """Checks that an Envoy has valid certificates, and a listener and healthy endpoints
    for one upstream. The exit status is 1 if something is wrong.

    $ proconsul troubleshoot proxy -upstream-envoy-id=db
    """
    if bool(parsed["upstream-envoy-id"]) == bool(parsed["upstream-ip"]):
        raise UsageError(
            "Give -upstream-envoy-id or -upstream-ip: `troubleshoot upstreams` lists them"
        )
    upstream = parsed["upstream-envoy-id"] or parsed["upstream-ip"]
    return _report(check_proxy(parsed["envoy-admin-endpoint"], upstream))


@command(
    string_flag("host", "The name or address of the host. Default: that of CONSUL_HTTP_ADDR."),
    string_flag(
        "ports",
        "Ports, separated by commas. Default: those of an agent.",
        ",".join(map(str, AGENT_PORTS)),
    ),
)
def probe_ports(parsed: Parsed) -> int:
    """Shows which TCP ports of a host accept connections from here. The exit status is 1
    if one of those in -ports does not.

    $ proconsul troubleshoot ports -host=10.0.0.1 -ports=8300,8301
    """
    host = parsed["host"] or urlsplit(f"//{settings_from(parsed).address}").hostname or "localhost"
    ports = parsed["ports"].split(",")
    if not all(port.isdecimal() and 0 < int(port) < 1 << 16 for port in ports):
        raise UsageError("-ports must be port numbers, separated by commas")
    status = _report(check_ports(host, map(int, ports)))
    return status if "ports" in parsed.given else 0  # no agent has all the usual ports


def _report(results: Iterable[TroubleshootResult]) -> int:
    status = 0
    for has_passed, text in results:
        out(f"{'ok' if has_passed else 'FAILED':8}{text}")
        status |= not has_passed
    return status
