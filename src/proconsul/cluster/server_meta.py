"""Reads the Serf tags of a server. Follows Consul's `agent/metadata/server.go`."""

import re
from collections.abc import Callable, Mapping

from msgspec import Struct

from proconsul.compat.capabilities import TAG, Capability
from proconsul.compat.releases import Release, consul_release, proconsul_release
from proconsul.compat.servers import ServerRelease
from proconsul.rpc.dialer import Destination
from proconsul.util.address import parse_host_port

SERVERS_MAX = 128
"""How many servers of one datacenter are used. Without gossip encryption, anybody can invent more."""

READS_TAG = "reads"
"""It is "1" while a read replica follows the leader (docs/design/reads.md)."""

_VERSION = re.compile(r"\d+\.\d+\.\d+")
_NUMBERS = frozenset({"expect", "wan_join_port", "raft_vsn"})
"""Tags that are optional, but must be numbers."""
_CHECKED: dict[str, Callable[[str], object]] = {"ft_": int, "sl_": parse_host_port}
"""The forms of features and of addresses in segments, which are not used here."""


class ServerMeta(Struct, frozen=True):
    """A server as its Serf tags describe it."""

    name: str
    """The Serf name: `<node>` in the LAN, `<node>.<datacenter>` in the WAN."""
    node: str
    datacenter: str
    address: tuple[str, int]
    """The address for RPC."""
    id: str = ""
    build: str = ""
    version: int = 2
    raft_version: int = 0
    wan_join_port: int = 0
    bootstrap: bool = False
    expect: int = 0
    non_voter: bool = False
    """True for a read replica. Only Raft's configuration says whether a server has a vote."""
    use_tls: bool = False
    is_proconsul: bool = False
    is_enterprise: bool = False
    announced: Capability | None = None
    """None for Consul."""
    offers_reads: bool = False
    """True for a read replica that clients should use now."""
    is_listed: bool = False
    """True if only the membership record names it. Gossip says nothing about its release."""

    @property
    def release(self) -> Release:
        """The announced capabilities, or else those of the server's version."""
        return (
            proconsul_release(self.announced) if self.is_proconsul else consul_release(self.build)
        )

    @property
    def replica(self) -> ServerRelease:
        """The server as a member of a `ServerSet`."""
        return ServerRelease(self.node, self.release)

    def has(self, needed: Capability) -> bool:
        """Returns True if the server has all these capabilities."""
        return self.release.has(needed)

    @property
    def destination(self) -> Destination:
        """The server as the destination of a dialer."""
        return Destination(self.datacenter, self.node, self.address)


def is_read_replica(tags: Mapping[str, str]) -> bool:
    """Returns True if a server has Consul's present or former tag of a read replica."""
    return "read_replica" in tags or "nonvoter" in tags


def parse_server(name: str, address: str, tags: Mapping[str, str]) -> ServerMeta | None:
    """Returns the server that a Serf member describes; None if it is not one, or its tags are malformed."""
    if tags.get("role") != "consul" or (build := _VERSION.search(tags.get("build", ""))) is None:
        return None
    try:
        numbers = {key: int(tags[key]) for key in _NUMBERS if key in tags}
        for key, value in tags.items():
            if check := _CHECKED.get(key[:3]):
                check(value)
        port = int(tags["port"])
        version = int(tags["vsn"])
    except KeyError, ValueError:
        return None
    datacenter = tags.get("dc", "")
    return ServerMeta(
        name=name,
        node=name.removesuffix(f".{datacenter}"),
        datacenter=datacenter,
        address=(address, port),
        id=tags.get("id", ""),
        build=build[0],
        version=version,
        raft_version=numbers.get("raft_vsn", 0),
        wan_join_port=numbers.get("wan_join_port", 0),
        bootstrap="bootstrap" in tags,
        expect=numbers.get("expect", 0),
        non_voter=is_read_replica(tags),
        offers_reads=is_read_replica(tags) and tags.get(READS_TAG) == "1",
        use_tls="use_tls" in tags,
        is_proconsul="proconsul" in tags,
        is_enterprise="+ent" in tags["build"] or "ft_ns" in tags,  # the flag for namespaces
        announced=Capability.from_tag(tags.get(TAG, "")) if "proconsul" in tags else None,
    )
