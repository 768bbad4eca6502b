"""When a server replaces its connections because their route may have changed (ADR 45)."""

from __future__ import annotations

from unittest.mock import AsyncMock, Mock

import pytest

from proconsul.domain.federation.topology import Topology
from proconsul.federation.transport import routes
from proconsul.federation.transport.locator import GatewaySource


async def test_connections_leave_a_detour_that_began_after_the_repair_and_that_no_probe_saw(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    context = Mock(datacenter="a", distant=frozenset())
    context.store.federation.all().value = [Mock(datacenter="z")]
    locator = Mock(dialled=set())
    locator.known.return_value = [Mock(source=GatewaySource.CATALOG)]
    retired: list[str] = []
    monitor = routes.RouteMonitor(context, locator, retired.append)
    for hop, expected in (("z", ["z"]), ("z", []), ("", []), ("z", ["z"]), ("z", ["z"]), ("z", [])):
        monkeypatch.setattr(routes, "next_hop", AsyncMock(return_value=hop))
        locator.dialled.add("z")
        await monitor._probe(Topology(1, ("p",)))
        assert retired == expected
        retired.clear()
