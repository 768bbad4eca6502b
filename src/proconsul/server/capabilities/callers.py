"""Tells which release of Consul has sent a read, so that it gets the rows that it can enforce.

Consul's requests name no version, so gossip does. An agent that lies there misleads only its own proxies.
An unknown agent counts as 1.16, and gets denials in place of what that would misread. An unknown secondary
that asks for the kinds of Consul 2 counts as 2.0.4.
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
        """Returns the release of the agents in this datacenter whose reads may come from this address.

        A server forwards reads to its leader, so it stands for every agent of Consul.
        """
        host = source[0] if source else None
        callers = [row for row in self._lan_members() if row.address[0] == host and _is_there(row)]
        if any(row.tags.get("role") == "consul" for row in callers):
            return self.all_agents()
        return _credited("" if "proconsul" in row.tags else version_in(row.tags) for row in callers)

    def all_agents(self) -> Release:
        """Returns the release that every agent of Consul in this datacenter counts as."""
        theirs = (row for row in self._lan_members() if "proconsul" not in row.tags)
        return _credited(version_in(row.tags) for row in theirs if _is_there(row))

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


def _is_there(member: Member) -> bool:
    return member.status is not MemberStatus.LEFT


def _credited(versions: Iterable[str]) -> Release:
    releases = set(map(consul_release, set(versions)))
    return CONSUL_2_0_4 if releases == {CONSUL_2_0_4} else CONSUL_1_16
