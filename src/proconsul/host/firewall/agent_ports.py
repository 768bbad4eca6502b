"""Keeps a local user from posing as the agent while that is stopped.

Any user can bind a free port, and would get the tokens of applications or answer their DNS queries. The
firewall cannot prevent the bind, but it drops that user's responses, so no client gets to send anything.
The agent's unit installs the rules at each start, and they stay when it stops.

With socket units instead, clients would wait for a stopped agent, or start it. A local user can still occupy
a port, which `status` reports. A SYN cookie has no user, so with `net.ipv4.tcp_syncookies = 2` the firewall
cannot stop that listener.
"""

from proconsul.host import system as host
from proconsul.host.firewall import chains, users
from proconsul.host.firewall.chains import FilterChain, FilterRule
from proconsul.settings.network import Addresses

CHAIN = FilterChain("PROCONSUL_AGENT", (f"-p tcp -m tcp {chains.SYN_ACK}", "-p udp"))


def rules_for(addresses: Addresses) -> list[FilterRule]:
    """Returns the rules for the ports that have no TLS. System users, such as Consul's, may use them too."""
    trusted = users.system_users(), users.only(host.agent_user().pw_uid)
    datagram = "-p udp -m udp {port}"
    of_dns = [f"{datagram} {chains.owner(ids)} -j RETURN" for ids in trusted]
    rules: list[FilterRule] = []
    for address in (*addresses.http, *addresses.grpc, *addresses.dns):
        if not isinstance(address, str):
            rules += chains.listener_rules(address, trusted)
    for address in addresses.dns:
        rules += chains.rules_at(address, "s", [*of_dns, f"{datagram} -j DROP"])
    return rules
