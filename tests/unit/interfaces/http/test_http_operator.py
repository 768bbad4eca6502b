"""Operators' endpoints, sessions and snapshots over HTTP, on an agent in memory."""

import json
from collections.abc import AsyncIterator
from typing import Any

import pytest

from proconsul.domain.acl.authorizer import EVERYTHING, NOBODY
from proconsul.domain.base import raw_bytes
from proconsul.domain.catalog import types as c
from proconsul.domain.errors import DomainError
from proconsul.domain.kv import session as s
from proconsul.domain.operator import autopilot as ap
from proconsul.domain.operator import types as op
from proconsul.domain.operator.types import SnapshotOp, SnapshotRequest, SnapshotResponse
from proconsul.interfaces.http.api import HttpApi
from proconsul.interfaces.http.routes import build_api
from proconsul.net.http import Request, Response
from proconsul.rpc import methods
from proconsul.rpc.snapshot_stream import SnapshotBody
from proconsul.wire.gotime import encode_time
from tests.support.configs import runtime_config
from tests.support.http_fake_agent import FakeAgent


class _Agent(FakeAgent):
    """Snapshots too: what is saved is `archive`, what is restored is kept."""

    def __init__(self) -> None:
        super().__init__()
        self.closed = 0
        self.archive = [b"one", b"two"]
        self.snapshots: list[tuple[SnapshotRequest, bytes]] = []
        self.refusal: Exception | None = None

    async def snapshot(
        self, request: SnapshotRequest, body: AsyncIterator[bytes]
    ) -> tuple[SnapshotResponse, SnapshotBody]:
        if self.refusal is not None:
            raise self.refusal
        self.snapshots.append((request, b"".join([part async for part in body])))
        left = list(self.archive)

        async def read() -> bytes:
            return left.pop(0) if left else b""

        def close() -> None:
            self.closed += 1

        return SnapshotResponse(index=42, known_leader=True), SnapshotBody(read, close)


async def _large() -> AsyncIterator[bytes]:
    for _ in range(2):
        yield b"large" * 50_000


@pytest.fixture
def agent() -> _Agent:
    return _Agent()


@pytest.fixture
def api(agent: _Agent) -> HttpApi:
    return build_api(agent, runtime_config())


async def send_request(
    api: HttpApi, method: str, target: str, body: bytes = b"", spool: Any = None
) -> Response:
    request = Request(method, target.encode(), ("127.0.0.1", 5))
    request.body = body
    request.spool = spool
    response = api(request)
    found = response if isinstance(response, Response) else await response
    if found.stream is not None:
        found.body = b"".join([part async for part in found.stream])
    return found


async def test_health_decides_the_status(agent: _Agent, api: HttpApi) -> None:
    when = raw_bytes(encode_time(1_600_000_000_499_999_999))
    row = ap.ServerHealth(
        id="i", name="n", address="a:1", serf_status=4, version="1.8.7", leader=True,
        last_contact_ns=1_500_000, last_term=2, last_index=3, voter=True, raw_stable_since=when,
    )  # fmt: skip
    agent.responses[methods.OPERATOR_SERVER_HEALTH] = ap.OperatorHealthReply(servers=[row])
    response = await send_request(api, "GET", "/v1/operator/autopilot/health?dc=dc2")
    assert agent.calls[-1][1].datacenter == "dc2"
    assert response.status == 429
    assert json.loads(response.body) == {
        "Healthy": False,
        "FailureTolerance": 0,
        "Servers": [
            {
                "ID": "i", "Name": "n", "Address": "a:1", "SerfStatus": "failed",
                "Version": "1.8.7", "Leader": True, "LastContact": "1.5ms", "LastTerm": 2,
                "LastIndex": 3, "Healthy": False, "Voter": True,
                "StableSince": "2020-09-13T12:26:40Z",
            }
        ],
    }  # fmt: skip
    agent.responses[methods.OPERATOR_SERVER_HEALTH] = ap.OperatorHealthReply(healthy=True)
    assert (await send_request(api, "GET", "/v1/operator/autopilot/health")).status == 200


async def test_peers_are_removed(agent: _Agent, api: HttpApi) -> None:
    agent.responses[methods.OPERATOR_RAFT_REMOVE_PEER_BY_ID] = None
    agent.responses[methods.OPERATOR_RAFT_REMOVE_PEER_BY_ADDRESS] = None
    assert (await send_request(api, "DELETE", "/v1/operator/raft/peer?id=x&token=t")).status == 200
    assert agent.calls[-1] == (
        methods.OPERATOR_RAFT_REMOVE_PEER_BY_ID,
        op.RaftRemovePeerRequest(datacenter="dc1", id="x", token="t"),
    )
    assert (
        await send_request(api, "DELETE", "/v1/operator/raft/peer?address=1.2.3.4:5&dc=d")
    ).status == 200
    assert agent.calls[-1][1].address == "1.2.3.4:5"
    agent.responses[methods.OPERATOR_RAFT_REMOVE_PEER_BY_ID] = DomainError('id "x" was not found')
    response = await send_request(api, "DELETE", "/v1/operator/raft/peer?id=x")
    assert (response.status, response.body) == (500, b'id "x" was not found')


async def test_autopilot_is_set(agent: _Agent, api: HttpApi) -> None:
    agent.responses[methods.OPERATOR_AUTOPILOT_SET_CONFIGURATION] = False
    body = b'{"MaxTrailingLogs":9,"LastContactThreshold":"1s","ModifyIndex":3}'
    path = "/v1/operator/autopilot/configuration"
    assert (await send_request(api, "PUT", path, body)).body == b"true"
    assert (await send_request(api, "PUT", path + "?cas=7", body)).body == b"false"
    request = agent.calls[-1][1]
    assert (request.cas, request.config.modify_index) == (True, 7)
    assert request.config.last_contact_threshold_ns == 1_000_000_000


async def test_snapshots_stream(agent: _Agent, api: HttpApi) -> None:
    response = await send_request(api, "GET", "/v1/snapshot?stale&dc=dc2&token=t")
    assert (response.status, response.body) == (200, b"onetwo")
    assert b"X-Consul-Index: 42\r\n" in response.head
    assert (await send_request(api, "PUT", "/v1/snapshot", b"small")).status == 200
    assert (await send_request(api, "PUT", "/v1/snapshot", spool=_large())).status == 200
    assert agent.closed == 5  # the report of a restore is read to its end, and then closed
    assert agent.snapshots == [
        (SnapshotRequest("dc2", "t", True, SnapshotOp.SAVE), b""),
        (SnapshotRequest("dc1", "", False, SnapshotOp.RESTORE), b"small"),
        (SnapshotRequest("dc1", "", False, SnapshotOp.RESTORE), b"large" * 100_000),
    ]
    agent.refusal = DomainError("failed to decompress snapshot: EOF")
    response = await send_request(api, "PUT", "/v1/snapshot")
    assert (response.status, response.body) == (500, b"failed to decompress snapshot: EOF")


def test_only_snapshots_that_are_restored_are_spooled(api: HttpApi) -> None:
    def spools(method: str, target: bytes) -> bool:
        return api.spools(Request(method, target, ("127.0.0.1", 5)))

    assert spools("PUT", b"/v1/snapshot")
    assert spools("PUT", b"/v1/snapshot?dc=x")
    assert not spools("PUT", b"/v1/kv/v1/snapshot")
    assert not spools("POST", b"/v1/snapshot")


@pytest.mark.parametrize(
    ("method", "settings", "status", "text"),
    [
        ("POST", {}, 405, b"method POST not allowed"),
        ("PUT", {"block_endpoints": ("/v1/snapshot",)}, 403, b"Endpoint is blocked"),
        ("PUT", {"allow_write_http_from": ("10.0.0.0/8",)}, 403, b"Access is restricted"),
        ("PUT", {"allow_write_http_from": ("127.0.0.0/8",)}, 0, b""),
        ("PUT", {}, 0, b""),
    ],
)
def test_a_restore_that_is_refused_is_refused_before_its_bytes_are_sent(
    agent: _Agent, method: str, settings: dict[str, Any], status: int, text: bytes
) -> None:
    config = runtime_config(response_headers={"X-Own": "1"}, **settings)
    request = Request(method, b"/v1/snapshot?dc=x", ("127.0.0.1", 5))
    request.content_length = 60 << 30
    response = build_api(agent, config).admit(request)
    if not status:
        assert response is None
        return
    assert response is not None
    assert response.status == status
    assert response.body.startswith(text)
    assert b"X-Own: 1\r\n" in response.head


async def test_sessions_have_consuls_defaults(agent: _Agent, api: HttpApi) -> None:
    agent.responses[methods.SESSION_APPLY] = "new-id"
    assert (await send_request(api, "PUT", "/v1/session/create")).body == b'{"ID":"new-id"}'
    plain = agent.calls[-1][1].session
    assert plain == s.Session(
        node="n1", node_checks=["serfHealth"], lock_delay_ns=15_000_000_000, behavior="release"
    )
    body = b'{"lockdelay":"3s","Node":"far","Checks":null,"Unknown":1,"Name":null}'
    await send_request(api, "PUT", "/v1/session/create?dc=d", body)
    request = agent.calls[-1][1]
    assert (request.datacenter, request.session.lock_delay_ns) == ("d", 3_000_000_000)
    assert (request.session.node_checks, request.session.checks) == ([], None)
    agent.responses[methods.SESSION_RENEW] = s.IndexedSessions()
    response = await send_request(api, "PUT", "/v1/session/renew/x")
    assert (response.status, response.body) == (404, b"Session id 'x' not found")


def test_unauthorized_restores_take_no_capacity_from_authorized_ones(
    agent: _Agent, api: HttpApi
) -> None:
    def admit(target: bytes) -> Response | None:
        return api.admit(Request("PUT", target, ("127.0.0.1", 5)))

    refusal = admit(b"/v1/snapshot?token=nobody")
    assert refusal is not None
    assert (refusal.status, refusal.body) == (403, b"Permission denied")
    assert admit(b"/v1/snapshot?token=nobody&dc=dc2") is None  # which knows its own tokens
    assert admit(b"/v1/snapshot?token=t") is None


@pytest.mark.parametrize(
    ("authorizer", "is_known"), [(EVERYTHING, True), (NOBODY, False), (None, False)]
)
def test_the_reserved_spool_is_for_tokens_that_may_restore_here(
    api: HttpApi, authorizer: object, is_known: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(api.agent.access, "known", lambda _: authorizer)
    request = Request("PUT", b"/v1/snapshot?dc=dc2&token=t", ("127.0.0.1", 5))
    assert api.is_known_to_restore(request) is is_known


def _server_row(name: str, status: str) -> c.CheckServiceNode:
    return c.CheckServiceNode(
        node=c.Node(node=name),
        service=c.NodeService(service="consul"),
        checks=[c.HealthCheck(node=name, check_id="serfHealth", status=status)],
    )


async def test_a_session_elsewhere_is_held_by_its_ttl_or_says_what_it_needs(
    agent: _Agent, api: HttpApi
) -> None:
    """This agent's node is not in that catalog, or a foreign node has its name."""
    agent.responses[methods.SESSION_APPLY] = "new-id"
    rows = [
        _server_row("s1", c.CRITICAL),
        _server_row("s3", c.PASSING),
        _server_row("s2", c.PASSING),
    ]
    agent.responses[methods.HEALTH_SERVICE_NODES] = c.IndexedCheckServiceNodes(nodes=rows)
    await send_request(api, "PUT", "/v1/session/create?dc=dc2", b'{"TTL":"15s"}')
    session = agent.calls[-1][1].session
    assert (session.node, session.check_ids()) == ("s2", [])

    for body in (b"", b'{"Name":"x"}', b'{"TTL":"15s","Checks":["mine"]}'):
        response = await send_request(api, "PUT", "/v1/session/create?dc=dc2", body)
        assert response.status == 400
        assert b'needs a "Node" that is registered there' in response.body
    agent.responses[methods.HEALTH_SERVICE_NODES] = c.IndexedCheckServiceNodes()
    response = await send_request(api, "PUT", "/v1/session/create?dc=dc2", b'{"TTL":"15s"}')
    assert (response.status, b'give a "Node"' in response.body) == (400, True)
