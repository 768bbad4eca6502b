"""What servers remember about the federation: its changes, and the services of other datacenters (ADR 33).

Each server keeps its own copy outside Raft. Consul has none of these types.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from typing import Annotated, TypeAlias

from msgspec import Meta, field

from proconsul.domain.base import GoStruct
from proconsul.domain.federation.topology import Topology
from proconsul.domain.options import QueryOptions

DATACENTERS_MAX = 1024
STRANGERS_MAX = 64
"""How many datacenters without a federation state are probed. Gossip may name thousands of invented ones."""
BRANCHES_MAX = 1024
"""The limit for branches, which do not count towards `DATACENTERS_MAX`."""
BRANCH_EVENTS_MAX = 20
"""The limit for earlier changes of one branch's link and gateways. They do not count towards `EVENTS_MAX`."""
EVENTS_MAX = 2000
TRACK_EVENTS_MAX = 200
"""The limit for one track, so that a flapping link does not evict the history of the others."""

LINK = "link"
LEADER = "leader"
SERVER = "server"
GATEWAY = "gateway"
PRIMARY = "primary"

# The stream of a peering, whose detail is the cause of a failure, and a digest of its trust bundle.
PEER = "peer"
BUNDLE = "bundle"

START = "start"
"""The kind of event that a server records when it starts. It has observed nothing since its last event."""
WORKS = "works"
FAILS = "fails"
OFFLINE = "offline"
"""Replaces `FAILS` while an often-offline datacenter is away."""
REMOVED = "removed"
PENDING = "pending"

UnixSeconds: TypeAlias = Annotated[float, Meta(ge=0, le=1e11)]
Track: TypeAlias = tuple[str, str, str]
"""The datacenter, kind and subject of something whose state changes."""


class Change(GoStruct, frozen=True):
    """A track has a new state. `detail` names the leader, or says how a datacenter became the primary."""

    unix_s: UnixSeconds
    datacenter: str
    kind: str
    subject: str
    state: str
    detail: str = ""

    @property
    def track(self) -> Track:
        return self.datacenter, self.kind, self.subject


class ServerHistory(GoStruct, frozen=True):
    """The document of `Federation.History`. `others` are the other living servers that keep a history."""

    node: str
    others: list[str]
    changes: list[Change]
    promotions: list[Change]
    last_seen: dict[str, UnixSeconds]
    """When each other datacenter last responded, in Unix seconds."""
    peer_changes: list[Change] = field(default_factory=list)
    """They are apart from `changes`, because older agents would show them as something else."""


class NameList(GoStruct, frozen=True):
    """The names of one datacenter's services, one per line. A single string needs the least memory."""

    lines: str = ""
    digest: str = ""
    default_allow: bool = False
    """The default ACL policy of that datacenter."""
    is_public: bool = False
    """True if the list was read without a token, so that it may be incomplete."""


class NameExchange(GoStruct, frozen=True):
    """A secondary's request to the primary. `digests` are those of the lists that it has."""

    token: str = ""
    source_datacenter: str = ""
    digests: dict[str, str] = field(default_factory=dict)
    own: NameList | None = None
    version: str = ""
    """If set, it only asks whether this is still the version of the primary's lists."""


class NameUpdates(GoStruct, frozen=True):
    """The digests of the primary's lists, and some of the lists that the secondary lacks."""

    digests: dict[str, str] = field(default_factory=dict)
    lists: dict[str, NameList] = field(default_factory=dict)
    version: str = ""
    """A digest of all digests. Older servers send none."""


class LastKnownRequest(QueryOptions, frozen=True):
    """Asks a server of our own datacenter what it remembers of the datacenter `about`, which may be empty."""

    about: str = ""


class LastKnown(GoStruct, frozen=True):
    """`last_seen` has Unix seconds by datacenter. `services` is None if the server has no list."""

    last_seen: dict[str, float] = field(default_factory=dict)
    services: list[str] | None = None
    silent: tuple[str, ...] = ()
    """The neighbours that have not responded to the last ping."""
    often_offline: tuple[str, ...] = ()
    topology: Topology | None = None
    """It is left out of a response about one datacenter."""

    def is_away(self, datacenter: str) -> bool:
        """Returns True for an often-offline datacenter that is known to be silent, and need not be asked."""
        return datacenter in self.often_offline and datacenter in self.silent


def within_limits(names: Sequence[str], branches: Collection[str]) -> list[str]:
    """Returns the first `DATACENTERS_MAX` full members, and then the first `BRANCHES_MAX` branches."""
    members = [name for name in names if name not in branches]
    return members[:DATACENTERS_MAX] + [name for name in names if name in branches][:BRANCHES_MAX]


def trim(
    changes: Sequence[Change], live: Collection[Track], branches: Collection[str] = ()
) -> list[Change]:
    """Drops the oldest changes beyond the limits, but never the latest one of a `live` track."""
    kept = []
    counts = Counter[Track]()
    of_branches = Counter[str]()
    spare = max(EVENTS_MAX - len(live), EVENTS_MAX // 2)
    for change in reversed(changes):
        counts[change.track] += 1
        place = change.subject if change.kind == LINK else change.datacenter
        if counts[change.track] == 1 and change.track in live:
            kept.append(change)
        elif place in branches:
            of_branches[place] += 1
            if of_branches[place] <= BRANCH_EVENTS_MAX:
                kept.append(change)
        elif counts[change.track] <= TRACK_EVENTS_MAX and spare > 0:
            kept.append(change)
            spare -= 1
    return kept[::-1]


def merge(histories: Mapping[str, Sequence[Change]]) -> list[Change]:
    """Combines the histories of one datacenter's servers, by node. Returns the oldest change first.

    A track has the state that most of the running servers saw; in a tie, the one that was seen last. So one
    isolated server invents no outage. A server counts as stopped between a start and the change before it.
    """
    entries = []
    for node, changes in histories.items():
        unix_s = 0.0
        for position, change in enumerate(changes):
            unix_s = max(unix_s, change.unix_s)  # a clock may step back
            stops = position + 1 < len(changes) and changes[position + 1].kind == START
            entries.append((unix_s, node, position, change, stops))
    votes: dict[Track, dict[str, Change]] = {}
    states: dict[Track, tuple[str, str]] = {}
    merged = []
    for unix_s, node, _, change, stops in sorted(entries, key=lambda entry: entry[:3]):
        ballots = votes.setdefault(change.track, {})
        ballots.pop(node, None)
        ballots[node] = change  # the latest one comes last
        affected = [change.track]
        if stops:
            affected += [track for track, other in votes.items() if other.pop(node, None) and other]
        for track in affected:
            latest_first = reversed(votes[track].values()) if votes[track] else [change]
            state = Counter((vote.state, vote.detail) for vote in latest_first).most_common(1)[0][0]
            if states.get(track) != state or track[1] == START:
                states[track] = state
                merged.append(Change(unix_s, *track, *state))
    return merged
