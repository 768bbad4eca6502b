"""When a server replaces its connections because their route may have changed (docs/design/tunnels.md)."""

from unittest.mock import AsyncMock, Mock, call

import pytest

from proconsul.domain.federation.states import FederationState, FederationStateRequest
from proconsul.domain.federation.topology import Topology
from proconsul.domain.log.messages import MessageType
from proconsul.federation.transport import routes
from proconsul.federation.transport.locator import GatewaySource
from tests.support.endpoint_support import ServerInMemory


class Route:
    """The route from `a` to `z`, which can take a detour through `p`."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self._monkeypatch = monkeypatch
        context = ServerInMemory("a", "a")
        request = FederationStateRequest(op="upsert", state=FederationState("z"))
        context.commit(MessageType.FEDERATION_STATE, request)
        self.locator = Mock(dialled=set(), redialled=set())
        self.locator.known.return_value = [Mock(source=GatewaySource.CATALOG)]
        self._retire = Mock()
        self._monitor = routes.RouteMonitor(context, self.locator, self._retire)

    async def is_retired_after(self, hop: str) -> bool:
        """Probes after a new connection, and finds this hop. It is "" if there is no route."""
        self._monkeypatch.setattr(routes, "next_hop", AsyncMock(return_value=hop))
        self._retire.reset_mock()
        self.locator.dialled.add("z")
        await self._monitor._probe(Topology(1, ("p",)))
        return self._retire.call_args_list == [call("z")]


async def test_connections_leave_a_detour_that_began_after_the_repair_and_that_no_probe_saw(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    route = Route(monkeypatch)
    retired = [await route.is_retired_after(hop) for hop in ("z", "z", "", "z", "z", "z")]
    assert retired == [True, False, False, True, True, False]


async def test_a_connection_that_has_replaced_a_broken_one_leaves_a_detour_that_no_probe_saw(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    route = Route(monkeypatch)
    await route.is_retired_after("z")
    route.locator.redialled.add("z")
    assert [await route.is_retired_after("z") for _ in range(3)] == [False, True, False]
