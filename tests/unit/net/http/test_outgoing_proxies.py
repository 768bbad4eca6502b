"""Outgoing requests use `HTTP_PROXY`, `HTTPS_PROXY` and `NO_PROXY` as Go's do."""

import socket
import ssl
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest

from proconsul.agent.checks.network import ProbeError, http_probe
from proconsul.client import ApiCall, ApiError, Client, ConnectionSettings
from proconsul.net import trust
from proconsul.util.gourl import parse_url, proxy_for
from tests.support.blocking import run_blocking
from tests.support.certs import CertificateFiles, TestAuthority
from tests.support.client_flavours import open_client

OK = b"HTTP/1.1 200 OK\r\n\r\n"


@pytest.mark.parametrize(
    ("host", "no_proxy", "is_direct"),
    [
        ("localhost", "", True),
        ("127.9.0.1", "", True),
        ("[::1]", "", True),
        ("a.test.", "", False),
        ("a.test", "*", True),
        ("a.test", "x, A.test", True),
        ("b.a.test", "a.test", True),
        ("b.a.test", "*.a.test:80", True),
        ("ba.test", "a.test", False),
        ("a.test", ".a.test", False),
        ("a.test", "a.test:81", False),
        ("192.0.2.1", "192.0.2.0/24", True),
        ("192.0.2.1:81", "192.0.2.1:81", True),
        ("192.0.2.1", "2.1", False),
    ],
)
def test_some_hosts_are_reached_directly(host: str, no_proxy: str, is_direct: bool) -> None:
    environment = {"http_proxy": "proxy:3128", "NO_PROXY": no_proxy}
    assert (proxy_for(parse_url(f"http://{host}"), environment) is None) == is_direct


def test_an_unsupported_proxy_is_not_bypassed() -> None:
    with pytest.raises(ValueError, match="HTTPS_PROXY must be an http:// URL"):
        proxy_for(parse_url("https://a.test"), {"HTTPS_PROXY": "socks5://proxy"})


@pytest.fixture
def files(tmp_path: Path) -> CertificateFiles:
    return TestAuthority(tmp_path).issue("target", ["a.test"])


@contextmanager
def proxy(files: CertificateFiles, tunnel_response: bytes = OK) -> Iterator[list[bytes]]:
    """Serves one connection as the proxy and its target. Yields the requests."""
    requests: list[bytes] = []

    def serve() -> None:
        with listener.accept()[0] as plain, suppress(OSError):
            requests.append(plain.recv(9999))
            if not requests[0].startswith(b"CONNECT"):
                plain.sendall(OK + b"7")
                return
            plain.sendall(tunnel_response)
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            context.load_cert_chain(files.certificate, files.key)
            with context.wrap_socket(plain, server_side=True) as secure:
                requests.append(secure.recv(9999))
                secure.sendall(b"HTTP/1.1 200 OK\r\nContent-Length: 1\r\n\r\n7")
                secure.recv(1)

    with (
        socket.create_server(("127.0.0.1", 0)) as listener,
        ThreadPoolExecutor() as pool,
        pytest.MonkeyPatch.context() as patch,
    ):
        listener.settimeout(20)
        for name in ("HTTP_PROXY", "HTTPS_PROXY"):
            patch.setenv(name, f"http://u:p@127.0.0.1:{listener.getsockname()[1]}")
        patch.setenv("NO_PROXY", "other.test")
        pool.submit(serve)
        yield requests


def check(scheme: str, files: CertificateFiles) -> int:
    context = trust.client_context([Path(files.ca).read_text()])
    return int(run_blocking(http_probe(f"{scheme}://a.test/x", context=context)).body)


def command(scheme: str, files: CertificateFiles) -> int:
    return int(
        Client(ConnectionSettings("a.test", scheme, ca_file=files.ca)).execute(ApiCall("GET", "/x"))
    )


def async_client(scheme: str, files: CertificateFiles) -> int:
    with open_client("async", f"{scheme}://a.test", ca_file=files.ca) as client:
        return int(client.execute(ApiCall("GET", "/x")))


@pytest.mark.parametrize("send", [check, command, async_client])
@pytest.mark.parametrize(
    ("scheme", "first"), [("http", b"GET http://a.test/x "), ("https", b"CONNECT a.test:443 ")]
)
def test_only_the_proxy_gets_its_credentials(
    send: Callable[..., int], scheme: str, first: bytes, files: CertificateFiles
) -> None:
    with proxy(files) as requests:
        assert send(scheme, files) == 7
    assert requests[0].startswith(first)
    assert b"Proxy-Authorization: Basic dTpw\r\n" in requests[0]
    assert b"dTpw" not in b"".join(requests[1:])
    assert b"Host: a.test\r\n" in requests[-1]


@pytest.mark.parametrize(
    ("response", "problem"),
    [(b"HTTP/1.1 407 Who\r\n\r\n", "407"), (OK + OK + b"8", "before the TLS handshake")],
)
def test_a_proxy_cannot_respond_for_its_target(
    response: bytes, problem: str, files: CertificateFiles
) -> None:
    with proxy(files, response), pytest.raises(ProbeError, match=f"NO_PROXY.*{problem}"):
        check("https", files)
    with proxy(files, response), pytest.raises(ApiError, match=problem):
        async_client("https", files)
