"""Tunnels through an HTTP proxy, and the names of its faults."""

import asyncio
import base64
from collections.abc import AsyncIterator
from contextlib import suppress
from functools import partial
from pathlib import Path

import pytest

from proconsul.net import tcp
from proconsul.net.egress import Egress
from proconsul.net.gateway_probes import responding_gateways
from proconsul.net.http_proxy import ProxyError, ProxyFault, parse_proxy, read_proxy
from proconsul.net.proxy_refusals import ProxyRefusals
from tests.support.connect_proxy import (
    FORBIDS,
    PASSED,
    TLS_ALERT,
    WANTS_PASSWORD,
    ConnectProxy,
    connect_proxy,
)

HUB = ("hq.invalid", 443)


@pytest.fixture
async def proxy() -> AsyncIterator[ConnectProxy]:
    async with connect_proxy() as running:
        yield running


def soon() -> float:
    return asyncio.get_running_loop().time() + 10


async def test_the_proxy_gets_the_unresolved_name_and_the_password(proxy: ConnectProxy) -> None:
    assert await responding_gateways([HUB], "banner", soon(), parse_proxy(proxy.url)) == [HUB]
    assert proxy.requests == [
        "CONNECT hq.invalid:443 HTTP/1.1\r\nHost: hq.invalid:443\r\n"
        "Proxy-Authorization: Basic YWRhOnMzY3JldA==\r\n\r\n"
    ]


@pytest.mark.parametrize(
    ("response", "fault", "words"),
    [
        (WANTS_PASSWORD, ProxyFault.UNAUTHORIZED, "refuses the user or the password"),
        (b"HTTP/1.1 407\r\nProxy-Authenticate: NTLM\r\n\r\n", ProxyFault.UNAUTHORIZED, "Basic"),
        (FORBIDS, ProxyFault.FORBIDDEN, "forbids the port or the host of hq.invalid:443"),
        (b"HTTP/1.1 503 s3cret\r\n\r\n", ProxyFault.TARGET_SILENT, "cannot resolve or reach"),
        (b"SSH-2.0 s3cret\r\n", ProxyFault.UNREACHABLE, "no HTTP response"),
        (PASSED, ProxyFault.DECRYPTS, "decrypts TLS"),
    ],
)
async def test_each_fault_is_named_without_the_password(
    proxy: ConnectProxy, response: bytes, fault: ProxyFault, words: str
) -> None:
    proxy.response = response
    proxy.greeting = TLS_ALERT
    with pytest.raises(ProxyError, match=words) as raised:
        await responding_gateways([HUB], "banner", soon(), parse_proxy(proxy.url))
    assert raised.value.fault is fault
    assert "s3cret" not in str(raised.value)


async def test_a_gateways_name_cannot_add_a_line_to_the_request(proxy: ConnectProxy) -> None:
    with pytest.raises(tcp.ConnectError):
        await tcp.connect(("a\r\nX-Evil: 1", 443), soon(), proxy=parse_proxy(proxy.url))
    assert not proxy.requests


@pytest.mark.parametrize(
    "url",
    [
        "http://ada:s3cret/1@proxy:3128",
        "http://ada:123#s3cret@proxy:3128",
        "http://ada:123?s3cret@proxy:3128",
        "http://ada:s3cret%@proxy:3128",
        "https://ada:s3cret@proxy:3128",
        "http://proxy:3128\nhttp://s3cret",
        "",
    ],
)
def test_a_malformed_url_is_refused_without_quoting_it(url: str) -> None:
    with pytest.raises(ValueError, match="must have the form") as raised:
        parse_proxy(url)
    assert "s3cret" not in str(raised.value)


@pytest.mark.parametrize(
    "password", ["a[b", "a]b", "[::1]", "a@b:c d", "\\^`{|}<>\"'", "\N{CARE OF}é"]
)
@pytest.mark.parametrize("host", ["proxy", "[::1]"])
def test_a_password_needs_no_other_escapes_than_the_refusal_names(password: str, host: str) -> None:
    proxy = parse_proxy(f"http://ada:{password}@{host}:3128")
    assert (proxy.host, proxy.port) == (host.strip("[]"), 3128)
    assert base64.b64decode(proxy.authorization.split()[1]).decode() == f"ada:{password}"


@pytest.mark.virtual_time
@pytest.mark.parametrize(
    ("url", "tried_at"),
    [("ada:old@proxy", [0, 15, 75, 315, 915, 1515]), ("proxy", list(range(0, 1800, 5)))],
)
async def test_a_refused_password_is_rarely_repeated(url: str, tried_at: list[int]) -> None:
    refusals = ProxyRefusals()
    seen = []
    for second in range(0, 1800, 5):
        with suppress(ProxyError), refusals.attempt(parse_proxy(url)):
            seen.append(second)
            raise ProxyError(ProxyFault.UNAUTHORIZED, "refused")
        await asyncio.sleep(5.001)
    assert seen == tried_at


async def test_a_server_repeats_the_refusal_until_it_has_a_new_password(
    proxy: ConnectProxy,
) -> None:
    url = proxy.url
    egress = Egress(lambda: parse_proxy(url))
    proxy.response = WANTS_PASSWORD
    for _ in range(3):
        with pytest.raises(tcp.ConnectError, match="refuses the user or the password"):
            await egress.connect(HUB, soon())
    assert len(proxy.requests) == 1
    proxy.response = PASSED
    url = url.replace("s3cret", "new")
    (await egress.connect(HUB, soon())).abort()


async def test_only_our_own_gateways_are_dialled_directly(
    proxy: ConnectProxy, tmp_path: Path
) -> None:
    listener = ("127.0.0.1", proxy.port)
    read = partial(read_proxy, str(file := tmp_path / "proxy"))
    (await Egress(read, lambda _: True).connect(listener, soon())).abort()
    with pytest.raises(tcp.ConnectError, match="cannot use the proxy in"):
        await Egress(read).connect(listener, soon())
    assert not proxy.requests
    file.write_text(proxy.url)
    (await Egress(read).connect(HUB, soon())).abort()
    assert len(proxy.requests) == 1
