"""Which requests to outside services are repeated, and how their errors are passed on.

Kubernetes throttles with 429 and `Retry-After`, as `rest/with_retry.go` of kubernetes/client-go expects.
Vault's statuses are those of "HTTP status codes" in its API documentation.
"""

import asyncio
import json
import time
from email.utils import formatdate
from typing import Any

import pytest

from proconsul.acl.auth import kubernetes
from proconsul.domain.mesh.ca.vault_config import Mount, parse_vault
from proconsul.mesh.ca.vault_client import VaultClient, VaultError
from proconsul.net.http import json_client
from proconsul.net.http.client import ClientResponse
from proconsul.net.http.json_client import RemoteApiError, call_json
from proconsul.net.http.retry import TRANSIENT, retry_after_s
from proconsul.runtime import backoff
from proconsul.runtime.clients import BusyError
from proconsul.util.provider_errors import QUOTED_CHARS_MAX, explanation_in, quoted
from tests.support.issuer_support import Issuer

URL = "https://service.invalid/api"
VAULT = {"Address": "http://vault.invalid", "Token": "s.token", "IntermediatePKIPath": "pki"}
JWT = Issuer().sign()


def response(status: int, body: object = None, after: str = "") -> ClientResponse:
    headers = [(b"retry-after", after)] if after else []
    return ClientResponse(status, "", "", json.dumps(body or {}).encode(), headers=headers)


class Service:
    """Sends its `responses` in order, and repeats the last one."""

    def __init__(self) -> None:
        self.responses: list[ClientResponse] = []
        self.times: list[float] = []

    async def fetch(self, *_: object, **__: object) -> ClientResponse:
        self.times.append(asyncio.get_running_loop().time())
        return self.responses.pop(0) if self.responses[1:] else self.responses[0]


@pytest.fixture
def service(monkeypatch: pytest.MonkeyPatch) -> Service:
    service = Service()
    monkeypatch.setattr(json_client, "fetch", service.fetch)
    monkeypatch.setattr(kubernetes, "trusting", lambda _: None)
    return service


@pytest.mark.virtual_time
async def test_a_retry_waits_as_long_as_the_service_demands(service: Service) -> None:
    service.responses = [response(503, after="3"), response(200, [1])]
    assert await call_json(URL, list[int], retried=TRANSIENT) == [1]
    assert service.times[1] - service.times[0] == pytest.approx(3, abs=0.01)


@pytest.mark.virtual_time
@pytest.mark.parametrize(
    ("after", "retried", "attempts"),
    [
        ("1", (), 1),
        ("60", TRANSIENT, 1),
        ("4", TRANSIENT, 3),
        ("", TRANSIENT, 4),
        ("0", TRANSIENT, 4),
    ],
)
async def test_retries_need_the_callers_consent_and_end_with_the_services_error(
    service: Service, after: str, retried: Any, attempts: int
) -> None:
    service.responses = [response(503, {"message": "come back later"}, after)]
    with pytest.raises(RemoteApiError, match="status 503: come back later"):
        await call_json(URL, object, retried=retried)
    assert len(service.times) == attempts


def test_retry_after_is_seconds_or_a_date() -> None:
    date = formatdate(time.time() + 100, usegmt=True)
    assert 90 < retry_after_s(response(429, after=date)) <= 100
    assert [retry_after_s(response(429, after=value)) for value in ("7", "-1", "soon")] == [7, 0, 0]


@pytest.mark.virtual_time
async def test_a_login_outlasts_throttling_by_kubernetes(service: Service) -> None:
    cluster = kubernetes.KubernetesValidator(kubernetes.KubernetesConfig("k8s.invalid", "x", JWT))
    throttled = response(429, {"kind": "Status", "message": f"Too many requests {JWT}"}, "1")
    status = {"authenticated": True, "user": {"username": "system:serviceaccount:shop:web"}}
    review = response(201, {"status": status})
    service.responses = [throttled, review, throttled, response(200, {"metadata": {}})]
    assert (await cluster.verify(JWT, 0)).variables["serviceaccount.name"] == "web"

    service.responses = [throttled]
    with pytest.raises(BusyError, match="status 429: Too many requests <hidden>"):
        await cluster.verify(JWT, 0)


@pytest.mark.parametrize(
    ("path", "status", "is_repeated"),
    [
        ("pki/issuer/a/sign/leaf", 412, True),
        ("pki/issuer/a/sign/leaf", 502, True),
        ("pki/issuer/a/sign/leaf", 400, False),
        ("sys/mounts/pki/tune", 500, True),
        ("sys/mounts/pki", 500, False),
        ("pki/intermediate/generate/internal", 412, True),
        ("pki/intermediate/generate/internal", 500, False),
        ("pki/root/generate/internal", 503, False),
        ("auth/approle/login", 429, True),
        ("auth/approle/login", 504, False),
        ("auth/userpass/login/ada", 500, False),
    ],
)
async def test_vault_gets_a_request_again_only_if_that_is_harmless(
    service: Service, path: str, status: int, is_repeated: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(backoff, "RETRY_S_MIN", 0)
    service.responses = [response(status, {"errors": ["one", "s.token"]}), response(200)]
    vault = VaultClient(parse_vault(VAULT).access, ())
    mount, _, rest = path.partition("/")
    if is_repeated:
        await vault.call(Mount(path=mount, namespace=""), rest, {})
    else:
        with pytest.raises(VaultError, match=f"status {status}: one; <hidden>"):
            await vault.call(Mount(path=mount, namespace=""), rest, {})
    assert len(service.times) == 1 + is_repeated


@pytest.mark.parametrize(
    ("body", "expected"),
    [
        ('{"error": "invalid_client", "error_description": "expired\\r\\nTrace"}', "expired Trace"),
        ('{"error": {"code": 403, "message": "no \\u001b[2J"}}', "no ?[2J"),
        (
            "<Error><Code>Denied</Code><Message>for a%2Fsecret</Message></Error>",
            "Denied: for <hidden>",
        ),
        ("<h1>Bad Gateway</h1>", "Bad Gateway"),
        ("x" * (QUOTED_CHARS_MAX - 4) + "a/secret", "x" * (QUOTED_CHARS_MAX - 4) + "<hid ..."),
    ],
    ids=["OAuth", "Google", "XML", "HTML", "long"],
)
def test_an_error_becomes_one_line_without_secrets(body: str, expected: str) -> None:
    assert quoted(explanation_in(body), ["a/secret"]) == expected
