"""Says what a loss means for quorums and for the federation, apart from services. There is no I/O here."""

from collections.abc import Iterator, Sequence

from proconsul.diagnostics.calls.site_facts import DatacenterFacts, Inventory
from proconsul.diagnostics.calls.situation import Situation
from proconsul.diagnostics.inventory.links import ChangedLink
from proconsul.domain.base import GoStruct
from proconsul.domain.diagnosis.causes import losses
from proconsul.domain.diagnosis.findings import Cause, Finding, FindingRow
from proconsul.domain.diagnosis.ordering import root_causes_first
from proconsul.domain.federation.remedies import Clause, Remedy, investigate
from proconsul.domain.federation.states import exposed


class Quorum(GoStruct, frozen=True):
    """The voters of a datacenter. `before` and `after` count the living ones."""

    datacenter: str
    voters: int
    needed: int
    before: int
    after: int
    lost: bool
    loses_leader: bool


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
) -> list[FindingRow]:
    """Returns the consequences for the datacenters that remain, root causes first."""
    found = [
        _consequence(datacenter, cause)
        for datacenter in inventory.reachable
        if datacenter.name not in then.loss.datacenters
        for cause in (
            *_causes(inventory, datacenter, now, then),
            *_of_links(datacenter, then, links),
        )
    ]
    return [FindingRow.of(ranked.finding) for ranked in root_causes_first(found)]


def _of_links(here: DatacenterFacts, then: Situation, links: Sequence[ChangedLink]) -> list[Cause]:
    """No relay helps if one end has lost its gateways, so `GATEWAYS_LOST` covers those links."""
    own = (
        row
        for row in links
        if row.source == here.name and then.has_gateways_between(here.name, row.to)
    )
    return list(dict.fromkeys(losses.REROUTED if row.after else losses.CUT_OFF for row in own))


def _consequence(here: DatacenterFacts, cause: Cause) -> Finding:
    """The remedy begins with a precaution only if the datacenter has not taken it."""
    if cause is losses.PRIMARY_LOST and here.roles.is_branch(here.name):
        remedy = investigate(
            "a branch renews its own certificates, and cannot become the primary. If that is lost"
            " for good, replace it at the centre"
        )
        return cause.found(datacenter=here.name, remedy=remedy)
    precaution: Remedy = ()
    if cause in {losses.SERVERS_LOST, losses.QUORUM_LOST} and len(here.servers) < 3:
        precaution = investigate("run three or five servers")
    elif cause is losses.GATEWAYS_LOST and len(exposed(here.gateways) or here.gateways) < 2:
        flag = " with -expose-servers" if exposed(here.gateways) else ""
        precaution = investigate("run two mesh gateways{flag}", flag=Clause(flag))
    elif cause is losses.PRIMARY_LOST and here.lacks_token_replication:
        precaution = investigate("set acl.enable_token_replication")
    return cause.found(datacenter=here.name, remedy=precaution + cause.remedy)


def _causes(
    inventory: Inventory, here: DatacenterFacts, now: Situation, then: Situation
) -> Iterator[Cause]:
    if quorum := changed_quorum(here, now, then):
        if not then.living_servers(here):
            yield losses.SERVERS_LOST
        elif quorum.lost:
            yield losses.QUORUM_LOST
        elif quorum.loses_leader:
            yield losses.ELECTION
        if quorum.after == quorum.needed:
            yield losses.TOLERANCE_LOST
    if len(gateways := then.working_gateways(here)) < len(now.working_gateways(here)):
        yield (
            losses.FEWER_GATEWAYS
            if gateways and then.is_exposed(here.name)
            else losses.GATEWAYS_LOST
        )
    if here.name != inventory.primary and then.can_query(here.name, here.name):
        primary = inventory.datacenters.get(inventory.primary)
        quorum = changed_quorum(primary, now, then) if primary else None
        if (quorum and quorum.lost) or not then.can_query(here.name, inventory.primary):
            yield losses.PRIMARY_LOST
