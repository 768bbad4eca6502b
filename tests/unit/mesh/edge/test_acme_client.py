"""The ACME client against responses that Pebble never gives."""

from __future__ import annotations

import asyncio
import json
import time
from email.utils import formatdate

import pytest

from proconsul.mesh.edge.acme import client, transport
from proconsul.mesh.edge.acme.client import AcmeClient
from proconsul.mesh.edge.acme.schedule import OrderError
from proconsul.net.http.client import ClientResponse
from proconsul.pki.agent_ca import new_key
from proconsul.util.gourl import Url
from tests.unit.mesh.edge.acme_support import acme_entry, self_signed

Responses = dict[str, ClientResponse]
KEY = new_key()


def _response(status: int, body: object, *headers: tuple[bytes, str]) -> ClientResponse:
    return ClientResponse(status, "", "", json.dumps(body).encode(), headers=headers)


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
