"""The pytest plugin for others, as docs/how-to/testing.md describes it."""

from __future__ import annotations

import inspect
import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from proconsul.testing import worlds
from tests.support import peers

PAGE = Path(__file__).parents[2] / "docs" / "how-to/testing.md"


def test_the_plugins_public_names_and_parameters_stay() -> None:
    """Programs of others use these. Names may be added, none may go or change its meaning."""
    assert set(worlds.__all__) >= {
        "AclSpec", "Api", "ApiError", "DatacenterSpec", "Host", "LoopbackNetwork", "NetnsNetwork",
        "Software", "World", "WorldError", "WorldSpec", "Worlds", "running_world", "world_spec",
        "worlds",
    }  # fmt: skip
    for function, parameters in (
        (worlds.running_world, ["spec", "network", "ready_s"]),
        (worlds.world_spec, ["datacenters", "servers", "gateways", "software"]),
    ):
        assert list(inspect.signature(function).parameters)[: len(parameters)] == parameters
    assert {name for name in vars(worlds.World) if not name.startswith("_")} >= {
        "add_gateway", "add_server", "agent", "api", "clients", "envoy", "gateways", "host",
        "kill_host", "processes", "retire", "servers", "start_agent", "start_envoy", "url",
    }  # fmt: skip
    page = PAGE.read_text(encoding="utf-8")
    assert [name for name in worlds.__all__ if f"`{name}" not in page] == ["Worlds"]


@pytest.mark.peer
def test_the_example_of_the_page(tmp_path: Path) -> None:
    peers.envoy()
    text = PAGE.read_text(encoding="utf-8")
    found = re.search(r"<!-- test_world.py -->\n```python\n(.*?)```", text, re.DOTALL)
    assert found
    (tmp_path / "test_world.py").write_text(found[1], encoding="utf-8")
    environment = {key: value for key, value in os.environ.items() if "PYTEST" not in key}
    command = [sys.executable, "-m", "pytest", "-v", "-W", "error", "-p", "no:randomly"]
    done = subprocess.run(
        [*command, "test_world.py"], cwd=tmp_path, env=environment, capture_output=True, text=True,
        check=False,
    )  # fmt: skip
    print(done.stdout)
    assert done.returncode == 0
    assert "2 passed" in done.stdout
