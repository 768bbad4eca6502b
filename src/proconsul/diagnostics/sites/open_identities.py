"""Finds the identities of people that `*` or the default policy admits. Only the primary reports them."""

from collections.abc import Iterable

from proconsul.domain.acl.ready_roles import identity_of, ready_role
from proconsul.domain.diagnosis.causes import access
from proconsul.domain.diagnosis.findings import Finding
from proconsul.domain.diagnosis.site_report import SiteReport
from proconsul.domain.mesh.intentions.types import DEFAULT_NAMESPACE, MATCH_SOURCE, WILDCARD
from proconsul.domain.mesh.requests import IntentionMatchEntry
from proconsul.runtime.scheduler import run_steps
from proconsul.server.acl.other_sites import declared_services
from proconsul.server.context import ServerContext
from proconsul.state.table import ROLES
from proconsul.util.gocase import go_lower


async def open_identities(context: ServerContext, reports: Iterable[SiteReport]) -> list[Finding]:
    """Returns a finding for each. `reports` must be those of all sites that respond.

    An identity has none if it is the name of a service, or if an operator has undone its restriction.
    """
    store = context.store
    roles = (go_lower(role.name) for role in ROLES.rows(store.tables).values())
    names = {identity_of(role) for role in roles if ready_role(role)} - {""}
    names -= {name for name, _ in context.membership.current.personal.changes}
    names = {name for name in names if not store.catalog.has_service(name)}
    if not (names and context.config.agent_ca.enabled and await _admits_strangers(context)):
        return []
    names -= {name for name, _ in declared_services(context)}
    for report in reports:
        names -= {*(report.serving or ()), *(go_lower(row.name) for row in report.down)}
    return [
        access.UNRESTRICTED_IDENTITY.found(
            f"the people who dial as {name} reach every service that admits *, or admits callers by default",
            datacenter=context.datacenter,
            values={"identity": name},
        )
        for name in sorted(names)
    ]


async def _admits_strangers(context: ServerContext) -> bool:
    """Returns False if no service in any site can admit a caller that no intention names."""
    entry = IntentionMatchEntry(DEFAULT_NAMESPACE, WILDCARD)
    rows = (await run_steps(context.store.intentions.matching(MATCH_SOURCE, entry))).value
    if not all(row.denies_everything for row in rows):
        return True
    is_closed = any(row.destination_name == WILDCARD and not row.names_site for row in rows)
    return context.config.acl.allows_calls_by_default and not is_closed
