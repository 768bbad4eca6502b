"""What becomes of clouds' refusals, garbage and silence: one clear line, no secret, no thread that
holds anything up."""

import asyncio
import json
import threading
from pathlib import Path
from typing import Any

import pytest

from proconsul.cluster.discovery.args import describe
from proconsul.cluster.discovery.cloud import base
from proconsul.cluster.discovery.provider import DiscoveryError
from proconsul.cluster.discovery.resolver import Discover, default_providers
from tests.support.cloud_standin import Api, ApiResponse, Query, as_json, discover

SECRET = "s3cr3t+/="
HELD_S = 15.0
"""How long an API keeps its response back from a caller that does not give up."""

ENTRIES = {
    "aliyun": f'region=r tag_key=a tag_value=b access_key_id=x access_key_secret="{SECRET}"',
    "aws": f'region=eu-west-1 tag_key=a tag_value=b access_key_id=x secret_access_key="{SECRET}"',
    "azure": 'tenant_id=t client_id=c subscription_id=s tag_name=a tag_value=b '
    f'secret_access_key="{SECRET}"',
    "digitalocean": f'tag_name=gw api_token="{SECRET}"',
    "linode": f'tag_name=gw api_token="{SECRET}"',
    "os": f'user_name=me password="{SECRET}" project_name=p tag_key=a tag_value=b auth_url=URL',
    "packet": f'project=p auth_token="{SECRET}"',
    "scaleway": f'organization=o tag_name=gw token="{SECRET}"',
}  # fmt: skip

REFUSAL = json.dumps(
    {
        "message": f"no {SECRET}", "error": {"code": "Bad", "message": f"no {SECRET}"},
        "errors": [{"reason": f"no {SECRET}"}],
    }
)  # fmt: skip

RESPONSES: dict[str, ApiResponse] = {
    "401": (401, "application/json", REFUSAL),
    "403": (403, "application/json", REFUSAL),
    "429": (429, "application/json", REFUSAL),
    "500": (500, "application/json", REFUSAL),
    "502 of a proxy": (502, "text/html", f"<html><h1>Bad Gateway {SECRET}</h1>{'x' * 5000}"),
    "no body": (503, "text/plain", ""),
    "XML": (
        403,
        "text/xml",
        "<Response><Errors><Error><Code>UnauthorizedOperation</Code>\n<Message>You are not"
        f" authorized: {SECRET}</Message></Error></Errors></Response>",
    ),
    "garbage": (200, "application/json", f"\x00{{{{ {SECRET}"),
    "other JSON": (200, "application/json", '["a", 1]'),
    "other document": (200, "application/json", '{"a": {"b": null}}'),
    "other XML": (200, "text/xml", "<a xmlns='urn:x'><b/></a>"),
}


@pytest.mark.ci
@pytest.mark.parametrize("name", sorted(ENTRIES))
@pytest.mark.parametrize("kind", sorted(RESPONSES))
def test_every_refusal_is_one_line_without_secrets(name: str, kind: str) -> None:
    with Api(lambda *_: RESPONSES[kind]).serving() as url:
        entry = f"provider={name} {ENTRIES[name]} endpoint={url}".replace("URL", url)
        try:
            assert discover(entry) == []
            assert (name, kind) == ("linode", "other document"), "libcloud takes it for empty"
        except DiscoveryError as error:
            text = str(error)
        else:
            return
    assert text.startswith(f"discover-{name}: ")
    assert len(text) > len(f"discover-{name}: ") + 5
    assert len(text) < 800
    assert text.isprintable()
    assert SECRET not in text
    assert "s3cr3t" not in text
    assert " at 0x" not in text, "the same failure has the same text: it is logged when it changes"
    status = RESPONSES[kind][0]
    if status != 200:
        assert f"HTTP status {status}" in text
    if kind == "403":
        assert "no <hidden>" in text


def test_a_google_token_endpoint_that_refuses(tmp_path: Path) -> None:
    path = tmp_path / "key.json"
    path.write_text('{"client_email": "a", "private_key": "none"}')
    with pytest.raises(DiscoveryError, match="discover-gce: ") as caught:
        discover(f"provider=gce project_name=p tag_value=a credentials_file={path}")
    assert "\n" not in str(caught.value)


def test_an_api_that_is_slow(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(base, "REQUEST_S_MAX", 0.2)

    given_up = threading.Event()

    def respond(_path: str, _query: Query, _body: Any) -> ApiResponse:
        given_up.wait(HELD_S)
        return as_json({})

    with Api(respond).serving() as url:
        with pytest.raises(DiscoveryError, match=r"(?i)timed out"):
            discover(f"provider=linode tag_name=gw api_token=t0k3n endpoint={url}")
        given_up.set()


@pytest.mark.deadline(60)
async def test_calls_that_hang_are_counted_and_left_behind(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(base, "REQUEST_S_MAX", 2 * HELD_S)
    loop_has_ended = threading.Event()
    waited_for: list[str] = []
    arrived = threading.Semaphore(0)

    def respond(path: str, _query: Query, _body: Any) -> ApiResponse:
        arrived.release()
        if not loop_has_ended.wait(HELD_S):
            waited_for.append(path)
        return as_json({})

    with Api(respond).serving() as url:
        entry = f"provider=linode tag_name=gw api_token=t0k3n endpoint={url}"
        discovering = Discover(default_providers())
        for _ in range(base.CALLS_MAX):
            call = asyncio.create_task(discovering.addrs(entry))
            # A call that is cancelled before its thread starts is dropped, and does not count.
            assert await asyncio.to_thread(arrived.acquire, timeout=HELD_S)
            call.cancel()
            await asyncio.wait([call])
        with pytest.raises(DiscoveryError, match="8 earlier calls have not been answered"):
            await discovering.addrs(entry)
        loop_has_ended.set()
        assert not waited_for, "the end of the loop waits for no thread"


def test_values_of_misspelt_secrets_are_hidden() -> None:
    text = describe("provider=aws secret_acces_key=s3cr3t Password=x api_tokens=y tag_key=role")
    assert "s3cr3t" not in text
    assert text.count("<hidden>") == 3
    assert "tag_key=role" in text
