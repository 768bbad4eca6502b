"""`connect envoy` becomes a real Envoy that gets its listener from the control plane."""

import asyncio
import os
import subprocess
import sys
from pathlib import Path

import pytest

from proconsul.dev.ports import free_port
from proconsul.mesh.envoy.assembly import Assembly
from proconsul.mesh.envoy.listeners import Bind
from proconsul.mesh.envoy.mesh_gateway import MeshGatewaySnapshot, mesh_gateway_resources
from tests.interop.envoy_support import HandSource, control_plane, envoy_binary
from tests.support.waiting import eventually

pytestmark = [pytest.mark.peer, pytest.mark.ci]


async def test_command_becomes_envoy_and_hides_the_token(tmp_path: Path) -> None:
    binary = envoy_binary()
    source = HandSource()
    plane = await control_plane(source)
    port = free_port("127.0.23.1")
    bind = Bind("default", "127.0.23.1", port)
    snapshot = MeshGatewaySnapshot("dc1", "consul", "t.consul", (bind,))
    source.set("gw", mesh_gateway_resources(snapshot, Assembly()))
    argv = [
        *(sys.executable, "-c", "from proconsul.cli.main import main; main()"),
        *("connect", "envoy", "-proxy-id=gw", "-no-central-config", "-token", "top-secret"),
        *("-grpc-addr", f"127.0.0.1:{plane.ports[0]}", "-envoy-binary", binary),
        *("-admin-bind", f"127.0.0.1:{free_port('127.0.0.1')}"),
        *("--", "--concurrency", "1", "-l", "error"),
    ]
    with (tmp_path / "log").open("wb") as log:
        process = subprocess.Popen(argv, stdout=log, stderr=log)  # noqa: ASYNC220 - immediately
    try:

        async def listens() -> asyncio.StreamWriter:
            assert process.poll() is None, (tmp_path / "log").read_text()
            return (await asyncio.open_connection("127.0.23.1", port))[1]

        writer = await eventually(listens, interval_s=0.02, not_yet=(OSError,))
        writer.close()
        proc = Path(f"/proc/{process.pid}")
        assert os.path.samefile(proc / "exe", binary)
        assert b"top-secret" not in (proc / "cmdline").read_bytes()
        assert b"--disable-hot-restart" in (proc / "cmdline").read_bytes()
        assert source.tokens == ["top-secret"]
    finally:
        process.kill()
        process.wait()
        await plane.stop()
