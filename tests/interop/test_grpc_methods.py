"""The gRPC methods of a whole server, with TLS and default deny."""

import asyncio
import subprocess
import sys
from collections.abc import Iterator
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass
from typing import Any

import pytest

from proconsul.net.stream import StreamError
from proconsul.net.tls_config import TlsContexts
from proconsul.rpc.client.direct_dialer import DirectDialer
from proconsul.rpc.grpc.peering import SERVICE as PEERING
from proconsul.rpc.grpc.transfer import TRANSFER_LEADER
from proconsul.server.grpc.messages import NEW_SNAPSHOT
from proconsul.server.grpc.services import SUBSCRIBE
from tests.interop.agent_support import OURS, AgentProcess, Agents, until
from tests.support.certs import TestAuthority
from tests.support.grpc_support import GrpcClient, StatusError, connected, message, unbatched
from tests.support.protobuf_wire import ProtoReader
from tests.support.rpc_support import NativeDialer, contexts

pytestmark = [pytest.mark.deadline(60), pytest.mark.ci]


ROOT = "11111111-2222-3333-4444-555555555555"
HEALTH = 1


@dataclass
class GrpcTarget:
    server: AgentProcess
    tls: TlsContexts

    def connect(self) -> AbstractAsyncContextManager[GrpcClient]:
        return connected((self.server.address, 8300), DirectDialer(self.tls))

    def put(self, path: str, body: Any) -> Any:
        return self.server.put(f"/v1/{path}?token={ROOT}", body)

    def register(self, service: str, node: str, *tags: str) -> None:
        row = {"Node": node, "Address": "10.0.0.1", "Service": {"Service": service, "Tags": tags}}
        self.put("catalog/register", row)


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[GrpcTarget]:
    path = tmp_path_factory.mktemp("grpc")
    files = TestAuthority(path).server("s1", "dc1")
    agents = Agents(path)
    try:
        server = agents.server(
            OURS, "s1", ca_file=files.ca, cert_file=files.certificate, key_file=files.key,
            verify_incoming_rpc=True, verify_outgoing=True, limits={"rpc_max_conns_per_client": 3},
            acl={"enabled": True, "default_policy": "deny", "tokens": {"master": ROOT}},
        )  # fmt: skip
        until(lambda: server.get(f"/v1/catalog/nodes?token={ROOT}"))
        yield GrpcTarget(server, contexts(files, verify_outgoing=True))
        assert "Traceback" not in server.log()
    finally:
        agents.close()


def nodes(events: list[bytes]) -> list[str]:
    """Returns `+node` for each registration, and `-node` for each deregistration."""
    updates = [ProtoReader(ProtoReader(event).data(10)) for event in events]
    return [
        "+-"[update.integer(1)] + ProtoReader(ProtoReader(update.data(2)).data(1)).string(2)
        for update in updates
    ]


async def test_a_snapshot_is_followed_by_changes_and_can_be_resumed(site: GrpcTarget) -> None:
    site.register("web", "a")
    async with site.connect() as client:
        first = await client.call(SUBSCRIBE, message({1: HEALTH, 2: "web", 3: ROOT}))
        index, rows = await client.snapshot(first)
        assert nodes(rows) == ["+a"]
        resumed = await client.subscribe(HEALTH, "web", ROOT, index)
        outdated = await client.subscribe(HEALTH, "web", ROOT, index - 1)
        assert await client.snapshot(outdated) == (index, [NEW_SNAPSHOT, *rows])
        site.register("web", "b")
        for stream in first, resumed, outdated:
            assert nodes(unbatched(await client.receive(stream))) == ["+b"]


async def test_other_permissions_are_a_delta_and_revocation_resets_the_client(
    site: GrpcTarget,
) -> None:
    def policy(node: str) -> dict[str, str]:
        rules = f'service "db" {{ policy = "read" }}\nnode "{node}" {{ policy = "read" }}'
        return {"Name": "db", "Rules": rules}

    site.register("db", "a")
    site.register("db", "b")
    policy_id = site.put("acl/policy", policy("a"))["ID"]
    token = site.put("acl/token", {"Policies": [{"ID": policy_id}]})
    async with site.connect() as client:
        stream = await client.subscribe(HEALTH, "db", token["SecretID"])
        index, rows = await client.snapshot(stream)
        assert nodes(rows) == ["+a"]
        site.put(f"acl/policy/{policy_id}", policy("b"))
        event = await client.receive(stream)
        assert nodes(unbatched(event)) == ["+b", "-a"]
        assert ProtoReader(event).integer(1) > index
        site.server.request("DELETE", f"/v1/acl/token/{token['AccessorID']}?token={ROOT}")
        with pytest.raises(StatusError, match="10: ACL not found"):
            await client.receive(stream)


async def test_a_restore_is_a_delta_with_a_higher_index(site: GrpcTarget) -> None:
    site.register("cache", "a")
    saved = site.server.request("GET", f"/v1/snapshot?token={ROOT}")[2]
    site.register("cache", "b")
    async with site.connect() as client:
        index, _ = await client.snapshot(stream := await client.subscribe(1, "cache", ROOT))
        site.put("snapshot", saved)
        event = await client.receive(stream)
        assert nodes(unbatched(event)) == ["-b"]
        assert ProtoReader(event).integer(1) > index


async def test_a_slow_subscriber_gets_merged_changes_in_messages_of_bounded_size(
    site: GrpcTarget,
) -> None:
    async with site.connect() as client:
        await client.snapshot(stream := await client.subscribe(HEALTH, "large", ROOT))
        for number in range(30):
            site.register("large", f"n{number % 15}", f"revision {number}", *["x" * 200] * 500)
        site.register("large", "z")
        seen: list[str] = []
        while "+z" not in seen:
            event = await client.receive(stream)
            assert len(event) < 1.1e6
            seen += nodes(unbatched(event))
        assert len(set(seen)) == 16
        assert len(seen) < 30


@pytest.mark.parametrize(
    ("path", "fields", "status"),
    [
        (SUBSCRIBE, {1: HEALTH}, "3: either WildcardSubject"),
        (SUBSCRIBE, {1: HEALTH, 9: True}, "3: topic 1 requires NamedSubject"),
        (SUBSCRIBE, {1: 7, 2: "web"}, "3: topic 7 requires WildcardSubject"),
        (SUBSCRIBE, {1: 99, 2: "web"}, "3: .* topic 99"),
        (SUBSCRIBE, {1: "health"}, "3: .* not an integer"),
        (SUBSCRIBE, {1: HEALTH, 10: message({1: "web", 3: "other"})}, "12: .*partitions"),
        (SUBSCRIBE, {1: 8, 10: message({1: "web", 4: "east"})}, "3: topic 8 has no rows of peers"),
        (SUBSCRIBE, {1: HEALTH, 2: "web", 3: "unknown"}, "2: ACL not found"),
        (SUBSCRIBE, {1: HEALTH, 2: "web", 5: "dc9"}, "2: No path to datacenter"),
        (PEERING + "PeeringList", {}, "2: Permission denied"),
        (PEERING + "TrustBundleListByService", {1: "web"}, "2: Permission denied"),
        (PEERING + "Establish", {1: "acme"}, "2: Permission denied"),
        (PEERING + "PeeringDelete", {1: "acme", 2: "other"}, "3: Partitions are"),
        (PEERING + "PeeringWrite", {}, "12: proconsul does not implement"),
        (TRANSFER_LEADER, {}, "2: Permission denied"),
    ],
)
async def test_errors(site: GrpcTarget, path: str, fields: dict[int, Any], status: str) -> None:
    async with site.connect() as client:
        with pytest.raises(StatusError, match=f"^{status}"):
            await client.receive(await client.call(path, message(fields)))


async def test_every_topic_has_a_snapshot_through_native_tls(site: GrpcTarget) -> None:
    site.put("config", {"Kind": "service-defaults", "Name": "web"})
    async with connected((site.server.address, 8300), NativeDialer(site.tls)) as client:
        for topic in range(3, 17):
            index, rows = await client.snapshot(await client.subscribe(topic, token=ROOT))
            assert index > 0
            assert bool(rows) == (topic in {7, 8})
            assert (await client.snapshot(await client.subscribe(topic)))[1] == []


async def test_reads_about_peers_block(site: GrpcTarget) -> None:
    clock = asyncio.get_running_loop().time
    async with site.connect() as client:
        started = clock()
        stream = await client.call(
            PEERING + "PeeringList",
            x_consul_token=ROOT,
            min_query_index="1",
            max_query_time="100ms",
        )
        await client.receive(stream)
        assert clock() - started > 0.09
        assert client.replies[stream].headers[b"index"] == b"1"


async def test_calls_count_towards_the_streams_of_a_client(site: GrpcTarget) -> None:
    async with site.connect() as client:
        streams = [await client.call(SUBSCRIBE, None) for _ in range(601)]
        with pytest.raises(StatusError, match=r"8: .* rpc_max_conns_per_client"):
            await client.receive(streams.pop())
        for stream in streams:
            client.http2.reset_stream(stream)
        await client.snapshot(await client.subscribe(HEALTH, "web"))


async def test_a_connection_without_tls_is_closed(site: GrpcTarget) -> None:
    async with connected((site.server.address, 8300)) as client:
        with pytest.raises((EOFError, StreamError)):
            await client.receive(await client.subscribe(HEALTH, "web", ROOT))


def test_a_server_does_not_load_http2_in_advance() -> None:
    code = "import sys, proconsul.app.server; assert 'h2' not in sys.modules"
    subprocess.run([sys.executable, "-c", code], check=True)
