"""Consul 1.16 and we store each other's Envoy extensions."""

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from tests.current.test_current_intentions import QUORUM, beside, lead
from tests.interop.agent_support import Agents, current, ready, until
from tests.support.extension_entries import authz, defaults, lua, override

pytestmark = [pytest.mark.peer, pytest.mark.nightly, pytest.mark.given("CONSUL")]


@pytest.fixture
def agents(tmp_path: Path) -> Iterator[Agents]:
    with closing(Agents(tmp_path)) as started:
        yield started


def test_both_leaders_write_extensions_that_both_servers_read(agents: Agents) -> None:
    theirs = ready(agents.server(current(), "theirs", **QUORUM))
    ours = ready(beside(agents, theirs))
    patch = override("outbound cluster", "/connect_timeout/seconds", 7, "a", "b")
    shown = []
    for name, leader, follower in (("a", theirs, ours), ("b", ours, theirs)):
        lead(agents, leader)
        follower.put("/v1/config", defaults(name, lua(), authz(), patch))
        path = f"/v1/config/service-defaults/{name}?stale"
        shown += (
            until(lambda s=server, p=path: s.get(p))["EnvoyExtensions"] for server in (theirs, ours)
        )
    assert shown == shown[:1] * 4
