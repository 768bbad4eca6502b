"""Keeps a local user from posing as the agent while that is stopped.

Any user can bind a free port, and would get the tokens of applications or answer their DNS queries. The
firewall cannot prevent the bind, but it drops that user's responses, so no client gets to send anything.
The agent's unit installs the rules at each start, and they stay when it stops.

With socket units instead, clients would wait for a stopped agent, or start it. A local user can still occupy
a port, which `status` reports. A SYN cookie has no user, so with `net.ipv4.tcp_syncookies = 2` the firewall
cannot stop that listener.
"""

from proconsul.host.firewall import rules, tables, users
from proconsul.host.firewall.guards import GuardedPort, Guards, ListenerGuard
from proconsul.host.firewall.rules import FirewallTable
from proconsul.settings.network import Addresses


def table_for(addresses: Addresses) -> FirewallTable:
    """Returns the rules for the ports that have no TLS. System users, such as Consul's, may use them too."""
    of_tcp = (*addresses.http, *addresses.grpc, *addresses.dns)
    ports = [GuardedPort.at(address) for address in of_tcp if not isinstance(address, str)]
    ports += [GuardedPort.at(address, "udp") for address in addresses.dns]
    trusted = users.system_users()
    guards = Guards(listeners=[ListenerGuard(port, trusted) for port in ports])
    return rules.guarding_table(tables.AGENT, guards)
