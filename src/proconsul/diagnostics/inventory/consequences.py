"""Says what a loss means for quorums and for the federation, apart from services. There is no I/O here."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from proconsul.diagnostics.inventory.facts import DatacenterFacts, Inventory
from proconsul.diagnostics.inventory.links import ChangedLink
from proconsul.diagnostics.inventory.situation import Situation
from proconsul.domain.base import GoStruct
from proconsul.domain.federation.states import exposed

_SPREAD_SERVERS = "Keep the servers on machines that do not fail together."
_TEXTS = {
    "servers-lost": (
        "No server remains. Reads, writes and DNS fail. Running proxies keep their last settings"
        " until their certificates expire.",
        _SPREAD_SERVERS,
    ),
    "quorum-lost": (
        "No leader can be elected. Writes, locks and new certificates fail, and the catalog no longer"
        " follows checks. DNS, proxies and reads with ?stale go on with old data.",
        _SPREAD_SERVERS,
    ),
    "election": (
        "The remaining servers elect a new leader. Requests wait meanwhile.",
        "Before planned work, run `proconsul operator raft transfer-leader`.",
    ),
    "no-tolerance": (
        "The quorum holds, but it would not survive the loss of another server.",
        "Bring the server back before you stop the next one.",
    ),
    "gateways-lost": (
        "No mesh gateway remains, or none that exposes the servers. Calls, lookups and writes from "
        "other datacenters fail if they need such a gateway.",
        "Keep the mesh gateways on machines that do not fail together.",
    ),
    "fewer-gateways": (
        "Connections through the lost gateway break. New ones use the remaining gateways.",
        "Make sure that these can carry all traffic.",
    ),
    "cut-off": (
        "No route to some of the remaining datacenters is left. Calls, lookups and writes to them fail.",
        "Name a relay that both ends would still reach, with `proconsul federation relays`.",
    ),
    "detour": (
        "Connections on the lost route break. New ones take a detour within 10 s, except in the gateway"
        " mode remote.",
        "Make sure that the relay's gateways can carry this traffic.",
    ),
    "primary-lost": (
        "The primary datacenter takes no writes from here. Global tokens, policies, roles, intentions and"
        " config entries cannot be changed, and new gateways do not become known. Replicated copies"
        " keep working; other tokens depend on acl.down_policy. Leaves are signed until this"
        " datacenter's intermediate certificate expires.",
        "If the primary is lost for good, run `proconsul federation promote`."
        " `proconsul certificates` shows how long the intermediate lasts.",
    ),
}
"""The reason and the remedy for each cause."""


class Quorum(GoStruct, frozen=True):
    """The voters of a datacenter. `before` and `after` count the living ones."""

    datacenter: str
    voters: int
    needed: int
    before: int
    after: int
    lost: bool
    loses_leader: bool


class Consequence(GoStruct, frozen=True):
    datacenter: str
    cause: str
    reason: str
    remedy: str


def changed_quorum(datacenter: DatacenterFacts, now: Situation, then: Situation) -> Quorum | None:
    """Returns None if the datacenter loses no living voter."""
    voters = [server for server in datacenter.servers if server.voter]
    before = now.living_servers(datacenter) & {server.node for server in voters}
    after = then.living_servers(datacenter) & before
    if before == after:
        return None
    needed = len(voters) // 2 + 1
    return Quorum(
        datacenter.name,
        len(voters),
        needed,
        len(before),
        len(after),
        lost=len(after) < needed,
        loses_leader=any(server.leader and server.node not in after for server in voters),
    )


def consequences(
    inventory: Inventory, now: Situation, then: Situation, links: Sequence[ChangedLink]
) -> list[Consequence]:
    """Returns the consequences for the datacenters that remain."""
    return [
        _consequence(datacenter, cause)
        for datacenter in inventory.reachable
        if datacenter.name not in then.loss.datacenters
        for cause in (*_causes(inventory, datacenter, now, then), *_of_links(datacenter, links))
    ]


def _of_links(here: DatacenterFacts, links: Sequence[ChangedLink]) -> list[str]:
    return sorted(
        {"detour" if row.after else "cut-off" for row in links if row.source == here.name}
    )


def _consequence(here: DatacenterFacts, cause: str) -> Consequence:
    """The remedy begins with a precaution only if the datacenter has not taken it."""
    reason, remedy = _TEXTS[cause]
    if cause in {"servers-lost", "quorum-lost"} and len(here.servers) < 3:
        remedy = f"Run three or five servers. {remedy}"
    elif cause == "gateways-lost" and len(exposed(here.gateways) or here.gateways) < 2:
        flag = " with -expose-servers" if exposed(here.gateways) else ""
        remedy = f"Run two mesh gateways{flag}. {remedy}"
    elif cause == "primary-lost" and here.lacks_token_replication:
        remedy = f"Set acl.enable_token_replication. {remedy}"
    return Consequence(here.name, cause, reason, remedy)


def _causes(
    inventory: Inventory, here: DatacenterFacts, now: Situation, then: Situation
) -> Iterator[str]:
    if quorum := changed_quorum(here, now, then):
        if not then.living_servers(here):
            yield "servers-lost"
        elif quorum.lost:
            yield "quorum-lost"
        elif quorum.loses_leader:
            yield "election"
        if quorum.after == quorum.needed:
            yield "no-tolerance"
    if len(gateways := then.gateways(here)) < len(now.gateways(here)):
        yield "fewer-gateways" if gateways and then.is_exposed(here.name) else "gateways-lost"
    if here.name != inventory.primary and then.can_query(here.name, here.name):
        primary = inventory.datacenters.get(inventory.primary)
        quorum = changed_quorum(primary, now, then) if primary else None
        if (quorum and quorum.lost) or not then.can_query(here.name, inventory.primary):
            yield "primary-lost"
