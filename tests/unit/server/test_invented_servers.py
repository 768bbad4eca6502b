"""Thousands of members that claim to be servers cause no task and no connection each."""

from types import SimpleNamespace
from typing import Any

from proconsul.federation.status import collector as status
from proconsul.federation.status.vantage import WanServer
from proconsul.rpc.routing.outages import PROBED_MAX, Outages
from proconsul.runtime.scope import TaskScope
from proconsul.server.lifecycle.bootstrap import Bootstrapper
from tests.support.server_support import identity


async def test_servers_that_join_together_are_examined_only_once_and_too_many_begin_no_cluster() -> (
    None
):
    looks: list[None] = []
    raft: Any = SimpleNamespace(has_state=False)
    async with TaskScope("test") as scope:
        bootstrapper = Bootstrapper(
            identity("s1"), 3, raft, raft, raft, lambda: looks.append(None), lambda: True, scope
        )
        for _ in range(1000):
            bootstrapper.server_joined()
        await scope.join(10)
        assert (len(looks), bootstrapper.waiting) == (1, True)


async def test_only_so_many_failed_datacenters_are_probed() -> None:
    unused: Any = None
    async with TaskScope("test") as scope:
        outages = Outages(scope, lambda _: [], unused, unused)
        for number in range(1000):
            outages.suspect(f"dc{number}", TimeoutError())
        assert len(scope) == PROBED_MAX


def test_the_status_report_has_all_known_datacenters_and_only_so_many_others() -> None:
    servers = [WanServer("s", f"dc{n}", ("::1", 1), "alive") for n in range(1000)]
    found = status._by_datacenter(servers, {"dc999"})
    assert len(found) == 1 + status.STRANGERS_MAX
    assert len(found["dc999"]) == 1
