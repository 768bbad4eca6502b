"""The ACME client against responses that Pebble never gives."""

import asyncio
import json
import time
from email.utils import formatdate
from types import SimpleNamespace

import pytest
from cryptography import x509
from josepy.b64 import b64decode

from proconsul.mesh.edge.acme import client, transport
from proconsul.mesh.edge.acme.client import AcmeClient
from proconsul.mesh.edge.acme.schedule import OrderError
from proconsul.net.http import retry
from proconsul.net.http.client import ClientResponse
from proconsul.pki.agent_ca import new_key
from proconsul.runtime.backoff import Backoff
from proconsul.util.gourl import Url
from tests.unit.mesh.edge.acme_support import acme_entry, self_signed

type Responses = dict[str, ClientResponse]
KEY = new_key()


def _response(status: int, body: object, *headers: tuple[bytes, str]) -> ClientResponse:
    return ClientResponse(status, "", "", json.dumps(body).encode(), headers=headers)


@pytest.fixture(autouse=True)
def _short_pauses(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(retry, "remote_backoff", lambda: Backoff(0, 0))


@pytest.fixture
def responses(monkeypatch: pytest.MonkeyPatch) -> Responses:
    """The CA's responses by the first segment of the path. Other requests hang."""
    keys = ("newNonce", "newAccount", "newOrder", "renewalInfo")
    urls = {key: f"https://ca.invalid/{key}" for key in keys}
    known = {
        "directory": _response(200, urls),
        "newNonce": _response(200, None, (b"replay-nonce", "AAAA")),
    }

    async def fetch(_method: str, url: Url, *_: object, **__: object) -> ClientResponse:
        return known.get(url.target.split("/")[1]) or await asyncio.Future()

    monkeypatch.setattr(transport, "fetch", fetch)
    return known


async def _failure() -> OrderError:
    with pytest.raises(OrderError) as raised:
        await AcmeClient(acme_entry(), KEY).order(KEY)
    return raised.value


@pytest.mark.parametrize("is_date", [False, True])
async def test_retry_after_is_reported(responses: Responses, is_date: bool) -> None:
    problem = {"type": "urn:ietf:params:acme:error:rateLimited", "detail": "too many\x1b"}
    value = formatdate(time.time() + 7200, usegmt=True) if is_date else "7200"
    responses["newAccount"] = _response(429, problem, (b"retry-after", value))
    error = await _failure()
    assert str(error) == "the CA has refused the order: too many? (rateLimited)"
    assert 7000 < error.retry_after_s <= 7200


@pytest.mark.parametrize(
    ("directory", "message"),
    [
        (_response(200, [1]), "not valid ACME"),
        (_response(200, {"meta": {"externalAccountRequired": True}}), "external account binding"),
        (_response(302, None, (b"location", "/directory")), "TooManyRedirects"),
        (_response(503, None), "status 503"),
        (_response(200, {})._replace(is_complete=False), "broke off"),
        (_response(302, None, (b"location", "http://127.0.0.1:1/")), "InvalidSchema"),
    ],
)
async def test_a_faulty_response_fails_the_order(
    responses: Responses, directory: ClientResponse, message: str
) -> None:
    responses["directory"] = directory
    assert message in str(await _failure())


@pytest.mark.parametrize("limit", [("REQUESTS_MAX", 10), ("CONVERSATION_BYTES_MAX", 5000)])
async def test_a_ca_cannot_fill_the_memory_with_authorizations(
    responses: Responses, limit: tuple[str, int], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(transport, *limit)
    headers = (b"replay-nonce", "AAAA"), (b"location", "https://ca.invalid/new")
    order = {"authorizations": ["https://ca.invalid/authorization"] * 20}
    responses["newAccount"] = _response(201, {}, *headers)
    responses["newOrder"] = _response(201, order, *headers)
    responses["authorization"] = _response(200, {"challenges": [{"type": "x" * 1000}]}, *headers)
    assert "the CA has sent over" in str(await _failure())


@pytest.mark.usefixtures("responses")
async def test_an_order_has_a_deadline(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(client, "ORDER_S", 0.1)
    assert "not completed the order within 0.1 s" in str(await _failure())


async def test_the_suggested_renewal_is_in_the_cas_window(responses: Responses) -> None:
    window = {"start": "1970-01-01T00:01:00Z", "end": "1970-01-01T00:02:00Z"}
    responses["renewalInfo"] = _response(200, {"suggestedWindow": window})
    assert 60 <= await AcmeClient(acme_entry(), KEY).suggested_renewal(self_signed(KEY)) <= 120


class Boulder:
    """Let's Encrypt, after `wfe2/wfe.go` of letsencrypt/boulder. All names are already authorized."""

    def __init__(self) -> None:
        self.directory = {
            key: f"https://ca.invalid/{key}"
            for key in ("newNonce", "newAccount", "newOrder", "renewalInfo")
        }
        self.orders: list[dict[str, object]] = []
        self.failures: dict[str, list[ClientResponse | OSError]] = {}
        """What happens first at each path."""

    async def fetch(
        self, _method: str, url: Url, _headers: object, chunks: list[bytes], **_: object
    ) -> ClientResponse:
        path = url.target[1:]
        if path == "newOrder":
            self.orders.append(json.loads(b64decode(json.loads(chunks[0])["payload"])))
        if failures := self.failures.get(path):
            if isinstance(failure := failures.pop(), OSError):
                raise failure
            return failure
        headers = (b"replay-nonce", "AAAA"), (b"location", "https://ca.invalid/order")
        if path == "certificate":
            return ClientResponse(200, "", "", b"the chain", headers=headers)
        order = {
            "status": "valid",
            "authorizations": [],
            "finalize": "https://ca.invalid/finalize",
            "certificate": "https://ca.invalid/certificate",
        }
        body = self.directory if path == "directory" else order
        return _response(201 if path in ("newAccount", "newOrder") else 200, body, *headers)


@pytest.fixture
def boulder(monkeypatch: pytest.MonkeyPatch) -> Boulder:
    ca = Boulder()
    monkeypatch.setattr(transport, "fetch", ca.fetch)
    monkeypatch.setattr("acme.client.time", SimpleNamespace(sleep=lambda _: None))
    return ca


def _problem(status: int, code: str, detail: str = "no") -> ClientResponse:
    return _response(status, {"type": f"urn:ietf:params:acme:error:{code}", "detail": detail})


async def test_an_order_outlasts_a_busy_ca_at_every_step(boulder: Boulder) -> None:
    busy = _problem(503, "rateLimited", "Service busy; retry later.")
    for path in ("directory", "newNonce", "newAccount", "newOrder", "finalize", "order"):
        boulder.failures[path] = [busy]
    invited = busy._replace(headers=[(b"retry-after", "1")])
    boulder.failures["certificate"] = [ConnectionResetError(), invited]
    began = time.monotonic()
    assert await AcmeClient(acme_entry(), KEY).order(KEY) == "the chain"
    assert time.monotonic() - began >= 0.99
    assert not any(boulder.failures.values())


async def test_a_renewal_names_the_certificate_that_it_replaces(boulder: Boulder) -> None:
    old = self_signed(KEY)
    await AcmeClient(acme_entry(), KEY).order(KEY, old)
    issuer, serial = map(b64decode, str(boulder.orders[0]["replaces"]).split("."))
    assert issuer == b"id"
    expected = x509.load_pem_x509_certificate(old.encode()).serial_number
    assert int.from_bytes(serial, signed=True) == expected

    del boulder.directory["renewalInfo"]
    await AcmeClient(acme_entry(), KEY).order(KEY, old)
    assert "replaces" not in boulder.orders[1]


@pytest.mark.parametrize(
    ("status", "code"), [(409, "alreadyReplaced"), (403, "unauthorized"), (400, "malformed")]
)
async def test_a_renewal_is_ordered_without_replaces_if_the_ca_refuses_that(
    boulder: Boulder, status: int, code: str
) -> None:
    boulder.failures["newOrder"] = [_problem(status, code)]
    assert await AcmeClient(acme_entry(), KEY).order(KEY, self_signed(KEY)) == "the chain"
    assert ["replaces" in order for order in boulder.orders] == [True, False]


async def test_a_long_link_in_an_error_stays_whole(boulder: Boulder) -> None:
    link = "https://portal.letsencrypt.org/sfe/v1/unpause?jwt=" + "e" * 300
    boulder.failures["newOrder"] = [_problem(403, "rateLimited", f"{'paused ' * 30}{link}")]
    assert link in str(await _failure())
