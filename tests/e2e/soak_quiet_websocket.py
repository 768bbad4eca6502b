"""A websocket outlives Envoy's default idle timeout of 300 s if its route allows that."""

from __future__ import annotations

import time
from pathlib import Path

import pytest
from mesh_cases import one_datacenter
from routing_site import Site

from proconsul.testing.worlds import AclSpec, Worlds

pytestmark = [pytest.mark.netns, pytest.mark.peer]


@pytest.mark.timeout(600)
def test_a_quiet_websocket_stays_open(worlds: Worlds, tmp_path: Path) -> None:
    with (
        one_datacenter(worlds, AclSpec()) as mesh,
        Site(mesh, tmp_path).websocket("/long") as quiet,
    ):
        time.sleep(310)
        quiet.sendall(b"hello\n")
        assert quiet.recv(6) == b"hello\n"
