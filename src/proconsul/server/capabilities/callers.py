"""Tells which release of Consul has sent a read, so that it gets the rows that it can enforce.

Consul's requests name no version, so gossip does. An agent that lies there misleads only its own proxies.
Where the caller is unknown, it counts as 1.16, and gets denials in place of what that would misread.
"""

from collections.abc import Callable, Iterable, Set

from proconsul.cluster.router import Router
from proconsul.cluster.versions import version_in
from proconsul.compat.releases import (
    CONSUL_1_16,
    CONSUL_2_0_4,
    Release,
    consul_release,
    is_consul_2,
)
from proconsul.gossip.core.serf import Member, MemberStatus

_KIND_OF_CONSUL_2 = "rate-limit"
"""A secondary names the kinds that it copies, and only Consul 2 has this one."""


class ConsulCallers:
    """The agents of Consul that read from this server."""

    def __init__(self, router: Router, lan_members: Callable[[], Iterable[Member]]) -> None:
        self._router = router
        self._lan_members = lan_members

    def agent_at(self, source: tuple[str, int] | None) -> Release:
        """Returns the release of the agents in this datacenter that have the caller's IP address."""
        return _credited(
            "" if "proconsul" in member.tags else version_in(member.tags)
            for member in self._lan_members()
            if source and member.address[0] == source[0] and member.status is not MemberStatus.LEFT
        )

    def secondary(self, kinds: Set[str]) -> Release:
        """Returns the release of a secondary's leader that asks for these kinds of config entries.

        Its address may be a gateway's, so every known server of Consul 2 may be the caller.
        """
        if _KIND_OF_CONSUL_2 not in kinds:
            return CONSUL_1_16
        servers = (row for name in self._router.datacenters() for row in self._router.servers(name))
        builds = [row.build for row in servers if not row.is_proconsul and is_consul_2(row.build)]
        # It begins to copy before gossip knows it, and later skips the entries that have not changed.
        return _credited(builds) if builds else CONSUL_2_0_4


def _credited(versions: Iterable[str]) -> Release:
    releases = {consul_release(version) for version in versions}
    return CONSUL_2_0_4 if releases == {CONSUL_2_0_4} else CONSUL_1_16
