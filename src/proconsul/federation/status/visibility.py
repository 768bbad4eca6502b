"""Removes the names of services from a shared probe report, unless its reader may see them."""

from copy import replace

from msgspec import structs

from proconsul.acl.resolver import TokenResolver
from proconsul.domain.acl.authorizer import Authorizer
from proconsul.federation.status.probed_route import ProbeFinding
from proconsul.federation.status.reports import ProbeSummary
from proconsul.util.errors import ProconsulError


async def visible_report[SummaryT: ProbeSummary](
    status: SummaryT, here: str, authorizer: Authorizer, tokens: TokenResolver, token: str
) -> SummaryT:
    """Returns the report for this token, whose permissions in the datacenter `here` are `authorizer`.

    Probes do not tell the default policy of another datacenter, so only the token's own rules count there.
    """

    async def reads_services(site: str) -> bool:
        if site == here:
            return authorizer.reads_all("service")
        try:
            return (await tokens.resolve_in(site, token, default_allow=False)).reads_all("service")
        except ProconsulError:
            return False

    pairs = [(row, _without_services(row)) for row in status.findings]
    sites = sorted({row.datacenter for row, hidden in pairs if hidden != row})
    readable = {site for site in sites if await reads_services(site)}
    findings = (row if row.datacenter in readable else hidden for row, hidden in pairs)
    return structs.replace(status, findings=tuple(findings))


def _without_services(row: ProbeFinding) -> ProbeFinding:
    finding = row.finding()
    hidden = finding.without_services()
    if hidden == finding:
        return row
    return replace(row, reason=hidden.reason).with_steps(hidden.remedy)
