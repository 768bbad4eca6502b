"""Every way a handshake fails has its type and says what to do."""

import asyncio
import ssl
from collections.abc import Awaitable
from contextlib import nullcontext
from copy import replace
from pathlib import Path
from typing import Any

import pytest

from proconsul.net import tls_config
from proconsul.net.host_names import name_matches
from proconsul.net.tls import TlsStream, client_handshake, server_handshake
from proconsul.net.tls_config import TlsConfig, TlsContexts
from proconsul.net.tls_errors import (
    TlsAlpnError,
    TlsClientCertificateError,
    TlsEofError,
    TlsError,
    TlsExpiredError,
    TlsNameError,
    TlsProtocolError,
    TlsTimeoutError,
    TlsUnknownAuthorityError,
)
from proconsul.net.trust import client_context
from proconsul.util.errors import ConfigError
from tests.support.certs import CertificateFiles, TestAuthority
from tests.support.memory_stream import memory_pair

pytestmark = pytest.mark.deadline(20)


ALPN = ("consul/raft", "consul/rpc-multi")


def contexts(files: CertificateFiles, **settings: object) -> TlsContexts:
    config = TlsConfig(ca_file=files.ca, cert_file=files.certificate, key_file=files.key)
    return TlsContexts(replace(config, **settings))


async def _outcome(work: Awaitable[TlsStream]) -> TlsStream | TlsError:
    try:
        return await work
    except TlsError as error:
        return error


async def later(client: TlsStream | TlsError) -> TlsError:
    """What a client learns of a server that refuses it.

    In TLS 1.3 the handshake has ended for the client when the server verifies its certificate: the refusal
    comes immediately or on the first read.
    """
    if isinstance(client, TlsError):
        return client
    with pytest.raises(TlsError) as raised:
        await client.read()
    with pytest.raises(TlsError):
        await client.write(b"x")
    return raised.value


async def shake(
    server: TlsContexts,
    client: TlsContexts,
    *,
    name: str = "s1.server.dc1.consul",
    alpn: str = "consul/rpc-multi",
) -> tuple[TlsStream | TlsError, TlsStream | TlsError]:
    """(client's, server's) outcome of a native TLS handshake."""
    near, far = memory_pair()
    deadline = asyncio.get_running_loop().time() + 5
    async with asyncio.TaskGroup() as group:
        accepting = group.create_task(
            _outcome(
                server_handshake(
                    far,
                    server.server(client_certificate=True, alpn=ALPN),
                    deadline=deadline,
                    alpn=True,
                )
            )
        )
        dialling = group.create_task(
            _outcome(
                client_handshake(
                    near,
                    client.client(alpn=alpn),
                    deadline=deadline,
                    server_name=name,
                    needed_name=name,
                    alpn=alpn,
                )
            )
        )
    return dialling.result(), accepting.result()


@pytest.fixture
def authority(tmp_path: Path) -> TestAuthority:
    return TestAuthority(tmp_path)


async def test_both_sides_know_who_the_other_is(authority: TestAuthority) -> None:
    one = authority.server("s1", "dc1")
    two = authority.server("s2", "dc2")
    client, server = await shake(contexts(one), contexts(two))
    assert isinstance(client, TlsStream)
    assert isinstance(server, TlsStream)
    assert client.peer.dns_names[0] == "s1.server.dc1.consul"
    assert server.peer.dns_names == ("s2.server.dc2.consul", "server.dc2.consul", "localhost")
    assert server.peer.server_name == "s1.server.dc1.consul"
    assert client.peer.alpn == server.peer.alpn == "consul/rpc-multi"
    assert client.peer.tls
    assert len(server.peer.certificate_id) == 64
    assert server.peer.certificate_id != client.peer.certificate_id


async def test_wrong_name_prints_needed_and_offered(authority: TestAuthority) -> None:
    files = authority.server("s1", "dc1")
    client, _ = await shake(contexts(files), contexts(files), name="s9.server.dc1.consul")
    assert isinstance(client, TlsNameError)
    assert client.needed == "s9.server.dc1.consul"
    assert "s1.server.dc1.consul" in client.offered
    assert "s9.server.dc1.consul" in str(client)
    assert "s1.server.dc1.consul" in str(client)


async def test_servers_certificate_of_an_unknown_authority(
    authority: TestAuthority, tmp_path: Path
) -> None:
    foreign = TestAuthority(tmp_path, "other").server("s1", "dc1")
    ours = contexts(authority.server("s2", "dc2"))
    client, server = await shake(contexts(foreign), ours)
    assert isinstance(client, TlsUnknownAuthorityError)
    assert isinstance(server, TlsUnknownAuthorityError)


async def test_clients_certificate_of_an_unknown_authority(
    authority: TestAuthority, tmp_path: Path
) -> None:
    foreign = TestAuthority(tmp_path, "other").server("s2", "dc2")
    server_contexts = contexts(authority.server("s1", "dc1"))
    client, server = await shake(server_contexts, contexts(foreign, ca_file=authority.ca_file))
    assert isinstance(server, TlsUnknownAuthorityError)
    assert isinstance(await later(client), TlsUnknownAuthorityError)


async def test_expired(authority: TestAuthority) -> None:
    good = authority.server("s2", "dc2")
    bad = authority.server("s1", "dc1", expired=True)
    client, _ = await shake(contexts(bad), contexts(good))
    assert isinstance(client, TlsExpiredError)
    _, server = await shake(contexts(good), contexts(bad), name="s2.server.dc2.consul")
    assert isinstance(server, TlsExpiredError)


async def test_no_client_certificate(authority: TestAuthority) -> None:
    server_contexts = contexts(authority.server("s1", "dc1"))
    bare = TlsContexts(TlsConfig(ca_file=authority.ca_file))
    client, server = await shake(server_contexts, bare)
    assert isinstance(server, TlsClientCertificateError)
    assert isinstance(await later(client), TlsClientCertificateError)


async def test_no_common_application_protocol(authority: TestAuthority) -> None:
    both = contexts(authority.server("s1", "dc1"))
    client, server = await shake(both, both, alpn="consul/unknown")
    assert isinstance(client, TlsAlpnError)
    assert isinstance(server, TlsAlpnError)


async def test_a_server_that_ignores_the_needed_protocols_never_completes_its_handshake(
    authority: TestAuthority,
) -> None:
    both = contexts(authority.server("s1", "dc1"))
    near, far = memory_pair()
    deadline = asyncio.get_running_loop().time() + 60
    accepting = server_handshake(far, both.server(client_certificate=True), deadline=deadline)
    dialling = client_handshake(near, both.client(alpn="a"), deadline=deadline, needed_alpns=["a"])
    client, server = await asyncio.gather(_outcome(dialling), _outcome(accepting))
    assert isinstance(client, TlsAlpnError)
    assert isinstance(server, TlsError)


async def test_end_before_server_hello(authority: TestAuthority) -> None:
    near, far = memory_pair()
    await far.write_eof()
    context = contexts(authority.server("s1", "dc1")).client()
    with pytest.raises(TlsEofError) as raised:
        await client_handshake(
            near, context, deadline=asyncio.get_running_loop().time() + 5, server_name="a.b"
        )
    assert raised.value.before_server_hello


async def test_a_peer_that_says_nothing_times_out(authority: TestAuthority) -> None:
    near, _far = memory_pair()
    context = contexts(authority.server("s1", "dc1")).client()
    with pytest.raises(TlsTimeoutError):
        await client_handshake(near, context, deadline=asyncio.get_running_loop().time() + 0.05)


async def test_a_peer_that_speaks_something_else(authority: TestAuthority) -> None:
    near, far = memory_pair()
    await far.write(b"HTTP/1.1 400 Bad Request\r\n\r\n")
    context = contexts(authority.server("s1", "dc1")).client()
    with pytest.raises(TlsProtocolError):
        await client_handshake(near, context, deadline=asyncio.get_running_loop().time() + 5)


async def test_an_end_without_close_notify_is_an_error(authority: TestAuthority) -> None:
    files = authority.server("s1", "dc1")
    client, server = await shake(contexts(files), contexts(files))
    assert isinstance(client, TlsStream)
    assert isinstance(server, TlsStream)
    await client.write(b"half a mess")
    await client._lower.write_eof()
    assert await server.read() == b"half a mess"
    with pytest.raises(TlsEofError):
        await server.read()


async def test_certificates_in_memory(authority: TestAuthority) -> None:
    files = authority.server("s1", "dc1")
    config = TlsConfig(
        ca_pems=(Path(files.ca).read_text(),),
        cert_pem=Path(files.certificate).read_text(),
        key_pem=Path(files.key).read_text(),
    )
    assert "PRIVATE" not in repr(config)
    client, _ = await shake(TlsContexts(config), contexts(files))
    assert isinstance(client, TlsStream)


@pytest.mark.parametrize(
    ("settings", "text"),
    [
        ({"ca_file": "/nonexistent.pem"}, "ca_file: cannot read /nonexistent.pem"),
        ({"min_version": "tls99"}, "tls_min_version"),
        ({"ca_file": "", "verify_outgoing": True}, "verify_outgoing set"),
        ({"cert_file": "", "verify_incoming": True}, "no Cert/Key pair"),
    ],
)
def test_bad_settings_are_explained(
    authority: TestAuthority, settings: dict[str, object], text: str
) -> None:
    files = authority.server("s1", "dc1")
    with pytest.raises(ConfigError, match=text):
        contexts(files, **settings)


async def test_replaced_files_are_shown_from_the_reload_on(authority: TestAuthority) -> None:
    old = authority.server("s1", "dc1")
    new = authority.server("s2", "dc1")
    before = Path(old.certificate).read_text()
    after = Path(new.certificate).read_text()
    known = contexts(old)
    dialler = contexts(new)

    async def is_shown(pem: str) -> bool:
        client, _ = await shake(known, dialler, name="server.dc1.consul")
        assert isinstance(client, TlsStream)
        assert client._ssl.getpeercert(binary_form=True) == ssl.PEM_cert_to_DER_cert(pem)
        return known.certificate_pem == pem

    Path(old.certificate).write_text(after)  # half of the pair: not yet of any use
    assert await is_shown(before)
    with pytest.raises(ConfigError, match="cannot use cert_file"):
        known.reload(known.config)
    assert await is_shown(before)
    Path(old.key).write_text(Path(new.key).read_text())
    known.reload(known.config)
    assert await is_shown(after)


@pytest.mark.parametrize(
    ("damaged", "keep", "problem"),
    [
        ("ca", 0, "cannot use ca_file .*still being written"),
        ("ca", 0.5, "cannot use ca_file .*still being written"),
        ("certificate", 0, "cannot use cert_file .*still being written"),
        ("certificate", 0.5, "cannot use cert_file .*still being written"),
        ("key", 0.5, "cannot use cert_file .*key_file .*still being written"),
    ],
)
def test_a_file_that_is_half_written_is_named_and_changes_nothing(
    authority: TestAuthority, damaged: str, keep: float, problem: str
) -> None:
    files = authority.server("s1", "dc1")
    known = contexts(files)
    path = Path(getattr(files, damaged))
    text = path.read_text()
    path.write_text(text[: int(len(text) * keep)])
    shown = known.client()
    with pytest.raises(ConfigError, match=problem):
        known.reload(known.config)
    assert known.client() is shown


def test_another_ones_key_is_named_as_such(authority: TestAuthority) -> None:
    files = authority.server("s1", "dc1")
    other = authority.server("s2", "dc1")
    with pytest.raises(ConfigError, match="the key does not belong to the certificate"):
        contexts(files, key_file=other.key)


@pytest.mark.parametrize("name", ["other", "ca"])
async def test_certificates_of_both_cas_are_accepted_while_one_replaces_the_other(
    authority: TestAuthority, tmp_path: Path, name: str
) -> None:
    (tmp_path / "new").mkdir()
    successor = TestAuthority(tmp_path / "new", name)
    both = tmp_path / "both.pem"
    both.write_text(Path(authority.ca_file).read_text() + Path(successor.ca_file).read_text())
    old, new = (
        contexts(issuer.server("s1", "dc1"), ca_file=str(both)) for issuer in (authority, successor)
    )
    ends = [*await shake(old, new), *await shake(new, old)]
    if name == "other":
        assert all(isinstance(end, TlsStream) for end in ends), ends
    else:  # OpenSSL looks for issuers by name, and these have no key identifiers
        assert any("give the new one another name" in str(end) for end in ends)


def test_a_working_certificate_is_not_replaced_by_one_that_has_expired(
    authority: TestAuthority,
) -> None:
    files = authority.server("s1", "dc1")
    ended = authority.server("s1", "dc1", expired=True)
    known = contexts(files)
    with pytest.raises(ConfigError, match=r"ended on .* The one in use stays"):
        known.reload(replace(known.config, cert_file=ended.certificate, key_file=ended.key))
    assert known.certificate_pem == Path(files.certificate).read_text()


async def test_reload_changes_what_is_verified(authority: TestAuthority, tmp_path: Path) -> None:
    other = TestAuthority(tmp_path, "other").server("s2", "dc2")
    server_contexts = contexts(authority.server("s1", "dc1"))
    client_contexts = contexts(other, ca_file=authority.ca_file)
    _, server = await shake(server_contexts, client_contexts)
    assert isinstance(server, TlsUnknownAuthorityError)
    server_contexts.reload(replace(server_contexts.config, ca_file=other.ca))
    _, server = await shake(server_contexts, client_contexts)
    assert isinstance(server, TlsStream)


@pytest.mark.parametrize(
    ("needed", "offered", "expected"),
    [
        ("server.dc1.consul", ["server.dc1.consul"], True),
        ("Server.DC1.consul.", ["server.dc1.consul"], True),
        ("s1.server.dc1.consul", ["*.server.dc1.consul"], True),
        ("a.s1.server.dc1.consul", ["*.server.dc1.consul"], False),
        ("server.dc1.consul", ["*.server.dc1.consul"], False),
        ("server.dc2.consul", ["server.dc1.consul", "localhost"], False),
        ("localhost", ["*."], False),
        ("k.consul", ["\N{KELVIN SIGN}.consul"], False),
        ("server.dc1.consul", [], False),
    ],
)
def test_names(needed: str, offered: list[str], expected: bool) -> None:
    assert name_matches(needed, offered) is expected


@pytest.mark.parametrize(
    ("host", "is_valid"),
    [
        ("web.example", True),
        ("192.0.2.1", True),
        ("db.example", False),
        ("192.0.2.2", False),
        (None, False),
    ],
)
def test_a_client_accepts_only_a_certificate_for_the_host_that_it_has_dialled(
    tmp_path: Path, host: str | None, is_valid: bool
) -> None:
    files = TestAuthority(tmp_path).issue("web", ["web.example", "192.0.2.1"])
    serving = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    serving.load_cert_chain(files.certificate, files.key)
    to_client = ssl.MemoryBIO()
    to_server = ssl.MemoryBIO()
    server = serving.wrap_bio(to_server, to_client, server_side=True)
    dialling = client_context([Path(files.ca).read_text(encoding="ascii")])
    client = dialling.wrap_bio(to_client, to_server, server_hostname=host)
    for side in (client, server):
        with pytest.raises(ssl.SSLWantReadError):
            side.do_handshake()
    refused = pytest.raises(ssl.SSLCertVerificationError, match="Hostname mismatch")
    with nullcontext() if is_valid else refused:
        client.do_handshake()


def test_a_context_that_is_built_during_a_reload_is_not_kept(
    authority: TestAuthority, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Two threads ask for contexts: one of them once went on with a certificate that was replaced."""
    known = TlsContexts(TlsConfig(ca_file=authority.ca_file))
    built = tls_config._build

    def while_reloading(*arguments: Any, **options: Any) -> ssl.SSLContext:
        monkeypatch.setattr(tls_config, "_build", built)
        old = built(*arguments, **options)
        known.reload(known.config)
        return old

    monkeypatch.setattr(tls_config, "_build", while_reloading)
    assert known.client() is not known.client()
    assert known.client() is known.client()


def test_clients_cannot_be_verified_without_a_ca() -> None:
    with pytest.raises(ConfigError, match="verify_incoming set, and no CA"):
        TlsContexts(TlsConfig(verify_incoming=True))


async def test_a_damaged_ca_from_auto_encrypt_changes_nothing(tmp_path: Path) -> None:
    tls = contexts(TestAuthority(tmp_path).server("s1", "dc1"))
    with pytest.raises(ConfigError, match="CA certificate"):
        tls.update_auto(tls_config.AutoTls(ca_pems=("damaged",)))
    assert tls.auto == tls_config.AutoTls()
    ends = await shake(tls, tls)
    assert all(isinstance(end, TlsStream) for end in ends)
