"""`Internal.Certificates`: asks all agents of the datacenter for the certificates that they hold."""

import asyncio
from contextlib import suppress

import msgspec

from proconsul.cluster.router import Router
from proconsul.compat.capabilities import Capability
from proconsul.domain.acl.authorizer import Authorizer
from proconsul.domain.diagnosis import held_certificates as held
from proconsul.domain.errors import PermissionDeniedError, UnknownMethodError
from proconsul.domain.options import DCSpecificRequest
from proconsul.gossip.core.serf import MemberStatus, QueryParams
from proconsul.gossip.pool import GossipPool
from proconsul.rpc import methods
from proconsul.rpc.table import Call, Cost, Endpoint
from proconsul.runtime.single_flight import SingleFlight, Spawn

PAGES_MAX = 10
PAGE_S = 2.0
ALL_PAGES_S = 8.0
KEPT_S_MIN = 2.0
AGENTS_PER_S = 50
"""The average rate at which agents are asked. Larger datacenters keep their responses longer."""


class CertificateCensus:
    """All callers share one round of queries. It continues if they hang up, so that its result is kept."""

    def __init__(self, lan: GossipPool, spawn: Spawn) -> None:
        self._lan = lan
        self._agents = SingleFlight.of_task(
            "certificate-census", self._query_all, spawn, KEPT_S_MIN
        )

    async def certificates(self, _request: DCSpecificRequest, call: Call) -> held.Census:
        """Returns the agents and leaves that the caller may see."""
        if not call.authorizer.operator_read():
            raise PermissionDeniedError('the token needs operator = "read"')
        return _visible(await self._agents, call.authorizer)

    async def _query_all(self) -> list[held.AgentCertificates]:
        members = [each for each in self._lan.members() if each.status is not MemberStatus.LEFT]
        names = sorted(member.name for member in members)
        ours = [member for member in members if "proconsul" in member.tags]
        pages: dict[str, list[held.Page]] = {member.name: [] for member in ours}
        expected = sum(member.status is MemberStatus.ALIVE for member in ours)
        self._agents.fresh_s = max(KEPT_S_MIN, len(members) / AGENTS_PER_S)
        clock = asyncio.get_running_loop().time
        deadline = clock() + ALL_PAGES_S
        params = QueryParams(timeout_s=PAGE_S, is_local=self._lan.alive_count() == 1)
        for number in range(PAGES_MAX):
            result = await self._lan.query(held.QUERY, bytes([number]), params, enough=expected)
            expected = len(result.responses)
            most = _add_pages(result.responses, pages)
            if number + 1 >= most or clock() > deadline:
                break
        return [_joined(name, pages.get(name)) for name in names]

    def endpoints(self, router: Router) -> list[Endpoint]:
        """The part of `Internal` that is about certificates."""

        def refuse_for_consul(request: DCSpecificRequest) -> DCSpecificRequest:
            """Answers in place of a datacenter of Consul, which would log an error for each call."""
            servers = router.servers(request.datacenter)
            if servers and not any(server.has(Capability.REPORTS) for server in servers):
                raise UnknownMethodError("method Internal.Certificates")
            return request

        return [
            Endpoint(
                methods.INTERNAL_CERTIFICATES,
                Cost.EVERYBODY,
                self.certificates,
                refuse_for_consul,
            )
        ]


def _add_pages(responses: dict[str, bytes], pages: dict[str, list[held.Page]]) -> int:
    """Adds the responses to `pages`. Returns the largest number of pages that an agent has."""
    most = 0
    for node, data in responses.items():
        with suppress(msgspec.DecodeError, ValueError, RecursionError):  # it counts as no answer
            page = msgspec.msgpack.decode(data, type=held.Page)
            pages.setdefault(node, []).append(page)
            most = max(most, page.pages)
    return most


def _joined(node: str, pages: list[held.Page] | None) -> held.AgentCertificates:
    if pages is None:
        return held.AgentCertificates(node, [], held.UNSUPPORTED)
    rows = list(dict.fromkeys(row for page in pages for row in page.certificates))
    is_complete = bool(pages) and len(rows) >= pages[-1].total
    return held.AgentCertificates(node, rows, "" if is_complete else held.INCOMPLETE)


def _visible(agents: list[held.AgentCertificates], authorizer: Authorizer) -> held.Census:
    shown = []
    for agent in agents:
        if authorizer.node_read(agent.node):
            rows = [
                row
                for row in agent.certificates
                if row.kind != held.LEAF or authorizer.service_read(row.name)
            ]
            shown.append(held.AgentCertificates(agent.node, rows, agent.problem))
    return held.Census(shown)
