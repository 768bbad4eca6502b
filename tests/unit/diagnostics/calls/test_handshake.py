"""A handshake without a client certificate shows how far a call would get."""

from pathlib import Path

import pytest

from proconsul.diagnostics.calls import handshake
from proconsul.diagnostics.calls.handshake import Handshake, Reach, shake_hands
from tests.support.certs import TestAuthority
from tests.support.federation_support import SniGateway, TestServer, closed_port, contexts


@pytest.mark.deadline(60)
@pytest.mark.parametrize(
    ("case", "reach"),
    [
        ("valid", Reach.VERIFIED),
        ("expired", Reach.BAD_CERTIFICATE),
        ("foreign", Reach.BAD_CERTIFICATE),
        ("no route", Reach.CLOSED),
        ("no gateway", Reach.NOT_CONNECTED),
    ],
)
async def test_the_outcome_names_the_step_that_fails(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, case: str, reach: Reach
) -> None:
    monkeypatch.setattr(handshake, "HANDSHAKE_S", 30.0)
    trusted = TestAuthority(tmp_path)
    issuer = TestAuthority(tmp_path, "other") if case == "foreign" else trusted
    proxy = TestServer(contexts(issuer.server("s1", "dc2", expired=case == "expired")))
    roots = Path(trusted.ca_file).read_text(encoding="ascii")
    async with proxy.listening() as target, SniGateway({"api": target}).listening() as gateway:
        address = closed_port() if case == "no gateway" else gateway
        name = "other" if case == "no route" else "api"
        assert (await shake_hands(Handshake(address, name, roots)))[0] is reach


@pytest.mark.deadline(60)
async def test_a_proxy_that_ignores_the_named_port_does_not_serve_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(handshake, "HANDSHAKE_S", 30.0)
    authority = TestAuthority(tmp_path)
    roots = Path(authority.ca_file).read_text(encoding="ascii")
    async with TestServer(contexts(authority.server("s1", "dc2"))).listening() as address:
        request = Handshake(address, "api", roots, port_hints=("proconsul-port-502",))
        assert (await shake_hands(request)).reach is Reach.NO_PORT
