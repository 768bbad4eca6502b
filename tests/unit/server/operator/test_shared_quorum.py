"""Servers in this process, of which some claim to be Consul 1.16 (docs/design/compatibility.md)."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from proconsul.app.server import Server
from proconsul.domain.mesh.config_entries.forms import from_map
from proconsul.domain.mesh.config_entries.messages import ConfigEntryRequest
from proconsul.domain.mesh.config_entries.opaque import to_delete
from proconsul.mesh.config_entries.intentions import commit_entry
from proconsul.raft.core.membership import voters
from proconsul.rpc import methods
from proconsul.server.operator import autopilot
from proconsul.telemetry.metrics import Metrics
from proconsul.util.errors import ProconsulError
from tests.support.server_support import running, server_config
from tests.support.waiting import until


@asynccontextmanager
async def two_voters(data_dir: Path) -> AsyncIterator[tuple[Server, Server]]:
    leader = Server(server_config("s1", bootstrap=True, server_stabilization_time_s=0), Metrics())
    other = Server(server_config("s2", data_dir), Metrics())
    async with running(leader, other):
        await until(lambda: len(voters(leader.raft.configuration()[0])) == 2)
        yield leader, other


async def become_consul(server: Server) -> None:
    tags = {key: value for key, value in server.lan.local().tags.items() if key != "proconsul"}
    await server.lan.set_tags(tags | {"build": "1.16.4:abc"})


def change(op: str, kind: str) -> ConfigEntryRequest:
    return ConfigEntryRequest(op, "dc1", to_delete(kind, "default", 0))


async def test_consul_in_the_place_of_our_voter_is_admitted_again(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(autopilot, "HEALTH_S", 0.2)
    async with two_voters(tmp_path) as (leader, other):
        mesh = from_map({"Kind": "mesh", "ValidateClusters": True})
        await leader.call(methods.CONFIG_ENTRY_APPLY, ConfigEntryRequest("", "dc1", mesh))
        await become_consul(other)
        await until(lambda: len(leader.raft.configuration()[0].servers) == 1)
        await leader.call(methods.CONFIG_ENTRY_DELETE, ConfigEntryRequest("", "dc1", mesh))
        await until(lambda: len(voters(leader.raft.configuration()[0])) == 2)
        await until(lambda: other.store.restored_index)

        for op in ("upsert", "delete"):  # Consul 1.16 would stop at either
            with pytest.raises(ProconsulError, match="beside a server of"):
                await commit_entry(leader.context, change(op, "file-system-certificate"))
        with pytest.raises(ProconsulError, match="transfer-leader"):
            await leader.call(methods.CONFIG_ENTRY_DELETE, change("", "sameness-group"))
