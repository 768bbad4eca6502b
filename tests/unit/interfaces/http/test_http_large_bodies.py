"""Bodies that are made to be expensive: nobody else waits for them, and memory stays bounded."""

import asyncio
import threading
import tracemalloc

import pytest

from proconsul.domain.acl.authorizer import NOBODY, Authorizer
from proconsul.domain.errors import AclNotFoundError
from proconsul.interfaces.http import api as api_module
from proconsul.interfaces.http.api import BODY_BYTES_MAX, UNPRIVILEGED_BYTES_MAX, HttpApi
from proconsul.net.http import Request
from proconsul.rpc import methods
from tests.support.http_fake_agent import FakeAgent
from tests.support.http_requests import make, send_request

MEMORY_BYTES_MAX = 48 << 20


def filled(body: str, item: str) -> bytes:
    """`body` with about 50,000 values in place of `...`."""
    values = 1 + sum(map(item.count, "[{,"))
    return body.replace("...", ",".join([item] * (50_000 // values))).encode()


REGISTER = "/v1/catalog/register"
LOCAL = "/v1/agent/service/register"
BODIES = {
    "checks": (REGISTER, filled('{"Node":"n","Checks":[...]}', "{}")),
    "numbers for tags": (REGISTER, filled('{"Service":{"Tags":[...]}}', "0")),
    "long text": (REGISTER, b'{"Address":"%b"}' % (b"a" * 1_000_000)),
    "escapes": (REGISTER, b'{"Address":"%b"}' % (b"\\n" * 500_000)),
    "halves of characters": (REGISTER, filled('{"Checks":[...]}', r'"\ud800"')),
    "bytes that are no text": (REGISTER, b'{"Address":"%b"}' % (b"\xff" * 1_000_000)),
    "spaces": (REGISTER, b" " * 1_000_000),
    "a long number": (REGISTER, b'{"Service":{"Port":%b}}' % (b"1" * 1_000_000)),
    "a long fraction": (REGISTER, b'{"Service":{"Port":%b.5}}' % (b"1" * 1_000_000)),
    "open lists": (REGISTER, b"[" * 49_000),
    "equal names": (REGISTER, filled('{"Service":{"Meta":{...}}}', '"a":"b"')),
    "local checks": (LOCAL, filled('{"Name":"a","Checks":[...]}', "{}")),
    "settings": (LOCAL, filled('{"Name":"a","Proxy":{"Config":{"a":[...]}}}', "[0]")),
    "policies": ("/v1/acl/token", filled('{"Policies":[...]}', "{}")),
    "operations": ("/v1/txn", filled("[...]", "{}")),
    "an operation": ("/v1/txn", filled('[{"Service":{"Service":{"Tags":[...]}}}]', '"a"')),
    "routes": ("/v1/config", filled('{"Kind":"service-router","Routes":[...]}', "{}")),
    "no routes": ("/v1/config", filled('{"Kind":"service-router","Routes":[...]}', "0")),
    "session": ("/v1/session/create", filled('{"ServiceChecks":[...]}', "{}")),
}


@pytest.fixture
def api() -> HttpApi:
    api, agent = make(acl_enabled=True)
    agent.responses = dict.fromkeys((methods.CATALOG_REGISTER, methods.CONFIG_ENTRY_APPLY), None)
    return api


@pytest.mark.parametrize("name", BODIES)
async def test_a_hostile_body_is_decoded_on_a_thread(api: HttpApi, name: str) -> None:
    thread = await api.decode(lambda _: threading.current_thread(), BODIES[name][1])
    assert thread is not threading.current_thread()


@pytest.mark.ci
@pytest.mark.parametrize("name", ["local checks", "settings", "no routes"])
async def test_a_hostile_body_takes_little_memory(api: HttpApi, name: str) -> None:
    target, body = BODIES[name]
    tracemalloc.start()
    await send_request(api, "PUT", target, body)
    peak = tracemalloc.get_traced_memory()[1]
    tracemalloc.stop()
    assert peak < MEMORY_BYTES_MAX


async def test_more_values_than_any_real_request_has_are_refused_undecoded(api: HttpApi) -> None:
    response = await send_request(api, "PUT", REGISTER, b'{"Checks":[%b{}]}' % (b"{}," * 300_000))
    assert (response.status, response.body) == (
        400, b"Request decode failed: the request expands to more than 524288 values",
    )  # fmt: skip


def test_large_bodies_are_refused_before_they_are_sent(api: HttpApi) -> None:
    request = Request("PUT", REGISTER.encode(), ("127.0.0.1", 5))
    request.content_length = BODY_BYTES_MAX + 1
    refusal = api.admit(request)
    assert refusal is not None
    assert (refusal.status, refusal.close) == (413, True)


async def test_large_bodies_of_unknown_length_are_refused_undecoded(api: HttpApi) -> None:
    response = await send_request(api, "PUT", REGISTER, b" " * (BODY_BYTES_MAX + 1))
    assert response.status == 413


@pytest.mark.parametrize(
    ("authorizer", "error"),
    [(AclNotFoundError(), b"ACL not found"), (NOBODY, b"Permission denied")],
    ids=["a token that does not exist", "a token without any right to write"],
)
@pytest.mark.parametrize(
    "body", [b"x" * (UNPRIVILEGED_BYTES_MAX + 1), b"{}," * 2000], ids=["bytes", "values"]
)
async def test_a_large_body_is_decoded_only_for_tokens_that_may_write(
    body: bytes, authorizer: Authorizer | Exception, error: bytes
) -> None:
    agent = Guarded(authorizer)
    api, _ = make(agent, acl_enabled=True)
    response = await send_request(api, "PUT", REGISTER, body)
    assert (response.status, response.body) == (403, error)


class Guarded(FakeAgent):
    """An agent that knows one response to all tokens."""

    def __init__(self, response: Authorizer | Exception) -> None:
        super().__init__()
        self.result = response

    async def authorizer(self, token: str) -> Authorizer:
        if isinstance(self.result, Exception):
            raise self.result
        return self.result


@pytest.mark.ci
async def test_the_decoded_size_of_bodies_is_limited_over_all_connections(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(api_module, "REQUESTS_BYTES_MAX", 32 << 20)
    api, _ = make()

    async def statuses(count: int) -> list[int]:
        requests = (send_request(api, "PUT", *BODIES["no routes"]) for _ in range(count))
        return sorted(response.status for response in await asyncio.gather(*requests))

    assert await statuses(4) == [400, 400, 503, 503]
    assert await statuses(1) == [400]
