"""Coordinates that cannot be sent are complained of, as in Consul, but not at every attempt."""

import asyncio
import logging
import random
from types import SimpleNamespace
from typing import Any, cast

import pytest

from proconsul.agent.coordinates import CoordinateSender
from proconsul.domain import errors
from proconsul.rpc import methods
from proconsul.rpc.table import Method
from tests.support.services_support import tokens

ENOUGH = 5


@pytest.mark.parametrize(
    ("failure", "line"),
    [
        (errors.NoServersError(), "ERROR Coordinate update error: error=No known Consul servers"),
        (
            errors.AclNotFoundError(),
            "WARNING Coordinate update blocked by ACLs: error=ACL not found",
        ),
        (TimeoutError(), "ERROR Coordinate update error: error=deadline exceeded"),
    ],
)
async def test_failures_are_reported_once(
    failure: Exception, line: str, caplog: pytest.LogCaptureFixture
) -> None:
    request_count = 0
    with caplog.at_level(logging.DEBUG):
        done = asyncio.Event()

        async def call(method: Method, request: Any) -> None:
            nonlocal request_count
            assert method == methods.COORDINATE_UPDATE
            assert request.node == "n1"
            request_count += 1
            if request_count == ENOUGH:
                done.set()
            raise failure

        position = SimpleNamespace(vec=(0.0,), error=1.5, adjustment=0.0, height=0.1)
        lan = SimpleNamespace(members=list, coordinate=lambda: position)
        identity = SimpleNamespace(datacenter="dc1", node_name="n1")
        settings = SimpleNamespace(
            identity=identity, sync_coordinate_interval_min_s=0.001, sync_coordinate_rate_target=0
        )
        sender = CoordinateSender(
            cast(Any, settings), cast(Any, lan), cast(Any, call), random.Random(), tokens()
        )
        running = asyncio.ensure_future(sender.run())
        async with asyncio.timeout(10):
            await done.wait()
        running.cancel()
    assert [
        f"{r.levelname} {r.getMessage()}" for r in caplog.records if r.name.startswith("proconsul")
    ] == [line]
