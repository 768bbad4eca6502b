"""The API by HTTP/2, through a client agent with default deny."""

import os
from collections.abc import Iterator

import pytest

from tests.interop.acl_support import MASTER, call, call_json
from tests.interop.agent_support import AgentProcess, until
from tests.interop.programs_support import denying_client, token_for
from tests.support.audit_support import find_events
from tests.support.certs import TestAuthority
from tests.support.http2_client import http2_connection

pytestmark = pytest.mark.ci


@pytest.fixture(scope="module")
def agent(tmp_path_factory: pytest.TempPathFactory) -> Iterator[AgentProcess]:
    files = TestAuthority(path := tmp_path_factory.mktemp("http2")).issue("https", ["localhost"])
    with denying_client(
        path,
        ports={"dns": -1, "https": 8501},
        tls={"https": {"cert_file": files.certificate, "key_file": files.key}},
        audit={"enabled": True, "sink": {"file": {"path": "audit.json"}}},
    ) as agent:
        yield agent
        assert "Traceback" not in agent.log()


async def test_each_stream_has_its_own_token_and_audit_line(agent: AgentProcess) -> None:
    token = [(b"x-consul-token", token_for(agent, 'key "a" { policy = "write" }').encode())]
    async with http2_connection(agent.address, 8501) as client:
        statuses = [
            (await client.reply(client.begin(method, b"/v1/kv/a", fields))).status
            for method in (b"PUT", b"GET", b"GET", b"GET")
            for fields in (token, [])
        ]
    assert statuses == [200, 403] * 4
    for outcome in ("success", "denied"):
        until(
            lambda o=outcome: find_events(
                agent.path / "audit.json", o, object={"op": "set", "key": "a"}
            )
        )  # type: ignore[misc]


async def test_a_large_snapshot_travels_in_both_directions(agent: AgentProcess) -> None:
    token = [(b"x-consul-token", MASTER.encode())]
    value = os.urandom(250_000).hex()
    for number in range(8):
        call_json(agent, "PUT", f"/v1/kv/large/{number}", value)
    async with http2_connection(agent.address, 8501) as client:
        saved = await client.get(b"/v1/snapshot", token)
        await client.reply(client.begin(b"DELETE", b"/v1/kv/large?recurse", token))
        restore = client.begin(b"PUT", b"/v1/snapshot", token, end=False)
        await client.send(restore, bytes(saved.body))
        status = (await client.reply(restore)).status
    assert status == 200
    until(lambda: call(agent, "GET", "/v1/kv/large/7?raw")[2] == value)
