"""Collects one report from all datacenters through `SiteClient`, and notes what could not be found out."""

import asyncio
from collections.abc import Callable, Coroutine
from contextlib import suppress
from copy import replace
from typing import Any

from proconsul.diagnostics.client import FAILURES, SiteClient, listing_cause
from proconsul.domain.acl.enforce import ACLAuthorizationRequest, RemoteACLAuthorizationRequest
from proconsul.domain.diagnosis.causes import requests, routes
from proconsul.domain.diagnosis.findings import FindingRow
from proconsul.domain.errors import DisabledError, UnknownKindError
from proconsul.domain.federation.history import LastKnown
from proconsul.domain.federation.remedies import Clause
from proconsul.domain.options import DatacentersRequest, DCSpecificRequest
from proconsul.rpc import methods
from proconsul.rpc.caller import RpcCaller
from proconsul.rpc.table import Method
from proconsul.runtime.scope import run_concurrently

PING_S = 2.0
RESPONSE_TIMEOUT_S = 15.0
"""The time for a long response, from a datacenter that has answered the ping."""
BRANCH_TIMEOUT_S = 8.0
"""The time for all responses of a branch. Prometheus gives a scrape 10 s."""


class InventoryClient:
    """The requests for one report. They accept stale responses, so they work without leaders."""

    def __init__(self, rpc: RpcCaller, token: str) -> None:
        self._client = SiteClient(rpc, token)
        self.gaps: list[FindingRow] = []
        self.leaderless: set[str] = set()
        """The datacenters that have answered a ping, but have no leader."""
        self.branches: frozenset[str] = frozenset()
        """The branches among the other datacenters that `everywhere` asks."""
        self.unasked: frozenset[str] = frozenset()
        """The datacenters that `everywhere` has left out, because ours is a branch."""
        self.names: list[str] = []
        """The datacenters that `everywhere` has found."""
        self.known = LastKnown()
        """What our servers remembered when `everywhere` began."""
        self.offline: set[str] = set()
        """The often-offline datacenters that `everywhere` has found to be away."""

    async def call[RequestT, ResponseT](
        self,
        method: Method[RequestT, ResponseT],
        request: RequestT,
        timeout_s: float = RESPONSE_TIMEOUT_S,
    ) -> ResponseT:
        """Returns the response. Raises one of `FAILURES`."""
        return await self._client.call(method, request, timeout_s)

    async def ping(self, datacenter: str) -> None:
        """Raises one of `FAILURES` unless a server of the datacenter answers."""
        request = DCSpecificRequest(datacenter=datacenter)
        if not await self.call(methods.STATUS_LEADER, request, PING_S):
            self.leaderless.add(datacenter)

    async def datacenters(self) -> list[str]:
        """Returns the sorted names of the datacenters that can be asked. Raises one of `FAILURES`."""
        return sorted(
            await self.call(methods.CATALOG_LIST_DATACENTERS, DatacentersRequest(for_reports=True))
            or ()
        )

    async def branch_names(self) -> frozenset[str]:
        """Returns the branches that our servers know. Raises one of `FAILURES`."""
        gateways = await self.call(
            methods.FEDERATION_STATE_LIST_MESH_GATEWAYS, DCSpecificRequest(), PING_S
        )
        return frozenset(gateways.branches or ())

    async def last_known(self, about: str = "") -> LastKnown:
        """Returns what a server of our datacenter remembers of another; nothing if it cannot be asked."""
        return (await self._client.last_known(about, PING_S)).value or LastKnown()

    async def optional[RequestT, ResponseT](
        self,
        noun: str,
        method: Method[RequestT, ResponseT],
        request: RequestT,
        timeout_s: float = RESPONSE_TIMEOUT_S,
    ) -> ResponseT | None:
        """Returns the response, or None on failure. A failure adds a gap, unless the feature is absent."""
        try:
            return await self.call(method, request, timeout_s)
        except FAILURES as error:
            if not isinstance(error, DisabledError | UnknownKindError):
                self._note_failure(
                    getattr(request, method.datacenter_field), f"The {noun} are unknown", error
                )
            return None

    async def check_read_permissions(self, datacenter: str, *resources: str) -> None:
        """Adds a gap for each resource whose empty prefix the token may not read there."""
        wanted = [ACLAuthorizationRequest(resource, "", "read") for resource in resources]
        request = RemoteACLAuthorizationRequest(datacenter=datacenter, requests=wanted)
        for permission in (
            await self.optional("token's permissions", methods.ACL_AUTHORIZE, request) or ()
        ):
            if not permission.allow:
                rule = f'{permission.resource}_prefix "" {{ policy = "read" }}'
                self.note_missing_rule(datacenter, rule, permission.resource)

    def note_missing_rule(self, datacenter: str, rule: str, resource: str = "") -> None:
        """Adds a gap for a rule that the token does not have. `resource` becomes its kind."""
        finding = requests.LISTING_FILTERED.found(
            datacenter=datacenter, values={"rule": Clause(rule)}
        )
        self.gaps.append(replace(FindingRow.of(finding), kind=resource))

    async def everywhere[T](
        self, collect: Callable[[str], Coroutine[Any, Any, T]], skipped: str = ""
    ) -> dict[str, T | None]:
        """Runs `collect` for all datacenters concurrently. A datacenter that fails gets None and a gap."""

        async def attempt(datacenter: str) -> T | None:
            try:
                async with asyncio.timeout(
                    BRANCH_TIMEOUT_S if datacenter in self.branches else None
                ):
                    if await self._is_present(datacenter):
                        return await collect(datacenter)
            except FAILURES as error:
                self._note_failure(datacenter, "The servers did not answer", error)
                return None
            self.offline.add(datacenter)
            self.gaps.append(FindingRow.of(routes.OFFLINE.found(datacenter=datacenter)))
            return None

        self.names = await self.datacenters()
        self.known = await self.last_known()
        await self._find_branches(self.names)
        names = [name for name in self.names if name != skipped]
        found = await run_concurrently("all datacenters", map(attempt, names))
        self.gaps.sort(key=lambda gap: gap.datacenter)
        return dict(zip(names, found, strict=True))

    async def _is_present(self, datacenter: str) -> bool:
        """Returns False for a silent datacenter that is often offline. Raises `FAILURES` for another."""
        if self.known.is_away(datacenter):
            return False
        try:
            await self.ping(datacenter)
        except FAILURES:
            if datacenter in self.known.often_offline:
                return False
            raise
        return True

    async def _find_branches(self, asked: list[str]) -> None:
        with suppress(*FAILURES):  # there are no federation states
            if len(asked) == 1:
                names = await self.call(methods.CATALOG_LIST_DATACENTERS, DatacentersRequest())
                self.unasked = frozenset(names or ()).difference(asked)
                return
            self.branches = await self.branch_names()

    def _note_failure(self, datacenter: str, what: str, error: Exception) -> None:
        finding = listing_cause(error).found(
            f"{what}: {str(error) or 'timeout'}", datacenter=datacenter
        )
        self.gaps.append(FindingRow.of(finding))
