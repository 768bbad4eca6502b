"""Secrets in the wrong place do not reach the log."""

from unittest.mock import Mock
from urllib.parse import quote

import pytest

from proconsul.domain.errors import NoPathToDatacenterError
from proconsul.interfaces.http.request_log import failed_request
from proconsul.net.http import Request
from proconsul.rpc import methods
from proconsul.rpc.routing.cross_dc import CrossDatacenter
from proconsul.telemetry.metrics import Metrics
from proconsul.util.redact import redact_credentials

SECRET = "b6bfaf36-b8be-453e-b935-e5af3dd41b57"


@pytest.mark.parametrize("secret", [SECRET, "a-configured-root-phrase"])
async def test_a_secret_sent_as_the_datacenter_is_not_logged(
    secret: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("proconsul.rpc.routing.cross_dc.log", log := Mock())
    peers = Mock(servers=lambda _: [], knows_datacenter=lambda _: False)
    with pytest.raises(NoPathToDatacenterError):
        await CrossDatacenter(peers, Metrics()).send(methods.KVS_GET, secret, None, b"")
    assert log.warning.call_args.args[-1] == "<hidden>"
    assert secret not in failed_request(
        Request("GET", f"/v1/kv/a?dc={secret}".encode(), ("", 0)), ""
    )


@pytest.mark.parametrize("target", ["/v1/kv/a?ns=", "/v1/kv/a?", "/v1/acl/policy/"])
def test_a_failed_request_shows_no_uuid(target: str) -> None:
    request = Request("GET", (target + SECRET).encode(), ("", 0))
    assert SECRET not in failed_request(request, f"invalid: {SECRET}")


@pytest.mark.parametrize(
    ("target", "secret", "is_known"),
    [
        *((place, "root phrase/1=", True) for place in ("/v1/kv/", "/v1/x?ns=", "/v1/x?")),
        *((f"/v1/acl/{kind}/", "phrase", False) for kind in ("token", "policy", "role")),
        ("/v1/x?token=", "root phrase", False),
        ("/v1/x?dc=", "a-configured-root-phrase", False),
        ("/v1/health/service/", "9f86d081884c7d659a2feaa0c55ad015", False),
    ],
)
def test_a_failed_request_shows_no_other_secret(
    target: str, secret: str, *, is_known: bool
) -> None:
    request = Request("GET", (target + quote(secret, "/=")).encode(), ("", 0))
    line = failed_request(request, f"no {secret}", lambda word: is_known and word == secret)
    assert line == f'Request error: method=GET url={target}<hidden> from=@ error="no <hidden>"'


def test_credentials_in_urls_are_hidden() -> None:
    shown = redact_credentials('Get "http://user:p@ss@host:1/a?token=abc&b=1": refused')
    assert shown == 'Get "http://user:<hidden>@host:1/a?token=<hidden>&b=1": refused'


def test_the_password_of_a_user_with_an_email_address_is_hidden() -> None:
    assert redact_credentials("http://a@b.org:pw@host/") == "http://a@b.org:<hidden>@host/"
    assert redact_credentials("http://user@host:80/a@b") == "http://user@host:80/a@b"
