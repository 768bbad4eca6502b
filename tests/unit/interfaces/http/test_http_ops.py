"""`/v1/operator/keyring`, `/v1/event/`, `/v1/txn`, `/v1/agent/monitor` on an agent in memory."""

import asyncio
import json
import logging
from types import SimpleNamespace
from typing import Any

import pytest

from proconsul.agent.events import FiredEvent, UserEvents, decode_event, encode_event
from proconsul.domain.acl.authorizer import AllowAll, Authorizer
from proconsul.domain.base import bytes_of
from proconsul.domain.errors import AclNotFoundError
from proconsul.domain.kv import txn
from proconsul.domain.kv.types import DirEntry
from proconsul.domain.operator import types as ops
from proconsul.gossip.core.serf import UserEvent as GossipEvent
from proconsul.interfaces.http.api import HttpApi
from proconsul.net.http import Response
from proconsul.rpc import methods
from proconsul.telemetry import logs
from tests.support.blocking import run_blocking
from tests.support.http_fake_agent import FakeAgent
from tests.support.http_requests import get, make, put, send_request

IDS = ["b54fe110-7af5-cafc-d1fb-afc8ba432b1c", "4a1b9ff6-7d4e-4f0e-9be0-22b1b0d1ffff"]


class Agent(FakeAgent):
    """With events, as a server."""

    def __init__(self) -> None:
        super().__init__()
        self.events = UserEvents("n1", list, None)
        self.settings = SimpleNamespace(is_server=True)

    def hear(self, name: str, number: int) -> None:
        event = FiredEvent(IDS[number], name, version=1)
        self.events.receive(GossipEvent(number, f"consul:event:{name}", encode_event(event), False))


class NoEvents(AllowAll):
    """May read no events but `open`, nor the agent."""

    def event_read(self, name: str) -> bool:
        return name == "open"

    def agent_read(self, node: str) -> bool:
        return False


def api_with_keyrings(rows: list[ops.KeyringResponse]) -> tuple[HttpApi, Agent]:
    agent = Agent()
    agent.responses[methods.INTERNAL_KEYRING_OPERATION] = ops.KeyringResponses(responses=rows)
    api, _ = make(agent)
    return api, agent


def send(api: HttpApi, method: str, target: str, body: Any = b"") -> Response:
    raw = body if isinstance(body, bytes) else json.dumps(body)
    return run_blocking(send_request(api, method, target, raw))


def test_keys_are_listed_and_changed() -> None:
    row = ops.KeyringResponse(
        wan=True, datacenter="dc1", messages={"n": "m"}, keys={"b": 1, "a": 2},
        primary_keys={"a": 2}, num_nodes=2,
    )  # fmt: skip
    api, agent = api_with_keyrings([row])
    listed = get(api, "/v1/operator/keyring?relay-factor=3&local-only=true&token=t")
    assert listed.body == (
        b'[{"WAN":true,"Datacenter":"dc1","Segment":"","Messages":{"n":"m"},"Keys":{"a":2,"b":1},'
        b'"PrimaryKeys":{"a":2},"NumNodes":2}]'
    )
    for method in ("POST", "PUT", "DELETE"):
        assert send(api, method, "/v1/operator/keyring", {"Key": "k"}).body == b""
    requests = [request for _, request in agent.calls]
    assert [request.operation for request in requests] == ["list", "install", "use", "remove"]
    assert (requests[0].relay_factor, requests[0].local_only, requests[0].token) == (3, True, "t")
    assert all(request.key == "k" for request in requests[1:])


def test_failures_in_all_pools_are_one_error() -> None:
    rows = [
        ops.KeyringResponse(wan=True, error="1/2 nodes reported failure", messages={"n": "m"}),
        ops.KeyringResponse(datacenter="dc2", error="no"),
    ]
    response = get(api_with_keyrings(rows)[0], "/v1/operator/keyring")
    assert (response.status, response.body) == (
        500,
        b"3 errors occurred:\n\t* WAN error: 1/2 nodes reported failure\n\t* n: m\n"
        b"\t* dc2 (LAN) error: no\n\n",
    )


@pytest.mark.parametrize(
    ("method", "query", "body", "text"),
    [
        ("POST", "", b"", "Request decode failed: EOF"),
        ("POST", "", {"Kee": "x"}, 'Request decode failed: json: unknown field "Kee"'),
        ("POST", "", [1], "json: cannot unmarshal array into Go value of type agent.keyringArgs"),
        ("POST", "", {"Key": 5}, "cannot unmarshal number into Go struct field keyringArgs.Key of"),
        ("GET", "?relay-factor=x", b"", 'parsing relay factor: strconv.Atoi: parsing "x": invalid'),
        ("GET", "?relay-factor=6", b"", "Relay factor must be in range: [0, 5]"),
        ("PUT", "?local-only=1", {"Key": "k"}, "local-only can only be set for list requests"),
        ("GET", "?local-only=x", b"", 'local-only: strconv.ParseBool: parsing "x": invalid syntax'),
    ],
)
def test_bad_key_requests(method: str, query: str, body: Any, text: str) -> None:
    response = send(api_with_keyrings([])[0], method, f"/v1/operator/keyring{query}", body)
    assert response.status == 400
    assert text in response.body.decode()


def test_a_client_passes_keyring_requests_to_a_server() -> None:
    """Consul #12442."""
    api, agent = api_with_keyrings([])
    agent.settings.is_server = False
    response = get(api, "/v1/operator/keyring")
    assert (response.status, len(agent.calls)) == (200, 1)


def test_an_event_is_fired_through_the_servers() -> None:
    agent = Agent()
    agent.responses[methods.INTERNAL_EVENT_FIRE] = ops.EventFireResponse()
    api, _ = make(agent)
    response = put(api, "/v1/event/fire/deploy?dc=dc2&node=^n&service=web&tag=v1&token=t", "1.2")
    view = json.loads(response.body)
    assert (view["Name"], view["Payload"], view["LTime"]) == ("deploy", "MS4y", 0)
    ((_, request),) = agent.calls
    assert (request.datacenter, request.name, request.token) == ("dc2", "deploy", "t")
    assert request.allow_stale
    sent = decode_event(bytes_of(request.payload))
    assert (sent.id, sent.payload) == (view["ID"], b"1.2")
    assert (sent.node_filter, sent.service_filter, sent.tag_filter) == ("^n", "web", "v1")
    assert put(api, "/v1/event/fire/").body == b"Missing name"
    assert put(api, "/v1/event/fire/x?tag=a").status == 500


def test_events_are_listed_by_name_and_permission() -> None:
    agent = Agent()
    api, _ = make(agent)
    empty = get(api, "/v1/event/list")
    assert (empty.body, b"X-Consul-Index: 1\r\n" in empty.head) == (b"[]", True)
    agent.hear("open", 0)
    agent.hear("secret", 1)
    names = [event["Name"] for event in json.loads(get(api, "/v1/event/list").body)]
    assert names == ["open", "secret"]
    assert len(json.loads(get(api, "/v1/event/list?name=secret").body)) == 1

    async def denied(_token: str) -> Authorizer:
        return NoEvents()

    agent.authorizer = denied  # type: ignore[method-assign]
    assert [event["Name"] for event in json.loads(get(api, "/v1/event/list").body)] == ["open"]
    assert get(api, "/v1/agent/monitor").status == 403


async def test_a_list_waits_for_another_event() -> None:
    agent = Agent()
    api, _ = make(agent)
    agent.events = UserEvents("n1", list, None)
    agent.hear("a", 0)
    first = await send_request(api, "GET", "/v1/event/list")
    index = int(first.head.split(b"X-Consul-Index: ")[1].split(b"\r\n")[0])
    timed_out = await send_request(api, "GET", f"/v1/event/list?index={index}&wait=10ms")
    assert timed_out.body == first.body
    target = f"/v1/event/list?index={index}"
    waiting = asyncio.ensure_future(send_request(api, "GET", target))
    await asyncio.sleep(0)
    assert not waiting.done()
    agent.hear("b", 1)
    async with asyncio.timeout(30):
        assert len(json.loads((await waiting).body)) == 2


async def test_a_list_that_waits_shows_no_event_to_a_token_that_was_deleted_meanwhile() -> None:
    agent = Agent()
    api, _ = make(agent)

    async def deleted(_token: str) -> Authorizer:
        raise AclNotFoundError

    agent.events = UserEvents("n1", list, None)
    waiting = asyncio.ensure_future(send_request(api, "GET", "/v1/event/list?index=1"))
    await asyncio.sleep(0)
    agent.authorizer = deleted  # type: ignore[method-assign]
    agent.hear("secret", 0)
    async with asyncio.timeout(30):
        response = await waiting
    assert response.status == 403


def test_reads_spare_the_log_and_writes_do_not() -> None:
    agent = Agent()
    entry = DirEntry.of("a", b"hi", flags=3)
    result = [txn.TxnResult(kv=entry)]
    agent.responses[methods.TXN_READ] = txn.TxnReadResponse(results=result, known_leader=True)
    agent.responses[methods.TXN_APPLY] = txn.TxnResponse(errors=[txn.TxnError(1, "stale")])
    api, _ = make(agent)
    read = put(api, "/v1/txn?stale", [{"KV": {"Verb": "get", "Key": "a"}}])
    assert json.loads(read.body)["Results"][0]["KV"]["Value"] == "aGk="
    assert b"X-Consul-Knownleader: true" in read.head
    body = [
        {"KV": {"Verb": "set", "Key": "a", "Value": "aGk=", "Flags": 1, "Index": 4}},
        {"Node": {"Verb": "set", "Node": {"Node": "n"}}},
        {"Service": {"Verb": "set", "Node": "n", "Service": {"Service": "web", "Kind": "x"}}},
        {"Check": {"Verb": "set", "Check": {"Name": "c", "Definition": {"Interval": "10s"}}}},
        {},
    ]
    written = put(api, "/v1/txn?dc=dc2", body)
    assert (written.status, written.body) == (
        409,
        b'{"Results":null,"Errors":[{"OpIndex":1,"What":"stale"}]}',
    )
    request = agent.calls[1][1]
    assert request.datacenter == "dc2"
    key, node, service, check = request.ops
    assert (key.kv.dir_ent.value, key.kv.dir_ent.modify_index) == (b"hi", 4)
    assert node.node.node.datacenter == "dc1", "of the agent, as in Consul"
    assert service.service.service.kind == "x"
    assert check.check.check.definition.interval_ns == 10_000_000_000


@pytest.mark.parametrize(
    ("body", "status", "text"),
    [
        ("{}", 400, "Failed to parse body: json: cannot unmarshal object into Go value of type"),
        ("[", 400, "Failed to parse body: unexpected EOF"),
        ([{"KV": {"Value": "!"}}], 400, "Failed to parse body: illegal base64 data at input byte 0"),
        ([{}] * 129, 413, "Transaction contains too many operations (129 > 128)"),
        ([{"KV": {"Key": "k", "Value": "aGhoaGhoaGhoaGg="}}], 413, 'Value for key "k" is too large'),
        ([{"KV": {"Key": "k" * 4000}}], 413, "too large, max size: 2000 bytes. See https://www"),
    ],
)  # fmt: skip
def test_bad_transactions(body: Any, status: int, text: str) -> None:
    api, _ = make(Agent(), kv_max_value_size=8, txn_max_req_len=2000)
    response = put(api, "/v1/txn", body)
    assert response.status == status
    assert text in response.body.decode()


async def test_the_log_is_followed_at_a_level_of_its_own(monkeypatch: pytest.MonkeyPatch) -> None:
    # Other tests in this process may have left outputs that want more of the log
    monkeypatch.setattr(logs, "_outputs", [])
    monkeypatch.setattr(logs, "_monitors", [])
    agent = Agent()
    api, _ = make(agent)

    async def gone(_token: str) -> Authorizer:
        raise AclNotFoundError

    log = logging.getLogger("proconsul.test")
    level = logging.getLogger("proconsul").level
    logging.getLogger("proconsul").setLevel(logging.INFO)
    try:
        response = await send_request(api, "GET", "/v1/agent/monitor?loglevel=debug")
        assert response.stream is not None
        first = asyncio.ensure_future(anext(response.stream))
        await asyncio.sleep(0)
        log.debug("below the level of the agent's own log")
        async with asyncio.timeout(30):
            assert (await first).endswith(b"agent.test: below the level of the agent's own log\n")
        agent.authorizer = gone  # type: ignore[method-assign]
        log.warning("for others")
        async with asyncio.timeout(30):
            assert [line async for line in response.stream] == []  # the token was deleted
        assert not log.isEnabledFor(logging.DEBUG)
    finally:
        logging.getLogger("proconsul").setLevel(level)
    other, _ = make(Agent())
    assert get(other, "/v1/agent/monitor?loglevel=x").body == b"Bad request: Unknown log level: x"
