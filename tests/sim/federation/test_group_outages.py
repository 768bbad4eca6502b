"""What the readers of a group notice of a restart, a promotion, and an earlier outage.

See docs/design/branches.md.
"""

from typing import Any
from unittest import mock

import pytest

from proconsul.domain.errors import NoPathToDatacenterError
from proconsul.federation.groups.follower import MemberLink
from tests.sim.federation.layouts import member_and_branch, starts_from
from tests.sim.federation.test_groups import WEB, WITH_BRANCHES, await_places, define
from tests.support.simulation.federation import Federation
from tests.support.simulation.groups import Watcher, group_entry, missing, places, register
from tests.support.simulation.replicas import server_of

pytestmark = [starts_from(member_and_branch), pytest.mark.ci]


@pytest.mark.parametrize("down_s", [0, 3])
def test_watchers_at_a_client_outlast_a_restart_of_its_only_server(
    federation: Federation, down_s: int
) -> None:
    """Their queries have waited for longer than `rpc_hold_timeout` by then."""
    define(federation, **WITH_BRANCHES)
    s1 = federation["s1"]
    watchers = [Watcher(federation["c1"], WEB + option) for option in ("", "&stale", "&cached")]
    federation.sleep(10)
    s1.stop("agent")
    federation.sleep(down_s)
    s1.start("agent")
    federation.sleep(10)
    register(federation["t1"], node="n2")
    for watcher in watchers:
        assert [response.body for _, response in watcher.responses if not response] == []
        assert [missing(response) for _, response in watcher.responses if missing(response)] == []
        await_places(watcher, federation, "dc1/n1", "dc2/n1", "dc2/n2", "dc3/n1", within_s=5)


def test_watchers_lose_no_row_in_a_promotion_and_follow_the_new_primarys_edits(
    federation: Federation,
) -> None:
    define(federation, **WITH_BRANCHES)
    t1 = federation["t1"]
    watchers = [Watcher(federation[name], WEB) for name in ("c1", "t1")]
    for watcher in watchers:
        await_places(watcher, federation, "dc1/n1", "dc2/n1", "dc3/n1", within_s=10)
        watcher.responses[:-1] = []
    federation.promote("dc2")
    federation.sleep(30)
    for watcher in watchers:
        seen = {tuple(places(response.json())) for _, response in watcher.responses}
        assert seen == {("dc1/n1", "dc2/n1", "dc3/n1")}
    t1.put("/v1/config", group_entry())
    register(federation["s1"], node="n2")
    for watcher in watchers:
        await_places(watcher, federation, "dc1/n1", "dc1/n2", "dc2/n1", within_s=10)


def test_a_server_that_has_just_started_waits_for_its_route_to_a_member(
    federation: Federation,
) -> None:
    define(federation)
    s1 = federation["s1"]
    read = MemberLink.read
    errors = [NoPathToDatacenterError(), NoPathToDatacenterError()]

    async def lack_route(link: MemberLink, *arguments: Any) -> Any:
        if link.name == "dc2" and errors:
            raise errors.pop()
        return await read(link, *arguments)

    s1.restart()
    federation.until(lambda: s1.get("/v1/health/service/web?dc=dc2"))
    with mock.patch.object(MemberLink, "read", lack_route):
        assert places(s1.get(WEB)) == ["dc1/n1", "dc2/n1"]


def test_a_first_lookup_does_not_wait_for_a_member_that_is_known_to_be_unreachable(
    federation: Federation,
) -> None:
    define(federation, **WITH_BRANCHES)
    s1 = federation["s1"]
    federation.cut_link("dc1", "dc2")
    outages = server_of(s1).federation_parts.groups.reads._routes.outages
    federation.until(lambda: "dc2" in outages._silent, 90)
    began = federation.now
    assert places(s1.get(f"{WEB}&index=7")) == ["dc1/n1", "dc3/n1"]
    assert missing(s1.http("GET", "/v1/catalog/nodes?dc=eu")) == ["dc2"]
    assert federation.now - began < 0.5
