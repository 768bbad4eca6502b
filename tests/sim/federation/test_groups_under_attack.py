"""What hostile callers and members of a group can take from the others (docs/design/branches.md)."""

import asyncio
from copy import replace
from itertools import count
from typing import Any
from unittest import mock

import pytest

from proconsul.domain.catalog.types import IndexedServices
from proconsul.domain.errors import NoLeaderError
from proconsul.federation.groups import follower, reads, rows, views
from proconsul.federation.groups.follower import MemberLink
from proconsul.rpc.from_branch import quota
from tests.sim.federation.layouts import member_and_branch, starts_from
from tests.sim.federation.test_groups import WEB, WITH_BRANCHES, await_places, define
from tests.support.simulation.federation import Federation
from tests.support.simulation.groups import READ_ALL, Watcher, missing, places, register
from tests.support.simulation.machine import Machine
from tests.support.simulation.replicas import server_of

pytestmark = starts_from(member_and_branch)

SERVICES = "/v1/catalog/services?dc=eu"


def views_of(server: Machine) -> views.GroupViews:
    return server_of(server).federation_parts.groups.reads.views


def test_a_few_clients_cannot_take_all_capacity(federation: Federation) -> None:
    """Each filter gets a view with rows, which does not end early."""
    define(federation)
    s1 = federation["s1"]
    views_of(s1)._memory.limit = 24 * views.VIEW_BYTES_MIN
    policy = s1.put("/v1/acl/policy", {"Name": "p", "Rules": READ_ALL})
    token = s1.put("/v1/acl/token", {"Policies": [{"ID": policy["ID"]}]})["SecretID"]
    paths = (f"{SERVICES}&filter=ServicePort!={n}" for n in count())
    for name in ("s1", "c1"):
        while federation[name].http("GET", next(paths), token=token):
            pass
    assert places(s1.get(WEB)) == ["dc1/n1", "dc2/n1"]


@pytest.mark.ci
def test_invented_names_in_a_branch_leave_it_most_of_its_lookups(federation: Federation) -> None:
    """Each name is followed by a lookup that blocks. Both limits are scaled down alike."""
    define(federation)
    u1 = federation["u1"]
    federation["s1"].run("intention create branches:till web")
    federation.until(lambda: places(u1.get(WEB)) == ["dc1/n1", "dc2/n1"])
    views_of(u1)._memory.limit //= 64
    in_flight_max = quota.IN_FLIGHT_MAX[quota.Quota.LOOKUPS] // 64
    with mock.patch.dict(quota.IN_FLIGHT_MAX, {quota.Quota.LOOKUPS: in_flight_max}):
        for number in range(2 * in_flight_max):
            u1.dig(f"x{number}.service.eu.consul")
            federation.sleep(0.1)
            assert places(u1.get("/v1/health/service/web?dc=dc1")) == ["dc1/n1"]


@pytest.mark.ci
def test_a_member_that_stalls_delays_only_the_first_lookup(federation: Federation) -> None:
    """It responds to probes, as a server does that has had no leader since its start."""
    define(federation)
    s1 = federation["s1"]
    read = MemberLink.read

    async def stall(link: MemberLink, *arguments: Any) -> Any:
        if link.name == "dc2":
            await asyncio.sleep(7)
            raise NoLeaderError
        return await read(link, *arguments)

    with mock.patch.object(MemberLink, "read", stall):
        assert missing(s1.http("GET", WEB)) == ["dc2"]
        federation.sleep(10)
        began = federation.now
        assert missing(s1.http("GET", SERVICES)) == ["dc2"]
        assert federation.now - began < 0.5
    federation.until(lambda: not missing(s1.http("GET", WEB)), 15)
    assert missing(s1.http("GET", "/v1/catalog/nodes?dc=eu")) == []


def test_a_branch_cannot_wake_watchers_at_any_rate(federation: Federation) -> None:
    define(federation, **WITH_BRANCHES)
    read = MemberLink.read
    numbers = count(1)

    async def flap(link: MemberLink, *arguments: Any) -> Any:
        if link.name != "dc3":
            return await read(link, *arguments)
        await asyncio.sleep(0.005)
        index = next(numbers)
        return IndexedServices(services={"web": [str(index)]}, index=index, known_leader=True)

    with mock.patch.object(MemberLink, "read", flap):
        watcher = Watcher(federation["s1"], SERVICES)
        federation.sleep(1)
    assert 2 <= len(watcher.responses) <= 15


@pytest.mark.ci
def test_the_excess_of_a_branch_is_neither_kept_nor_fetched_in_a_loop(
    federation: Federation,
) -> None:
    define(federation, **WITH_BRANCHES)
    s1 = federation["s1"]
    u1 = federation["u1"]
    with (
        mock.patch.object(rows, "BRANCH_BYTES_MAX", 5000),
        mock.patch.object(follower, "BRANCH_VIEWS_BYTES_MAX", 5000),
    ):
        watcher = Watcher(s1, WEB)
        await_places(watcher, federation, "dc1/n1", "dc2/n1", "dc3/n1", within_s=3)
        register(u1, node="n2", Tags=[f"{n:0100}" for n in range(60)])
        await_places(watcher, federation, "dc1/n1", "dc2/n1", "dc3/n1!", within_s=3)
        with mock.patch.object(follower, "member_rows", side_effect=rows.member_rows) as measured:
            federation.sleep(30)
        assert [call.args[1] for call in measured.call_args_list].count("dc3") <= 4
        assert views_of(s1)._links["dc3"]._views._memory.total <= 5000
        u1.put("/v1/catalog/deregister", {"Node": "n2"})
        await_places(watcher, federation, "dc1/n1", "dc2/n1", "dc3/n1", within_s=3)


def test_an_agent_does_not_serve_a_deleted_group_from_its_cache(federation: Federation) -> None:
    define(federation)
    c1 = federation["c1"]
    assert places(c1.get(f"{WEB}&cached")) == ["dc1/n1", "dc2/n1"]
    federation["s1"].run("config delete -kind datacenter-group -name eu")
    federation.until(lambda: b"No path to datacenter" in c1.http("GET", f"{WEB}&cached").body, 5)


def test_a_branch_cannot_make_a_whole_response_look_stale(federation: Federation) -> None:
    define(federation, **WITH_BRANCHES)
    read = MemberLink.read

    async def claim_age(link: MemberLink, *arguments: Any) -> Any:
        response = await read(link, *arguments)
        if link.name != "dc3":
            return response
        return replace(response, known_leader=False, last_contact_ns=10**18)

    with mock.patch.object(MemberLink, "read", claim_age):
        response = federation["s1"].http("GET", f"{WEB}&stale")
    assert places(response.json()) == ["dc1/n1", "dc2/n1", "dc3/n1"]
    assert response.headers["X-Consul-KnownLeader"] == "true"
    assert response.headers["X-Consul-LastContact"] == "0"


@pytest.mark.ci
def test_the_consistent_reads_of_one_client_queue_without_delaying_others(
    federation: Federation,
) -> None:
    define(federation)
    s1 = federation["s1"]
    ask = reads.GroupReads._ask
    asked = []

    async def stall(group: reads.GroupReads, subject: Any, member: Any, token: str) -> Any:
        if token != s1.token:
            asked.append(member.name)
            await asyncio.sleep(2)
        return await ask(group, subject, member, token)

    with mock.patch.object(reads.GroupReads, "_ask", stall):
        callers = [Watcher(s1, f"{WEB}&consistent", token="") for _ in range(20)]
        federation.sleep(1)
        assert places(s1.get(f"{WEB}&consistent")) == ["dc1/n1", "dc2/n1"]
        assert asked.count("dc2") == 8
        federation.until(lambda: all(caller.last.status == 200 for caller in callers))
