"""Updates of coordinates are committed in batches."""

import asyncio
from collections.abc import Callable

import pytest

from proconsul.domain import options as o
from proconsul.domain.catalog import coordinate as co
from proconsul.domain.errors import PermissionDeniedError
from proconsul.rpc import methods
from proconsul.rpc.table import Empty
from proconsul.server.catalog import coordinates
from proconsul.server.reads import RequestError
from tests.support.endpoint_support import ServerInMemory, only_ok, registration


async def test_coordinates_are_collected_and_written_in_batches(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(coordinates, "COORDINATE_BATCH", 2)
    monkeypatch.setattr(coordinates, "COORDINATE_BATCHES_MAX", 2)
    server = ServerInMemory()
    good = co.Coordinate([0.0] * 8, 1.5, 0.0, 1e-5)
    for bad, text in ((None, "invalid"), (co.Coordinate([float("nan")] * 8), "invalid"),
                      (co.Coordinate([0.0]), "incompatible")):  # fmt: skip
        with pytest.raises(RequestError, match=f"{text} coordinate"):
            server.handle(
                methods.COORDINATE_UPDATE, co.CoordinateUpdateRequest(node="n", coord=bad)
            )
    with pytest.raises(PermissionDeniedError):
        server.handle(
            methods.COORDINATE_UPDATE, co.CoordinateUpdateRequest(node="n", coord=good), only_ok()
        )
    for number in range(6):
        name = f"ok-{number}"
        server.handle(methods.CATALOG_REGISTER, registration(node=name))
        assert server.handle(
            methods.COORDINATE_UPDATE, co.CoordinateUpdateRequest(node=name, coord=good)
        ) == Empty()  # fmt: skip

    async def flush(until: Callable[[], bool]) -> None:
        flushing = asyncio.get_running_loop().create_task(
            server.subsystems["catalog"].loops["coordinates"]()
        )
        while not until():  # noqa: ASYNC110
            await asyncio.sleep(0.001)
        flushing.cancel()
        await asyncio.wait([flushing])

    def stored() -> list[str]:
        rows = server.handle(methods.COORDINATE_LIST_NODES, o.DCSpecificRequest()).coordinates
        return [r.node for r in rows]

    await flush(lambda: server.store.coordinates.all().value != [])
    assert stored() == ["ok-0", "ok-1", "ok-2", "ok-3"]  # what is too much waits for the next
    own = server.handle(methods.COORDINATE_NODE, o.NodeSpecificRequest(node="ok-1"))
    assert own.coordinates[0].coord == good
    server.raft.refusals = 1
    server.handle(methods.COORDINATE_UPDATE, co.CoordinateUpdateRequest(node="ok-4", coord=good))
    await flush(lambda: server.raft.refusals == 0)
    server.handle(methods.COORDINATE_UPDATE, co.CoordinateUpdateRequest(node="ok-5", coord=good))
    await flush(lambda: len(server.store.coordinates.all().value) == 5)
    assert stored()[-1] == "ok-5"
