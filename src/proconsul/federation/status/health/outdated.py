"""Finds the agents and sites whose release is older than `BASELINE` (docs/design/compatibility.md).

Servers find agents by their tags in the LAN pool. Another site counts as outdated if its server makes no
report, or one that lacks a field of the baseline. A forged tag can cause or hide the finding, and a branch
can lie only about itself.

An outdated agent is never credited with more than it announces, and a missing tag counts as the least that
any agent of ours can read. It still serves its own API as before.
"""

import asyncio
from collections.abc import Iterable, Iterator, Sequence
from copy import replace

from msgspec import UNSET

from proconsul.compat.capabilities import TAG, Capability
from proconsul.compat.releases import OUTDATED, proconsul_release
from proconsul.domain.base import decode, encode
from proconsul.domain.diagnosis.causes.health import RELEASE_OUTDATED
from proconsul.domain.diagnosis.findings import Finding, FindingRow
from proconsul.domain.diagnosis.site_report import SiteReport, SiteReportRequest
from proconsul.domain.errors import UnknownMethodError
from proconsul.federation.status.vantage import Vantage, WanServer
from proconsul.gossip.core.serf import Member, MemberStatus
from proconsul.rpc import methods
from proconsul.rpc.dialer import Destination
from proconsul.util.errors import ProconsulError
from proconsul.util.listing import some_names
from proconsul.util.printable import printable


def outdated_agents(datacenter: str, members: Iterable[Member]) -> Iterator[Finding]:
    """Yields one finding for all living members of a LAN pool that announce too few capabilities."""
    names = sorted(
        printable(member.name[:128])
        for member in members
        if member.status is MemberStatus.ALIVE and "proconsul" in member.tags
        if proconsul_release(Capability.from_tag(member.tags.get(TAG, ""))).is_outdated
    )
    if names:
        reason = f"{OUTDATED.label} runs on {some_names(names)} in {datacenter}"
        yield RELEASE_OUTDATED.found(reason, datacenter=datacenter)


def outdated_site(datacenter: str) -> Finding:
    """Returns the finding for a site with an outdated server, which cannot report that itself."""
    reason = f"{OUTDATED.label} runs on a server of {datacenter}"
    return RELEASE_OUTDATED.found(reason, datacenter=datacenter)


def with_outdated_site(report: SiteReport, datacenter: str) -> SiteReport:
    """Returns a received report, and adds `outdated_site` if it lacks a field of the baseline."""
    if report.weakened is not UNSET:
        return report
    return replace(report, findings=(FindingRow.of(outdated_site(datacenter)), *report.findings))


async def probe_release(
    server: Vantage, datacenter: str, reached: Sequence[WanServer], deadline: float
) -> Finding | None:
    """Returns `outdated_site` if a server of ours in another site cannot report as the baseline does.

    A branch announces no capabilities in gossip, so it has to be asked. One server is enough, because an
    upgraded one names the others. Other failures return None, since the inspection reports them.
    """
    asked = next((member for member in reached if member.serves_reports), None)
    if asked is None or server.is_quiet or datacenter == server.datacenter:
        return None
    to = Destination(datacenter, asked.node, asked.address)
    request = encode(SiteReportRequest(only_server=True, only_services=True))
    try:
        async with asyncio.timeout_at(deadline):
            response = await server.send(to, methods.STATUS_FINDINGS.name, request, deadline)
        is_outdated = decode(response, SiteReport).weakened is UNSET
    except UnknownMethodError:
        is_outdated = True
    except ProconsulError, TimeoutError:
        return None
    return outdated_site(datacenter) if is_outdated else None
