"""A client's certificate: got from any server that issues one, shown immediately, renewed, and got anew."""

import asyncio
import random
import time
from ipaddress import ip_address
from types import SimpleNamespace
from typing import Any

import pytest
from cryptography import x509

from proconsul.app.auto_encrypt import _host
from proconsul.cluster.identity import Identity
from proconsul.domain.base import decode, encode
from proconsul.domain.mesh.ca.types import CASignRequest, SignedResponse
from proconsul.domain.options import DCSpecificRequest
from proconsul.enrolment import auto_encrypt as module
from proconsul.enrolment.auto_encrypt import AutoEncrypt, AutoEncryptSettings
from proconsul.mesh.ca.leaf import CachedLeaf
from proconsul.mesh.ca.leaf_request import LeafRequest
from proconsul.net.tls_config import AutoTls, TlsConfig, TlsContexts
from proconsul.rpc.dialer import Destination
from proconsul.util.errors import ConfigError, ProconsulError
from tests.support.authority_support import Datacenter

pytestmark = pytest.mark.deadline(20)


IDENTITY = Identity("c0", "id", "dc1", "dc1")


class Servers:
    """What the insecure calls reach: the first address never answers."""

    def __init__(self, primary: Datacenter) -> None:
        self.primary = primary
        self.requests: list[tuple[str, int]] = []
        self.refusals = 0

    async def call(self, to: Destination, method: str, body: bytes, _deadline: float) -> bytes:
        self.requests.append(to.address)
        if to.address[0] == "10.0.0.1" or self.refusals:
            self.refusals = max(0, self.refusals - 1)
            raise ProconsulError("connection refused")
        assert method == "AutoEncrypt.Sign"
        request = decode(body, CASignRequest)
        assert request.token == "agent-token"
        checked = await self.primary.signer.check(request.csr)
        return encode(
            SignedResponse(
                issued_cert=await self.primary.signer.sign(checked),
                connect_ca_roots=await self.primary.roots(DCSpecificRequest()),
                verify_server_hostname=True,
            )
        )


async def _made(days_ago: int = 0) -> tuple[AutoEncrypt, Servers, TlsContexts]:
    primary = Datacenter("dc1")
    primary.now_ns = time.time_ns() - days_ago * 86_400 * 10**9
    await primary.ca.initialize_primary()
    servers = Servers(primary)
    tls = TlsContexts(TlsConfig())

    async def addresses() -> list[tuple[str, int]]:
        return [("10.0.0.1", 8300), ("10.0.0.2", 8300)]

    settings = AutoEncryptSettings(
        IDENTITY, ("a.example",), (ip_address("10.9.8.7"),), lambda: "agent-token", addresses
    )
    return AutoEncrypt(settings, tls, servers, random.Random(1)), servers, tls  # type: ignore[arg-type]


async def test_the_certificate_comes_from_the_first_server_that_issues_one(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(module, "RETRY_S_MIN", 0.001)
    client, servers, tls = await _made()
    shown: list[AutoTls] = []
    client.on_change = shown.append
    servers.refusals = 3
    await client.obtain()
    assert servers.requests.count(("10.0.0.2", 8300)) == 2
    assert shown == [tls.auto]
    config = tls.config
    assert config.mutual_tls_capable
    assert config.use_tls
    assert config.verify_server_hostname
    names = x509.load_pem_x509_certificate(config.cert_pem.encode()).extensions
    found = names.get_extension_for_class(x509.SubjectAlternativeName).value
    assert found.get_values_for_type(x509.DNSName) == ["localhost", "a.example"]
    assert ip_address("10.9.8.7") in found.get_values_for_type(x509.IPAddress)
    tls.client()
    tls.server(client_certificate=True)
    assert config.key_pem not in repr(tls.auto)


async def test_the_certificate_is_renewed_and_got_anew_once_it_expired(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    expired = asyncio.Event()
    monkeypatch.setattr(module, "_is_invalid", lambda _pem: expired.is_set())
    client, servers, tls = await _made()
    await client.obtain()
    first = tls.auto.cert_pem
    renewed, _ = await servers.primary.leaf("stands-for-the-agent")
    responses: list[Any] = [renewed, ProconsulError("no servers"), None]
    seeded: list[int] = []

    class Leaves:
        def seed(self, request: LeafRequest, cert: Any, authorities: list[str]) -> None:
            assert (request.agent, request.token) == ("c0", "agent-token")
            assert authorities
            seeded.append(cert.modify_index)

        async def get(self, _request: LeafRequest, index: int, _wait: float) -> CachedLeaf:
            response = responses.pop(0)
            if response is None:
                await asyncio.sleep(60)
            if isinstance(response, Exception):
                expired.set()
                raise response
            assert index == seeded[0]
            return CachedLeaf(SimpleNamespace(  # type: ignore[arg-type]
                modify_index=response.modify_index, cert_pem=first,
                private_key_pem=tls.auto.key_pem,
            ), hit=False, age_s=0)  # fmt: skip

    keeping = asyncio.create_task(client.keep_certificate(Leaves()))  # type: ignore[arg-type]
    while len(seeded) < 2:  # noqa: ASYNC110
        await asyncio.sleep(0.005)
    assert tls.auto.cert_pem != first
    keeping.cancel()


@pytest.mark.parametrize(("days_ago", "is_replaced"), [(0, False), (10, True)])
async def test_only_an_expired_certificate_is_replaced_while_renewals_fail(
    days_ago: int, is_replaced: bool
) -> None:
    automatic, servers, tls = await _made(days_ago)
    await automatic.obtain()
    first = tls.auto.cert_pem
    calls: list[int] = []
    retried = asyncio.Event()
    servers.primary.now_ns = time.time_ns()

    async def fail(_request: LeafRequest, index: int, _wait: float) -> CachedLeaf:
        calls.append(index)
        if len(calls) > 1:
            retried.set()
        raise ProconsulError("no servers")

    leaves: Any = SimpleNamespace(seed=lambda *_: None, get=fail)
    keeping = asyncio.create_task(automatic.keep_certificate(leaves))
    await retried.wait()
    keeping.cancel()
    assert (tls.auto.cert_pem != first) == is_replaced


def test_an_unusable_response_changes_nothing() -> None:
    tls = TlsContexts(TlsConfig())
    with pytest.raises(ConfigError):
        tls.update_auto(AutoTls(ca_pems=("none",)))
    assert tls.auto == AutoTls()
    tls.reload(TlsConfig())


@pytest.mark.parametrize(
    ("entry", "host"),
    [
        ("10.0.0.1", "10.0.0.1"),
        ("10.0.0.1:8301", "10.0.0.1"),
        ("[::1]:8301", "::1"),
        ("::1", "::1"),
        ("name.example:8301", "name.example"),
        ("name.example", "name.example"),
    ],
)
def test_hosts_of_what_is_joined(entry: str, host: str) -> None:
    assert _host(entry) == host
