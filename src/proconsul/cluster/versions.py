"""Decides by a peer's version what it understands and whether it may vote (ADR 25).

No other module compares the versions of peers. A voter can become the leader, and a leader decides what is in
the log. So a server whose entries we might be unable to apply may follow the log, but must never lead.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from enum import StrEnum

from proconsul.cluster.server_meta import ServerMeta
from proconsul.domain.levels import Level

_TESTED = ((1, 8, 7), (1, 16, 4))
_FIRST_UNKNOWN = (1, 23)
"""The types of log entries are known up to Consul 1.22."""


class Support(StrEnum):
    """Whether a version of Consul can share a quorum with us."""

    TESTED = "tested"
    EXPECTED = "expected to work"
    REFUSED = "refused"


def _numbers(version: str) -> tuple[int, ...]:
    found = re.search(r"(\d{1,9})\.(\d{1,9})\.(\d{1,9})", version)
    return tuple(map(int, found.groups())) if found else ()


def version_in(tags: Mapping[str, str]) -> str:
    """Returns the version in the Serf tags of an agent of Consul, with `+ent` for Enterprise."""
    version = tags.get("build", "?").partition(":")[0]
    return f"{version}+ent" if "ft_ns" in tags and "+ent" not in version else version


def support_of(version: str) -> Support:
    """Classifies a version of Consul, such as `1.16.4`, or a `build` tag, such as `1.16.4+ent:abc`."""
    numbers = _numbers(version)
    if "+ent" in version or not numbers or numbers >= _FIRST_UNKNOWN:
        return Support.REFUSED
    return Support.TESTED if numbers in _TESTED else Support.EXPECTED


def level_of(server: ServerMeta) -> Level:
    """Returns the data model that a server understands."""
    return Level.PROCONSUL if server.is_proconsul else level_of_version(server.build)


def level_of_version(version: str) -> Level:
    """Returns the data model of a version of Consul."""
    numbers = _numbers(version)
    if numbers >= (1, 16):
        return Level.CONSUL_1_16
    return Level.CONSUL_1_9 if numbers >= (1, 9) else Level.CONSUL_1_8


def common_level(servers: Iterable[ServerMeta]) -> Level:
    """Returns the data model that all these servers understand; the highest one if there are none."""
    return min(map(level_of, servers), default=Level.PROCONSUL)


def build_beside(server: ServerMeta) -> str | None:
    """Returns the `build` tag that our servers must announce to this one, or None if any will do.

    Consul's leader turns on virtual IPs only when all servers announce at least 1.11.2.
    """
    return "1.16.4:" if level_of(server) is Level.CONSUL_1_16 and may_vote(server) else None


def may_vote(server: ServerMeta) -> bool:
    """Returns True if we can apply the log that this server would write as the leader."""
    if server.is_proconsul:
        return True
    return not server.is_enterprise and support_of(server.build) is not Support.REFUSED


def needs_intention_entries(server: ServerMeta) -> bool:
    """Returns True for the versions of Consul that keep all intentions in config entries."""
    return not server.is_proconsul and level_of(server) >= Level.CONSUL_1_9


def serves_views(server: ServerMeta) -> bool:
    """Returns True if a server may know `Subscription.Poll`. Consul would log each attempt as an error."""
    return server.is_proconsul


def explain_no_vote(server: ServerMeta) -> str:
    """Returns the log message about a server that may not vote."""
    edition = "Consul Enterprise" if server.is_enterprise else "Consul"
    return (
        f"Server {server.node} runs {edition} {server.build} and gets no vote, because as the leader it "
        "could write log entries that proconsul cannot apply. It does not count for the quorum or for "
        "bootstrap_expect. Replace it with proconsul, or with the community edition of Consul up to 1.22"
    )
