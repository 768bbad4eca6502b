"""Peerings are managed alike through every route between agents of proconsul and of a current Consul."""

import asyncio
import json
import re
import time
from base64 import b64decode
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import aclosing, closing
from functools import partial
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock

import pytest

from proconsul.domain.base import decode, encode
from proconsul.domain.errors import PermissionDeniedError
from proconsul.rpc import methods
from proconsul.rpc.client.direct_dialer import DirectDialer
from proconsul.rpc.client.pool import ConnectionPool
from proconsul.rpc.dialer import Destination
from proconsul.rpc.table import Method
from proconsul.telemetry.metrics import Metrics
from tests.current.roles_support import PROGRAMS, command_of
from tests.interop.acl_support import MASTER, acl_ready, acls, call, call_json
from tests.interop.agent_support import AgentProcess, Agents, until

pytestmark = [pytest.mark.peer, pytest.mark.nightly, pytest.mark.given("CONSUL")]

VARIABLE = {
    r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}": "<id>",
    r"127\.\d+\.\d+\.\d+": "<ip>",
    r"-----BEGIN.*?END CERTIFICATE-----": "<pem>",
    r"(?<=Index)(\W+)\d+": r"\1<index>",
    r"\d{4}-\d\d-\d\d[T ][\d:.]+": "<time>",
}
RETRIED = re.compile(
    r"^max retries exhausted: failed after 5 attempts: rpc error: code = \w+ desc = "
)
"""An agent of Consul 2.0.4 repeats a refused read of peerings, and says so before the error."""
REQUESTS: list[tuple[str, str, Any]] = [
    ("GET", "peerings", None),
    ("GET", "peering/", None),
    ("GET", "peering/none", None),
    ("PUT", "peering/none", None),
    ("GET", "peering/token", None),
    ("DELETE", "peering/none", None),
    *(("POST", f"peering/{path}", body) for path in ("token", "establish") for body in (
        "", {}, {"Unknown": 1}, {"PeerName": "Upper", "PeeringToken": "e30="},
    )),
    ("POST", "peering/token", {"PeerName": "a", "Meta": {"consul-a": "b"}}),
    ("POST", "peering/establish", {"PeerName": "a"}),
    ("POST", "peering/establish", {"PeerName": "a", "PeeringToken": "!"}),
    ("POST", "peering/establish", {"PeerName": "a", "PeeringToken": "e30="}),
    ("POST", "peering/token", {"PeerName": "a", "Meta": {"k": "v"}, "Partition": "default"}),
    ("POST", "peering/token", {"PeerName": "b", "ServerExternalAddresses": ["lb.example:443"]}),
    ("GET", "peering/A?stale", None),
    ("GET", "peerings?consistent", None),
]  # fmt: skip
ROUTES = [(leader, agent) for leader in PROGRAMS for agent in ("client", "follower")]
"""The program of the leader, and the role of the agent of the other program that gets the requests."""


def masked(text: str) -> str:
    for pattern, replacement in VARIABLE.items():
        text = re.sub(pattern, replacement, text)
    return text


def other(program: str) -> str:
    return PROGRAMS[program == PROGRAMS[0]]


class Cluster:
    """A leader of one program, with a client and a follower of the other. The follower starts on demand."""

    def __init__(self, agents: Agents, program: str) -> None:
        common = acls(agent=MASTER) | {"ports": {"dns": -1, "grpc_tls": 8503}}
        self.leader = acl_ready(agents.server(command_of(program), f"{program}-s1", **common))
        command = command_of(other(program))
        joins = [self.leader.address]
        self.client = agents.client(command, f"{program}-c1", self.leader, **acls(agent=MASTER))
        self._follower = agents.make(
            command, f"{program}-s2", server=True, retry_join=joins, **common
        )
        self._has_follower = False

    def agent(self, role: str) -> AgentProcess:
        if role == "follower" and not self._has_follower:
            self._has_follower = bool(self._follower.start())
        return acl_ready(self._follower if role == "follower" else self.client)


@pytest.fixture(scope="module")
def clusters(tmp_path_factory: pytest.TempPathFactory) -> Iterator[dict[str, Cluster]]:
    with closing(Agents(tmp_path_factory.mktemp("peering"))) as agents:
        yield {program: Cluster(agents, program) for program in PROGRAMS}
        for agent in agents.all:
            if agent.log_path.exists():
                assert not re.search("Traceback|panic|can't find service Peering", agent.log())


@pytest.fixture
def agents(tmp_path: Path) -> Iterator[Agents]:
    with closing(Agents(tmp_path)) as agents:
        yield agents


def delete_all(*agents: AgentProcess) -> None:
    for agent in agents:
        for row in call_json(agent, "GET", "/v1/peerings"):
            call_json(agent, "DELETE", f"/v1/peering/{row['Name']}")
        until(lambda: not call_json(agent, "GET", "/v1/peerings"))  # noqa: B023 - it is called immediately


def transcript(agent: AgentProcess) -> list[tuple[str, int, str]]:
    """Returns the masked responses, first without a token. A token's list of servers is cut to one."""
    delete_all(agent)
    lines = []
    for token in ("", MASTER):
        for method, path, body in REQUESTS:
            status, _, text = call(agent, method, f"/v1/{path}", body, token=token)
            if (status, path) == (200, "peering/token"):
                text = b64decode(json.loads(text)["PeeringToken"]).decode()
            text = RETRIED.sub("", masked(text)).replace(',"<ip>:8503"', "").strip()
            if (
                token or "establish" not in path
            ):  # we decode a peering token only for a caller who may use it
                lines.append((f"{method} {path} {body}", status, text))
    return lines


def peer(acceptor: AgentProcess, dialer: AgentProcess) -> dict[str, str]:
    """Returns the request that has established the peering, once both sides are active."""
    delete_all(acceptor, dialer)
    body = {"PeerName": "p"} | call_json(acceptor, "POST", "/v1/peering/token", {"PeerName": "p"})
    assert call_json(dialer, "POST", "/v1/peering/establish", body) == {}
    for agent in (acceptor, dialer):
        until(lambda: call_json(agent, "GET", "/v1/peering/p")["StreamStatus"]["LastHeartbeat"])  # noqa: B023 - it is called immediately
    return body


def test_our_responses_are_consuls(clusters: dict[str, Cluster]) -> None:
    assert transcript(clusters["proconsul"].leader) == transcript(clusters["consul"].leader)


def test_active_peerings_look_alike_in_json_and_to_both_commands(
    clusters: dict[str, Cluster],
) -> None:
    leaders = [clusters[program].leader for program in PROGRAMS]
    shown = []
    for acceptor, dialer in (leaders, leaders[::-1]):
        body = peer(acceptor, dialer)
        shown.append(
            [masked(call(side, "GET", "/v1/peerings")[2]).strip() for side in (acceptor, dialer)]
        )
        for line in (
            "list",
            "list -format json",
            "read -name p",
            "read -name p -format json",
            "read -name x",
        ):
            theirs, ours = (
                masked(
                    str(
                        dialer.cli(
                            command_of(program), "peering", *line.split(), f"-token={MASTER}"
                        )
                    )
                )
                for program in PROGRAMS
            )
            assert ours.replace("\\n", "") == theirs.replace("\\n", "")
        status, _, text = call(dialer, "POST", "/v1/peering/establish", body)
        assert (status, text.partition(":")[0]) == (403, "a new peering token must be generated")
    assert shown[0] == shown[1]


@pytest.mark.parametrize("program", PROGRAMS)
async def test_proxies_get_trust_bundles_by_grpc_on_one_connection(
    clusters: dict[str, Cluster], program: str
) -> None:
    server = clusters[program].leader
    remote = clusters[other(program)].leader
    metrics = Metrics()
    await asyncio.to_thread(peer, remote, server)
    roots = await asyncio.to_thread(call_json, remote, "GET", "/v1/connect/ca/roots")
    to = Destination("dc1", server.name, (server.address, 8300))
    dialer = DirectDialer(None, "consul")
    dialer.dial = dial = AsyncMock(wraps=dialer.dial)  # type: ignore[method-assign]
    async with aclosing(ConnectionPool(dialer, metrics, consul_version=lambda _: "1.16.4")) as pool:

        async def read(method: Method, **fields: Any) -> Any:
            body = encode(method.request(**fields))
            deadline = asyncio.get_running_loop().time() + 50
            return decode(await pool.rpc(to, method.name, body, deadline), method.response)

        one = await read(methods.PEERING_TRUST_BUNDLE, token=MASTER, name="p", allow_stale=True)
        assert one.bundle.trust_domain == roots["TrustDomain"]
        gateway = partial(
            read, methods.PEERING_TRUST_BUNDLES, service_name="gw", kind="mesh-gateway"
        )
        with pytest.raises(PermissionDeniedError):
            await gateway()
        found = await gateway(token=MASTER)
        assert found.bundles == [one.bundle]
        waiting = asyncio.create_task(gateway(token=MASTER, min_query_index=found.index))
        assert not (await asyncio.wait([waiting], timeout=0.3))[0]
        await asyncio.to_thread(delete_all, server)
        assert not (await waiting).bundles
    assert dial.call_count == 1


@pytest.mark.parametrize(("leader", "role"), ROUTES)
def test_an_agent_of_the_other_program_passes_every_request_on(
    clusters: dict[str, Cluster], leader: str, role: str
) -> None:
    cluster = clusters[leader]
    remote = clusters[other(leader)].leader
    agent = cluster.agent(role)
    assert transcript(agent) == transcript(cluster.leader)
    used = peer(remote, agent)
    assert call(agent, "POST", "/v1/peering/establish", used)[0] == 403


# A follower of Consul loses the index of the leader's response, whichever program leads.
@pytest.mark.parametrize(("leader", "role"), ROUTES[:-1])
def test_a_blocking_read_waits_and_wakes_through_an_agent_of_the_other_program(
    agents: Agents, leader: str, role: str
) -> None:
    agent = Cluster(agents, leader).agent(role)

    def quiet_index() -> str:
        index = agent.request("GET", f"/v1/peerings?token={MASTER}")[1]["X-Consul-Index"]
        started = time.monotonic()
        call(agent, "GET", f"/v1/peerings?index={index}&wait=300ms")
        return index if time.monotonic() - started > 0.29 else ""

    with ThreadPoolExecutor() as threads:
        target = f"/v1/peerings?index={until(quiet_index)}&wait=50s"
        waiting = [threads.submit(call_json, agent, "GET", target) for _ in range(5)]
        call_json(agent, "POST", "/v1/peering/token", {"PeerName": "new"})
        assert [reply.result(20)[0]["Name"] for reply in waiting] == ["new"] * 5


def test_another_datacenter_is_refused_if_a_server_of_consul_would_ignore_it(
    clusters: dict[str, Cluster],
) -> None:
    status, _, text = call(clusters["consul"].client, "DELETE", "/v1/peering/p?dc=dc2")
    assert status == 500
    assert re.search("send it to an agent of that datacenter|No path to datacenter", text)
