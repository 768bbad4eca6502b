"""Explains what differs for calls from and to branches, apart from intentions and roots.

See docs/design/branches.md.
"""

from collections.abc import Iterator

from proconsul.diagnostics.calls.facts import Facts
from proconsul.diagnostics.calls.intentions import known_branches, narrowest_rule
from proconsul.diagnostics.calls.report import Hop
from proconsul.domain.branch_config.entries import WITHHELD
from proconsul.domain.diagnosis.causes import calls, intentions
from proconsul.domain.federation.remedies import at_centre, investigate, provided
from proconsul.domain.mesh.config_entries import kinds
from proconsul.domain.mesh.requests import ConfigEntryQuery
from proconsul.rpc import methods


def withheld_entries(facts: Facts) -> Iterator[str]:
    """Yields a line for each of the call's config entries of which its branch has only a part."""
    call = facts.call
    if call.datacenter not in known_branches(facts):
        return
    for kind, name in (
        (kinds.SERVICE_ROUTER, call.destination),
        (kinds.SERVICE_SPLITTER, call.destination),
        (kinds.SERVICE_DEFAULTS, call.source),
        (kinds.PROXY_DEFAULTS, kinds.PROXY_CONFIG_GLOBAL),
    ):
        query = ConfigEntryQuery(datacenter=call.datacenter, kind=kind, name=name)
        found = facts.get(methods.CONFIG_ENTRY_GET, query).response
        if found and found.entry and WITHHELD in (found.entry.meta or {}):
            yield f"a part of {kind}/{name} does not apply, because its Meta.branches lacks {call.datacenter}"


def needs_intention_to_see(facts: Facts, datacenter: str) -> bool:
    """Returns True if this agent sees only those services of `datacenter` that its branch may call."""
    return facts.home != datacenter and facts.home in known_branches(facts)


def hidden_hop(facts: Facts, service: str, datacenter: str) -> Hop:
    """Returns the hop to a service of which this agent's branch sees no instance."""
    source, destination = narrowest_rule(facts, service, datacenter)
    reason = (
        f"{facts.home} sees no instance of {service} in {datacenter}. A branch cannot tell whether none"
        " runs there, or no intention lets it call one."
    )
    remedy = intentions.HIDDEN_FROM_BRANCH.remedy_for(source=source, destination=destination)
    finding = intentions.HIDDEN_FROM_BRANCH.found(reason, remedy=at_centre(remedy))
    return Hop("destination", datacenter).fails(finding)


def with_grant_hint(facts: Facts, destination: Hop) -> Hop:
    """Extends the remedy for a missing service, because a plain name does not lead to a branch."""
    is_plain = destination.datacenter == facts.call.datacenter
    if not (is_plain and destination.has_cause(calls.NOT_REGISTERED) and known_branches(facts)):
        return destination
    hint = investigate(
        "a plain name leads to a branch only after `proconsul machines grant -branch BRANCH SERVICE`"
    )
    return destination.with_steps(destination.steps + provided("it runs in a branch", hint))
