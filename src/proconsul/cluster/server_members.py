"""Finds the servers among the members of a gossip pool."""

from collections.abc import Iterable
from functools import lru_cache

from proconsul.cluster.server_meta import ServerMeta, parse_server
from proconsul.gossip.core.serf import Member, MemberStatus
from proconsul.util.gocase import go_lower


def server_of(member: Member) -> ServerMeta | None:
    """Returns the server data of a member; None if it is not a server."""
    if member.tags.get("role") != "consul":  # Clients would evict the servers from the cache.
        return None
    return _parse(member.name, member.address[0], tuple(member.tags.items()))


@lru_cache(maxsize=1024)  # Most writes ask for the capabilities of all servers in Raft.
def _parse(name: str, address: str, tags: tuple[tuple[str, str], ...]) -> ServerMeta | None:
    return parse_server(name, address, dict(tags))


def servers_of(members: Iterable[Member]) -> list[tuple[Member, ServerMeta]]:
    """Returns the servers among the members, each ID once. Servers that are alive come last.

    A renamed server has a second member with its old name. The member that is alive counts. If two machines
    with the same ID are alive, the first one that joined counts.
    """
    found: dict[str, tuple[Member, ServerMeta]] = {}
    servers = [member for member in members if member.tags.get("role") == "consul"]
    for member in sorted(servers, key=lambda member: member.status is MemberStatus.ALIVE):
        if (server := server_of(member)) is not None:
            key = go_lower(server.id) or server.name
            before = found.pop(key, (member, server))
            is_copy = before[0].status is MemberStatus.ALIVE and before[0].address != member.address
            found[key] = before if is_copy else (member, server)
    return list(found.values())
