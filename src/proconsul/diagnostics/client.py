"""The one client by which an agent's reports query the servers of any datacenter, with the caller's token.

`call` raises, and the other methods return a response or a finding. `InventoryClient` builds on it, and
collects the failures of one report as gaps. It is not for the calls between servers, such as those of
`SiteWatch`, which carry no token and choose their connection.
"""

import asyncio
from dataclasses import dataclass

import msgspec

from proconsul.domain import errors
from proconsul.domain.diagnosis.causes import requests
from proconsul.domain.diagnosis.findings import Cause, Finding, FindingRow
from proconsul.domain.federation.history import LastKnown, LastKnownRequest
from proconsul.domain.federation.remedies import investigate
from proconsul.domain.federation.states import ServerReport, ServerReportRequest
from proconsul.domain.operator.types import RaftServer, leader_of
from proconsul.domain.options import DatacentersRequest, DCSpecificRequest
from proconsul.federation.status.coverage import EVERYWHERE, SERVERS_MAX, Coverage
from proconsul.federation.status.reports import ProbeReport, ServerDetails
from proconsul.rpc import methods
from proconsul.rpc.caller import RpcCaller, with_options
from proconsul.rpc.table import Method
from proconsul.util.defaults import STATUS_S
from proconsul.util.errors import ProconsulError

RESPONSE_TIMEOUT_S = 3.0
PROBE_REPORT_TIMEOUT_S = STATUS_S + 2
FAILURES = (ProconsulError, OSError)
"""What `call` raises. A timeout is an `OSError`."""


@dataclass(frozen=True, slots=True)
class SiteResponse[T]:
    """A response, or the problem that came instead."""

    value: T | None = None
    problem: FindingRow | None = None

    @property
    def cause(self) -> str:
        return self.problem.cause if self.problem else ""


class SiteClient:
    """The requests of one token. `home` is the datacenter of this agent."""

    def __init__(self, rpc: RpcCaller, token: str, home: str = "") -> None:
        self.rpc = rpc
        self.token = token
        self.home = home

    async def call[RequestT, ResponseT](
        self,
        method: Method[RequestT, ResponseT],
        request: RequestT,
        timeout_s: float,
        *,
        stale: bool = True,
    ) -> ResponseT:
        """Returns the response, or raises `FAILURES`. By default it may be stale, so no leader is needed."""
        if hasattr(request, "token"):
            request = with_options(request, token=self.token, allow_stale=stale)
        try:
            async with asyncio.timeout(timeout_s):
                return await self.rpc(method, request)
        except TimeoutError:
            raise TimeoutError(f"no answer within {timeout_s:g} s") from None

    async def datacenters(self) -> SiteResponse[list[str] | None]:
        """Returns the datacenters that have a known server, and give reports to ours."""
        request = DatacentersRequest(for_reports=True)
        return await self._query(methods.CATALOG_LIST_DATACENTERS, request, self.home)

    async def read[T](
        self, method: Method[DCSpecificRequest, T], datacenter: str, *, stale: bool = True
    ) -> SiteResponse[T]:
        """Makes a call without arguments."""
        return await self._query(
            method, DCSpecificRequest(datacenter=datacenter), datacenter, stale=stale
        )

    async def peers(self, datacenter: str) -> SiteResponse[list[RaftServer]]:
        """Returns the members of Raft. Servers of Consul answer this, too."""
        reply = await self.read(methods.OPERATOR_RAFT_GET_CONFIGURATION, datacenter)
        if not reply.value:
            return SiteResponse(problem=reply.problem)
        return SiteResponse((reply.value.servers or [])[:SERVERS_MAX])

    async def probe_report(
        self,
        datacenter: str,
        node: str,
        coverage: Coverage = EVERYWHERE,
        timeout_s: float = PROBE_REPORT_TIMEOUT_S,
    ) -> SiteResponse[ProbeReport]:
        """Returns the probes of one server, or of any if `node` is empty."""
        return await self._report(
            methods.INTERNAL_FEDERATION_SURVEY, datacenter, node, ProbeReport, timeout_s, coverage
        )

    async def best_probe_report(
        self,
        datacenter: str,
        peers: SiteResponse[list[RaftServer]],
        coverage: Coverage = EVERYWHERE,
        timeout_s: float = PROBE_REPORT_TIMEOUT_S,
    ) -> SiteResponse[ProbeReport]:
        """Prefers the leader, because only it replicates, and all agents then share its probes."""
        leader = leader_of(peers.value or [])
        reply = await self.probe_report(datacenter, leader, coverage, timeout_s)
        if leader and reply.problem and reply.cause != requests.DENIED.code:
            reply = await self.probe_report(datacenter, "", coverage, timeout_s)
        return SiteResponse(problem=peers.problem) if reply.problem and peers.problem else reply

    async def details(self, datacenter: str, node: str) -> SiteResponse[ServerDetails]:
        """Returns the details of one server, or of any if `node` is empty."""
        method = methods.INTERNAL_SERVER_DETAILS
        return await self._report(method, datacenter, node, ServerDetails, RESPONSE_TIMEOUT_S)

    async def last_known(
        self, about: str = "", timeout_s: float = RESPONSE_TIMEOUT_S
    ) -> SiteResponse[LastKnown]:
        """Returns when one of our servers last saw the others, and what it remembers of the site `about`."""
        request = LastKnownRequest(about=about)
        return await self._query(methods.FEDERATION_LAST_KNOWN, request, self.home, timeout_s)

    async def _report[T](
        self,
        method: Method[ServerReportRequest, ServerReport],
        datacenter: str,
        node: str,
        kind: type[T],
        timeout_s: float,
        coverage: Coverage = EVERYWHERE,
    ) -> SiteResponse[T]:
        request = ServerReportRequest(
            datacenter=datacenter,
            node=node,
            towards=coverage.towards,
            neighbours_only=coverage.neighbours_only,
        )
        asked = f"{node} in {datacenter}" if node else datacenter
        reply = await self._query(method, request, asked, timeout_s)
        if not reply.value:
            return SiteResponse(problem=reply.problem)
        try:
            return SiteResponse(msgspec.json.decode(reply.value.document, type=kind))
        except msgspec.DecodeError as error:
            reason = f"The report of {asked} cannot be read: {error}"
            finding = requests.CANNOT_PROBE.found(reason, remedy=requests.USE_SAME_VERSION)
            return SiteResponse(problem=FindingRow.of(finding))

    async def _query[RequestT, ResponseT](
        self,
        method: Method[RequestT, ResponseT],
        request: RequestT,
        asked: str,
        timeout_s: float = RESPONSE_TIMEOUT_S,
        *,
        stale: bool = True,
    ) -> SiteResponse[ResponseT]:
        try:
            response = await self.call(method, request, timeout_s, stale=stale)
            return SiteResponse(response)
        except FAILURES as error:
            datacenter = getattr(request, "datacenter", "") or self.home
            return SiteResponse(
                problem=FindingRow.of(_diagnose(asked, error, self.home, datacenter))
            )


def listing_cause(error: Exception) -> Cause:
    """Returns the cause of a gap in a list that covers all datacenters."""
    if isinstance(error, errors.AccessDeniedError):
        return requests.LISTING_DENIED
    if isinstance(error, errors.UnknownMethodError):
        return requests.LISTING_UNSUPPORTED
    return requests.LISTING_FAILS


def _diagnose(asked: str, error: Exception, home: str, datacenter: str) -> Finding:
    if isinstance(error, errors.AccessDeniedError):
        return requests.DENIED.found(f"{asked} refuses the token: {error}")
    if isinstance(error, errors.CannotReportError):
        return requests.CANNOT_PROBE.found(f"{asked} cannot report: {error}")
    if isinstance(error, errors.UnknownMethodError):
        reason = f"The request for {asked} reached a server of Consul."
        remedy = investigate("ask a server of proconsul directly, or upgrade the servers")
        return requests.CANNOT_PROBE.found(reason, remedy=remedy)
    reason = (
        f"{asked} gives {error}"
        if isinstance(error, TimeoutError)
        else f"{asked} does not answer: {error}"
    )
    if isinstance(error, errors.UnknownServerError):
        return requests.NO_SUCH_SERVER.found(reason)
    if isinstance(error, errors.NoPathToDatacenterError):
        return requests.NO_SUCH_DATACENTER.found(reason)
    if datacenter == home:
        advice = "start the servers that `proconsul members` lists as failed, or read their logs"
        return requests.SILENT.found(reason, remedy=investigate(advice))
    return requests.SILENT.found(reason, datacenter=datacenter, values={"home": home})
