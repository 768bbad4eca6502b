"""`?near` sorts by network coordinates."""

import asyncio

import pytest

from proconsul.domain import options as o
from proconsul.domain.catalog import coordinate as co
from proconsul.domain.catalog import types as c
from proconsul.domain.log.messages import MessageType
from proconsul.rpc import methods
from proconsul.server.catalog.coordinates import COORDINATE_BATCH, COORDINATE_BATCHES_MAX
from proconsul.server.reads import RequestError
from tests.support.blocking import run_blocking
from tests.support.endpoint_support import ServerInMemory, registration


def far(node: str, seconds: float, segment: str = "") -> co.NodeCoordinate:
    return co.NodeCoordinate(node, segment, co.Coordinate([seconds] + [0.0] * 7, 1.0, 0.0, 1e-5))


def placed(*rows: co.NodeCoordinate) -> ServerInMemory:
    server = ServerInMemory()
    for node in ("a", "b", "c", "d"):
        service = c.NodeService(id="web", service="web")
        check = c.HealthCheck(check_id="up", name="up", status=c.PASSING, service_id="web")
        server.handle(
            methods.CATALOG_REGISTER, registration(node=node, service=service, check=check)
        )
    run_blocking(server.apply(MessageType.COORDINATE_BATCH_UPDATE, list(rows), may_ignore=True))
    return server


def order(server: ServerInMemory, source: o.QuerySource) -> list[list[str]]:
    """The nodes in the order of each kind of response."""
    about = o.ServiceSpecificRequest(service_name="web", source=source)
    state = o.ChecksInStateRequest(state="passing", source=source)
    every = o.DCSpecificRequest(source=source)
    return [
        [row.node for row in server.handle(methods.CATALOG_LIST_NODES, every).nodes],
        [row.node for row in server.handle(methods.CATALOG_SERVICE_NODES, about).service_nodes],
        [row.node.node for row in server.handle(methods.HEALTH_SERVICE_NODES, about).nodes],
        [row.node for row in server.handle(methods.HEALTH_SERVICE_CHECKS, about).health_checks],
        [row.node for row in server.handle(methods.HEALTH_CHECKS_IN_STATE, state).health_checks],
    ]


def test_the_nearest_come_first_and_the_unknown_last() -> None:
    server = placed(far("a", 0.3), far("b", 0.1), far("C", 0.2))
    near_b = o.QuerySource("dc1", node="B")
    assert order(server, near_b) == [["b", "c", "a", "d"]] * 5
    as_it_is = [["a", "b", "c", "d"]] * 5
    for source in (o.QuerySource("dc1", node="d"), o.QuerySource("dc2", node="b"), o.QuerySource()):
        assert order(server, source) == as_it_is


def test_only_one_segment_is_compared() -> None:
    server = placed(far("a", 0.0, "x"), far("b", 0.1, "x"), far("b", 0.9), far("c", 0.0, "y"))
    assert order(server, o.QuerySource("dc1", node="a"))[0] == ["a", "b", "c", "d"]
    assert order(server, o.QuerySource("dc1", node="c"))[0] == ["c", "a", "b", "d"]


def test_a_missing_coordinate_is_invalid() -> None:
    with pytest.raises(RequestError, match="invalid coordinate"):
        placed().handle(methods.COORDINATE_UPDATE, co.CoordinateUpdateRequest(node="a"))


@pytest.mark.ci
async def test_updates_beyond_the_limit_are_refused_and_invented_nodes_get_half_of_it(
    caplog: pytest.LogCaptureFixture,
) -> None:
    server = placed()
    for number in range(COORDINATE_BATCH * COORDINATE_BATCHES_MAX // 2 + 3):
        coord = far("", number / 1000).coord
        server.handle(
            methods.COORDINATE_UPDATE, co.CoordinateUpdateRequest(node=f"n{number}", coord=coord)
        )
    server.handle(
        methods.COORDINATE_UPDATE, co.CoordinateUpdateRequest(node="n0", coord=far("", 9).coord)
    )
    for number in range(COORDINATE_BATCH * COORDINATE_BATCHES_MAX // 2 + 1):
        server.handle(methods.CATALOG_REGISTER, registration(node=f"real{number}"))
        update = co.CoordinateUpdateRequest(node=f"real{number}", coord=far("", 9).coord)
        server.handle(methods.COORDINATE_UPDATE, update)
    flushing = asyncio.ensure_future(server.subsystems["catalog"].loops["coordinates"]())
    async with asyncio.timeout(10):
        while "number_discarded" not in caplog.text:  # noqa: ASYNC110 - a line of the log
            await asyncio.sleep(0)
    flushing.cancel()
    (report,) = [line for line in caplog.messages if "number_discarded" in line]
    assert report.endswith("number_discarded=4"), "three invented nodes and one real node"
