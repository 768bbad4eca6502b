"""Keeps the pools of unrelated clusters apart, although they have the same name and keys.

A server belongs to the cluster in its tag. Any other node belongs to that of the servers that it sees alive,
so it can follow a recovery once those have failed. Members without tags are accepted, as in Serf.

Agents of Consul do not check, and the WAN pool is not checked. If a foreign server takes the address of one
of ours, clients call it until gossip notices, which it does not if the name is the same, too.

A server announces its cluster's ID in the tag `cluster`, and a client repeats it in `client_of`. An agent
ignores members of another cluster, and refuses a whole table whose live servers are all foreign. A client
needs up to two minutes to follow a recovery, if the servers return before it has seen them fail. With the
managed CA there are no such tags: each federation has its own keys, and the membership record decides between
two sets of servers in one datacenter.

See docs/design/gossip.md.
"""

from collections.abc import Sequence

from proconsul.gossip.core.serf.events import MemberEvent, MemberEventKind
from proconsul.gossip.core.serf.member import Member
from proconsul.util.address import Address
from proconsul.util.refusal import Refusal

SERVER_TAG = "cluster"
CLIENT_TAG = "client_of"
SERVERS_MAX = 128


def cluster_of(member: Member) -> str:
    """Returns the cluster that a member announces, or ""."""
    return member.tags.get(SERVER_TAG) or member.tags.get(CLIENT_TAG, "")


class ClusterBoundary:
    """The cluster of one node. A server that is alive may change its cluster, by a quick reinstallation."""

    def __init__(self, own_name: str) -> None:
        self._own_name = own_name
        self._servers: dict[str, tuple[Address, str]] = {}
        """The addresses and clusters of the live servers, by name."""
        self.cluster = ""
        """This node's cluster, or "" unless there is exactly one. Other threads may read it."""

    @property
    def is_server(self) -> bool:
        """True if this node is a server that announces a cluster."""
        return self._own_name in self._servers

    def changed(self, event: MemberEvent) -> None:
        """Updates the live servers and `cluster`. Call it for every member event of the pool."""
        is_alive = event.kind in (MemberEventKind.JOIN, MemberEventKind.UPDATE)
        for member in event.members:
            self._servers.pop(member.name, None)
            cluster = member.tags.get(SERVER_TAG)
            if is_alive and cluster and len(self._servers) < SERVERS_MAX:
                self._servers[member.name] = member.address, cluster
        ours = self._clusters(set())
        self.cluster = min(ours) if len(ours) == 1 else ""

    def member_refusal(self, member: Member) -> Refusal | None:
        """Returns why a member that is said to be alive is ignored, or None."""
        cluster = cluster_of(member)
        is_followed = self.has_server(member) and not self.is_server
        if not cluster or member.name == self._own_name or is_followed:
            return None
        ours = self._clusters(set())
        return (
            Refusal(_explain(member.name, cluster, ours)) if ours and cluster not in ours else None
        )

    def table_refusal(self, live: Sequence[Member]) -> Refusal | None:
        """Returns why a peer's table with these live servers is refused as a whole, or None."""
        servers = [member for member in live if member.tags.get(SERVER_TAG)]
        theirs = {member.tags[SERVER_TAG] for member in servers}
        # One of the two tables may only be late about a server that both have.
        shared = {member.name for member in servers if self.has_server(member)}
        stranger = next((member for member in servers if member.name not in shared), None)
        ours = self._clusters(shared)
        if stranger is None or not ours or ours & theirs:
            return None
        return Refusal(_explain(stranger.name, stranger.tags[SERVER_TAG], ours))

    def has_server(self, member: Member) -> bool:
        """Returns True if a live server with a cluster has this name and address."""
        return member.name in self._servers and self._servers[member.name][0] == member.address

    def _clusters(self, ignored: set[str]) -> set[str]:
        if self.is_server:
            return {self._servers[self._own_name][1]}
        return {cluster for name, (_, cluster) in self._servers.items() if name not in ignored}


def _explain(name: str, cluster: str, ours: set[str]) -> str:
    return (
        f"Member {name!r} belongs to another cluster with the same datacenter name ({cluster!r}, not"
        f" {min(ours)!r}). Check the address. To move an agent, stop it and empty its data_dir"
    )
