"""When an agent counts as joined, which is when systemd is notified that it is ready."""

from __future__ import annotations

from pathlib import Path

import pytest

from proconsul.agent.call_limit import CallLimit
from proconsul.app.joining import Joining
from proconsul.app.server_core import ServerCore
from proconsul.config.load import load_config
from proconsul.runtime.scope import TaskScope
from proconsul.telemetry.metrics import Metrics
from proconsul.testing.ports import free_port
from proconsul.testing.waiting import until
from proconsul.util.address import host_port
from tests.support.server_support import LOOPBACK, server_config


async def test_an_agent_has_joined_although_the_servers_in_its_file_are_gone(
    tmp_path: Path,
) -> None:
    flags = ["-dev", f"-retry-join={LOOPBACK}:{free_port()}", "-retry-interval=50ms"]
    own, other = cores = [
        ServerCore(server_config(name, tmp_path / name), Metrics(), CallLimit(Metrics()))
        for name in "ab"
    ]
    try:
        for core in cores:
            await core.start()
        async with TaskScope("test") as scope:
            joining = Joining(load_config(flags).config, scope, pytest.fail)
            joining.start(own)
            await until(lambda: joining.has_tried)
            assert not joining.joined.is_set()
            await other.lan.join([host_port(own.lan.local().address)])
            await until(joining.joined.is_set)
    finally:
        for core in cores:
            await core.aclose()
