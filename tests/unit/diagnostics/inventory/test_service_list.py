"""One blocking query follows the services of all datacenters. Time is virtual."""

import asyncio
from contextlib import suppress
from types import SimpleNamespace
from typing import Any

import pytest

from proconsul.diagnostics.inventory.service_list import (
    FIRST_RESPONSE_TIMEOUT_S,
    IDLE_S,
    LISTS_MAX,
    Listing,
    ServiceLists,
)
from proconsul.diagnostics.inventory.service_rows import ServiceRow, merge, summarise
from proconsul.domain.acl.authorizer import EVERYTHING, Authorizer
from proconsul.domain.acl.rules import NO_RULES
from proconsul.domain.catalog import types as catalog
from proconsul.domain.errors import DomainError
from proconsul.domain.federation.history import LastKnown
from proconsul.domain.federation.topology import Topology
from proconsul.rpc import methods
from proconsul.rpc.table import Method
from proconsul.runtime.scope import TaskScope
from proconsul.runtime.wakeup import Signal

pytestmark = pytest.mark.virtual_time


def instance(name: str, status: str, **fields: Any) -> catalog.CheckServiceNode:
    service = catalog.NodeService(id=name, service=name, **fields)
    return catalog.CheckServiceNode(service=service, checks=[catalog.HealthCheck(status=status)])


class Servers:
    def __init__(self, scope: TaskScope) -> None:
        self.states = {"dc1": "passing", "dc2": "passing"}
        self.silent = ""
        self.branches: list[str] = []
        self.changed = Signal()
        self.lists = ServiceLists("dc1", self._rpc, scope)
        self._seen = 0

    async def _rpc(self, method: Method, request: Any) -> Any:
        if method == methods.CATALOG_LIST_DATACENTERS:
            return list(self.states)
        if method == methods.FEDERATION_LAST_KNOWN:
            return LastKnown({"dc2": 1e9}, ["old"], topology=Topology())
        if method == methods.FEDERATION_STATE_LIST_MESH_GATEWAYS:
            return SimpleNamespace(branches=self.branches)
        if request.datacenter == self.silent:
            await asyncio.Event().wait()
        if request.min_query_index:
            await self.changed.wait(request.max_query_time_ns / 1e9)
        return catalog.ServiceDump(
            index=1, nodes=[instance("api", self.states[request.datacenter])]
        )

    async def next(self) -> Listing:
        listing = await self.lists.get("", EVERYTHING, self._seen, 100)
        self._seen = listing.version
        return listing


def test_the_checks_of_a_sidecar_count_for_its_instance() -> None:
    proxy = catalog.ConnectProxyConfig("api", "api")
    sidecar = instance("proxy", "critical", kind=catalog.CONNECT_PROXY, proxy=proxy)
    rows = summarise("dc1", [sidecar, instance("api", "passing", tags=["v1"])])
    assert rows == {"api": ServiceRow("api", "", True, ["v1"], {"dc1": (0, 0, 1)})}


async def test_only_a_visible_change_makes_a_new_version() -> None:
    async with TaskScope("test") as scope:
        servers = Servers(scope)
        assert await servers.next() == await servers.next()
        servers.states["dc2"] = "warning"
        servers.changed.fire()
        assert (await servers.next()).services[0].instances == {
            "dc1": (1, 0, 0),
            "dc2": (0, 1, 0),
        }


async def test_a_silent_datacenter_delays_nothing_and_its_services_become_unknown() -> None:
    async with TaskScope("test") as scope:
        servers = Servers(scope)
        servers.silent = "dc2"
        assert [dc.status for dc in (await servers.next()).datacenters] == ["ok", "loading"]
        assert asyncio.get_running_loop().time() < FIRST_RESPONSE_TIMEOUT_S + 0.1
        first = await servers.next()
        assert first.datacenters[1].status == "unreachable"
        assert [(row.name, row.unknown) for row in first.services] == [
            ("api", ()),
            ("old", ("dc2",)),
        ]
        servers.silent = ""
        assert (await servers.next()).datacenters[1].status == "ok"
        servers.silent = "dc2"
        listing = await servers.next()
        assert listing.datacenters[1].last_contact is not None
        assert listing.services == [ServiceRow("api", "", False, [], {"dc1": (1, 0, 0)}, ("dc2",))]


async def test_the_list_says_which_datacenter_has_become_a_branch() -> None:
    async with TaskScope("test") as scope:
        servers = Servers(scope)
        assert (await servers.next()).branches == ()
        servers.branches = ["dc2"]
        assert (await servers.next()).branches == ("dc2",)


async def test_the_agent_stops_following_when_there_are_no_requests() -> None:
    async with TaskScope("test") as scope:
        await Servers(scope).next()
        await asyncio.sleep(2 * IDLE_S)
        assert len(scope) == 0


async def test_invented_tokens_leave_capacity_for_those_with_permissions() -> None:
    async with TaskScope("test") as scope:
        servers = Servers(scope)
        nothing = Authorizer(NO_RULES, default_allow=False)
        for number in range(LISTS_MAX):
            with suppress(DomainError):
                await servers.lists.get(f"invented-{number}", nothing, 0, 0)
        assert (await servers.next()).datacenters


def test_the_tags_of_all_datacenters_are_merged() -> None:
    rows = [summarise(tags, [instance("api", "passing", tags=[*tags])]) for tags in ("cb", "ba")]
    assert [row.tags for row in merge(rows)] == [["a", "b", "c"]]
