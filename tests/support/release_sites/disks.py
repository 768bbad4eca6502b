"""Saves the files of simulated machines, together with what their servers had in memory."""

import json
import shutil
from pathlib import Path
from typing import Any

from proconsul.state import snapshot
from proconsul.state.chunking import ChunkAssembler
from tests.support.simulation.machine import Machine
from tests.support.simulation.replicas import server_of

READS = (
    "/v1/kv/?recurse",
    "/v1/connect/intentions",
    "/v1/config/mesh",
    "/v1/config/service-intentions",
    "/v1/config/service-failover",
    "/v1/config/datacenter-group",
    "/v1/config/shared-keys",
    "/v1/acl/tokens",
    "/v1/acl/auth-methods",
    "/v1/acl/binding-rules",
)
_LEFT_OUT = shutil.ignore_patterns("proconsul-dc*.snap", "*.partial")
"""Scheduled snapshots are compressed, so they would multiply the size of the fixture."""


def save(machine: Machine, directory: Path, token: str = "") -> None:
    """Copies the disk as a power failure would leave it. A server adds `state.bin` and `responses.json`."""
    if not machine.is_server:
        shutil.copytree(machine.directory, directory, ignore=_LEFT_OUT)
        return
    responses = machine.federation.until(
        lambda: _settled_responses(machine, token or machine.token)
    )
    shutil.copytree(machine.directory, directory, ignore=_LEFT_OUT)
    (directory / "responses.json").write_text(json.dumps(responses, indent=1))
    store = server_of(machine).context.store
    state = snapshot.dump(store.tables, store.index_rows(), ChunkAssembler())
    (directory / "state.bin").write_bytes(b"".join(state))


def _settled_responses(server: Machine, token: str) -> dict[str, Any] | None:
    """Returns None if the state has changed during the reads. Without ACLs, some reads get a 401."""
    raft = server_of(server).raft
    index = raft.applied_index
    responses = {path: server.http("GET", path, token=token) for path in READS}
    assert all(response.status in (200, 401, 404) for response in responses.values()), responses
    found = {path: response.json() for path, response in responses.items() if response}
    return {"index": index, "token": token, "reads": found} if raft.applied_index == index else None
