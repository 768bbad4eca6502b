"""Lets one address hold at most half of a mesh gateway's connections. Envoy can limit only their sum.

The gateways of the federation and the machines of this datacenter are exempt, because each carries the calls
of many. The agent knows their addresses. While it does not respond, the latest ones stay.
"""

from collections.abc import Iterator
from pathlib import Path

from proconsul.host import system as host
from proconsul.host import texts
from proconsul.host.firewall import rules, tables
from proconsul.host.firewall.guards import IpAddress, parse_ip
from proconsul.host.firewall.rules import FirewallTable
from proconsul.host.installed import Installed
from proconsul.host.stamp import listeners_of
from proconsul.runtime import atomic_file, portable
from proconsul.util.command_errors import CommandError
from proconsul.util.defaults import GATEWAY_PORT
lazy from proconsul.mesh.envoy_process.bootstrap import CONNECTIONS_MAX

TRACKED_MAX = Path(portable.PROC, "sys/net/netfilter/nf_conntrack_max")
TIMEOUT_S = 2.0
"""A sidecar's start waits for this."""


def enforce(machine: Installed) -> None:
    """Updates the exempt addresses, and installs the table. Raises `CommandError` and `OSError`."""
    if token := _gateway_token(machine):
        try:
            known = sorted(map(str, filter(None, map(parse_ip, _known_hosts(machine, token)))))
        except CommandError:
            pass
        else:
            atomic_file.write(_exempt_file(), "\n".join(dict.fromkeys(known)))
    table = table_for(machine)
    tables.install(table)
    if (revised := table_for(machine)) != table:  # The table has loaded the connection tracking.
        tables.install(revised)


def table_for(machine: Installed) -> FirewallTable:
    """Returns the rules, which are empty unless the machine is a gateway."""
    if not _gateway_token(machine):
        return FirewallTable(tables.GATEWAY, "")
    ports = {GATEWAY_PORT, *(port for _, port in listeners_of(machine.stamp))}
    exempt: set[IpAddress] = set(filter(None, map(parse_ip, host.read(_exempt_file()).split())))
    return rules.limiting_table(tables.GATEWAY, ports, _capacity() // 2, exempt)


def _capacity() -> int:
    """On a small machine, the kernel tracks fewer connections than Envoy takes. Each call needs two."""
    try:
        tracked = int(TRACKED_MAX.read_text(encoding="ascii"))
    except OSError:
        return CONNECTIONS_MAX
    return min(CONNECTIONS_MAX, tracked // 2 or CONNECTIONS_MAX)


def _known_hosts(machine: Installed, token: str) -> Iterator[str]:
    client = machine.client(token, TIMEOUT_S)
    for node in client.catalog.nodes(stale=True):
        yield node.address
    for gateways in client.federation.mesh_gateways(stale=True).values():
        for gateway in gateways:
            yield from (gateway.node.address, gateway.service.address)
            yield from (row.address for row in gateway.service.tagged_addresses.values())


def _gateway_token(machine: Installed) -> str:
    return host.read(machine.folder / texts.GATEWAY_TOKEN_FILE).strip()


def _exempt_file() -> Path:
    return tables.state_directory() / "exempt-addresses"
