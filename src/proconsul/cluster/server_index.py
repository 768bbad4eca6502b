"""Finds the servers among the members of a gossip pool, without looking at all members.

Without gossip encryption, anybody can invent thousands of servers. The cost of a lookup for a request or
a packet must not depend on their number. This module does not choose the server for a call; `router` does.
"""

from collections.abc import Hashable, Iterable
from itertools import islice

from proconsul.cluster.server_meta import SERVERS_MAX, ServerMeta
from proconsul.gossip.core.serf import MemberEventKind
from proconsul.util.address import host_port

NAMESAKES_MAX = 4
"""How many members are returned for one ID or address. Real servers share one only if renamed or copied."""


class ServerIndex:
    """Follows the events of one pool. One thread changes it, and any thread may call `has_host`."""

    def __init__(self) -> None:
        self._keys: dict[str, list[Hashable]] = {}
        """The keys under which each server is listed, by its name."""
        self._names: dict[Hashable, dict[str, None]] = {}
        """The names under each key, the earliest first. No entry is empty."""

    def changed(self, kind: MemberEventKind, name: str, server: ServerMeta | None) -> None:
        """Updates the index for a member event. `server` is None if the member is not a server."""
        before = self._keys.pop(name, [])
        keys: list[Hashable] = []
        if server is not None and kind is not MemberEventKind.REAP:
            keys = self._keys[name] = _keys_of(server, kind)
        for key in keys:
            self._names.setdefault(key, {})[name] = None
        for key in before:
            if key not in keys:
                del self._names[key][name]
                if not self._names[key]:
                    del self._names[key]

    def names(self) -> list[str] | None:
        """Returns the names of all servers; None if there are more than `SERVERS_MAX`."""
        return list(self._keys) if len(self._keys) <= SERVERS_MAX else None

    def names_for(self, peers: Iterable[tuple[str, str]]) -> list[str]:
        """Returns the names of the servers that have the ID or the `host:port` of one of the peers."""
        found: list[str] = []
        for server_id, address in peers:
            for key in (("id", server_id.lower()), ("address", address)):
                found += islice(self._names.get(key, ()), NAMESAKES_MAX)
        return list(dict.fromkeys(found))

    def has_alive(self, datacenter: str) -> bool:
        """Returns True if a server of the datacenter is alive."""
        return ("alive", datacenter) in self._names

    def has_host(self, datacenter: str, host: str) -> bool:
        """Returns True if a server of the datacenter has this IP address, whatever its status is."""
        return ("host", datacenter, host) in self._names


def _keys_of(server: ServerMeta, kind: MemberEventKind) -> list[Hashable]:
    keys: list[Hashable] = [
        ("id", server.id.lower()),
        ("address", host_port(server.address)),
        ("host", server.datacenter, server.address[0]),
    ]
    if kind in (MemberEventKind.JOIN, MemberEventKind.UPDATE):
        keys.append(("alive", server.datacenter))
    return keys
