"""Writes every field in one program and reads it in the other: by snapshot, by the log and by RPC.

With `PROCONSUL_RECORD=1`, this rewrites the recordings in tests/golden/fields.
"""

import asyncio
import lzma
import os
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import msgpack
import pytest

from proconsul.compat.releases import CONSUL_2_0_4
from proconsul.proto.subscribe_pb2 import SERVICE_INTENTIONS
from proconsul.raft.store import LmdbStore
from proconsul.rpc.client.direct_dialer import DirectDialer
from proconsul.wire.raft import LogType
from tests.interop.agent_support import (
    OURS,
    ROOT,
    AgentProcess,
    Agents,
    current,
    ready,
    synced,
    until,
    version_of,
)
from tests.interop.quorum_support import voters
from tests.interop.replica_support import ConsulFollower, differences, mixed_pair, saved_state
from tests.support import every_field
from tests.support.grpc_support import connected
from tests.support.later_rows import CERTIFICATE, ENTRIES, HEADER, WRITES

pytestmark = [
    pytest.mark.peer,
    pytest.mark.timeout(600),
    pytest.mark.nightly,
    pytest.mark.given("CONSUL"),
]

ACL = {"enabled": True, "tokens": {"master": "root", "default": "root", "replication": "root"}}
COMMON: dict[str, Any] = {"acl": ACL, "primary_datacenter": "dc1", "connect": {"enabled": True}}


@pytest.fixture
def agents(tmp_path: Path) -> Iterator[Agents]:
    if version_of(current()) != (2, 0, 4):
        pytest.skip("only Consul 2.0.4 is credited with the fields from after 1.16")
    with closing(Agents(tmp_path)) as group:
        yield group


def record(name: str, *parts: Any) -> None:
    if os.environ.get("PROCONSUL_RECORD"):
        data = every_field.without_keys(msgpack.packb(parts))
        (ROOT / f"tests/golden/fields/{name}.msgpack.xz").write_bytes(lzma.compress(data))


def assert_equal_rows(ours: AgentProcess, theirs: AgentProcess) -> tuple[int, bytes]:
    """Returns the index and the content of Consul's snapshot."""

    def equal() -> tuple[int, bytes]:
        index, state = saved_state(theirs)
        found = differences(every_field.as_saved_for(CONSUL_2_0_4, saved_state(ours)[1]), state)
        # Consul has dropped the type of legacy tokens, which our first token has for the sake of 1.8.
        found = [row for row in found if "b'SecretID': b'root'" not in row]
        assert not found, "\n".join(found)
        return index, state

    return until(equal, timeout_s=30)


def header_in(agent: AgentProcess) -> Any:
    (source,) = agent.get("/v1/config/service-intentions/api?stale")["Sources"]
    return source["Permissions"][0]["HTTP"]["Header"]


def assert_has_real_rows(consul: AgentProcess) -> None:
    assert header_in(consul) == [HEADER]
    assert (
        consul.get("/v1/config/file-system-certificate/files?stale").items() >= CERTIFICATE.items()
    )


async def subscribed_intentions(server: AgentProcess, client: AgentProcess) -> list[bytes]:
    """Returns the events that the server sends to the address of this client."""
    dialer = DirectDialer(None, "consul", client.address)
    async with connected((server.address, 8300), dialer) as grpc:
        return (await grpc.snapshot(await grpc.subscribe(SERVICE_INTENTIONS, token="root")))[1]


def test_consul_keeps_exactly_the_fields_that_we_credit_it_with(agents: Agents) -> None:
    log = every_field.commands()
    ours = b"".join(every_field.applied(log).snapshot(CONSUL_2_0_4))
    follower = ConsulFollower(agents, current())
    follower.restore(b"".join(every_field.applied([]).snapshot()))
    follower.apply(log)
    by_log = follower.state()
    follower.restore(ours)
    follower.apply(log[:1])  # Otherwise it would return the file that it has received.
    by_snapshot = follower.state()
    record("every_field", by_log, by_snapshot)
    every_field.assert_credited(CONSUL_2_0_4, by_log, by_snapshot)


@pytest.mark.parametrize("ours_leads", [True, False])
def test_later_fields_pass_through_each_program_to_the_other(
    agents: Agents, ours_leads: bool
) -> None:
    ours, theirs = mixed_pair(agents, ours_leads=ours_leads, consul=current())
    follower = theirs if ours_leads else ours
    for path, body in WRITES:
        follower.put(path, body)
    last, state = assert_equal_rows(ours, theirs)
    assert_has_real_rows(theirs)
    ours.stop()
    if not ours_leads:
        (database,) = (ours.path / "data").rglob("data.mdb")
        with closing(LmdbStore(database.parent)) as store:
            entries = filter(None, map(store.get, range(1, last + 1)))
            log = [(row.index, row.data) for row in entries if row.type == LogType.COMMAND]
        record("led_by_consul", log, state)


def test_each_way_back_gives_consul_the_real_rows(agents: Agents, tmp_path: Path) -> None:
    ours = synced(ready(agents.server(OURS, "ours", **COMMON)))
    for path, body in WRITES:
        ours.put(path, body)

    file = str(tmp_path / "back.snap")
    saved = ours.cli(OURS, "snapshot", "save", "-for-consul", "2.0.4", file)
    assert saved[0] == 0, saved
    restored = ready(agents.server(current(), "restored", **COMMON))
    until(lambda: restored.cli(current(), "snapshot", "restore", file)[0] == 0)
    until(lambda: header_in(restored))
    assert_has_real_rows(restored)
    restored.stop()

    secondary = agents.server(
        current(), "secondary", datacenter="dc2", retry_join_wan=[ours.address], **COMMON
    )
    until(lambda: all(secondary.get(f"/v1/config/{entry['Kind']}") for entry in ENTRIES))
    assert_has_real_rows(secondary)
    assert len(secondary.get("/v1/config/api-gateway/edge")["Listeners"]) == 2

    client = ready(agents.client(current(), "client", ours, **COMMON))
    (match,) = client.get("/v1/connect/intentions/match?by=destination&name=api")["api"]
    assert match["Permissions"][0]["HTTP"]["Header"] == [HEADER]
    assert client.get("/v1/config/api-gateway/edge")["TLS"]["TLSMinVersion"] == "TLSv1_2"

    assert b"ops" in b"".join(asyncio.run(subscribed_intentions(ours, client)))
    assert b"ops" not in b"".join(asyncio.run(subscribed_intentions(ours, restored)))

    joined = agents.server(
        current(), "joined", bootstrap=False, retry_join=[ours.address], **COMMON
    )
    until(lambda: voters(ours) == {"ours", "joined"})
    assert_has_real_rows(joined)
    assert_equal_rows(ours, joined)
