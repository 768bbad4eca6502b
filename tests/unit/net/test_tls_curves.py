"""`tls_ecdh_curves` decides the handshakes of each port."""

import ssl
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest

from proconsul.app.secure_ports import grpc_context, https_context
from proconsul.config.tls import tls_config
from proconsul.net import curves, trust
from proconsul.net.tls_config import TlsContexts
from proconsul.settings.agent import AgentConfig
from proconsul.util.errors import ConfigError
from tests.support.certs import TestAuthority
from tests.unit.app.test_settings_take_effect import configured

CLASSICAL = ("X25519", "P-256", "P-384", "P-521")


@pytest.fixture
def files(tmp_path: Path) -> str:
    own = TestAuthority(tmp_path).server("s1", "dc1")
    return f'ca_file = "{own.ca}" cert_file = "{own.certificate}" key_file = "{own.key}"'


def with_curves(files: str, **sections: str) -> AgentConfig:
    blocks = (f'{name} {{ tls_ecdh_curves = "{text}" }}' for name, text in sections.items())
    return configured(f"{files} tls {{ {' '.join(blocks)} }}")


def connects(client: ssl.SSLContext, server: ssl.SSLContext) -> bool:
    there = ssl.MemoryBIO()
    back = ssl.MemoryBIO()
    ends = client.wrap_bio(back, there), server.wrap_bio(there, back, server_side=True)
    try:
        for end in ends * 3:
            with suppress(ssl.SSLWantReadError):
                end.do_handshake()
    except ssl.SSLError:
        return False
    return all(end.version() for end in ends)


def accepted(server: ssl.SSLContext) -> Iterator[str]:
    for curve in CLASSICAL:
        if connects(trust.client_context(verify=False, curves=[curve]), server):
            yield curve


def test_each_port_accepts_exactly_its_curves(files: str) -> None:
    config = with_curves(files, defaults="x25519, P384", https="X25519", grpc="P-256,P-521")
    between_agents = TlsContexts(tls_config(config))
    assert [*accepted(between_agents.server(client_certificate=False))] == ["X25519", "P-384"]
    assert [*accepted(https_context(config.tls_https))] == ["X25519"]
    assert [*accepted(grpc_context(config.tls_grpc))] == ["P-256", "P-521"]
    assert connects(between_agents.client(), https_context(config.tls_https))
    assert not connects(between_agents.client(), grpc_context(config.tls_grpc))
    assert (*accepted(https_context(configured(files).tls_https)),) == CLASSICAL


def test_a_curve_that_openssl_lacks_stops_the_agent_only_if_no_other_is_named(
    files: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(curves, "_is_available", CLASSICAL.__contains__)
    config = with_curves(files, defaults="X25519MLKEM768,X25519")
    assert [*accepted(https_context(config.tls_https))] == ["X25519"]
    with pytest.raises(ConfigError, match="cannot use X25519MLKEM768"):
        with_curves(files, https="X25519MLKEM768")
    with pytest.raises(ConfigError, match="unsupported curve P-224"):
        with_curves(files, defaults="P-256,P-224")
