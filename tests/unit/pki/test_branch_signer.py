"""A branch's signer of the agents' CA, as a client sees it that checks only the chain and the name."""

import ssl
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path

import pytest

from proconsul.domain.enrolment.agent_ca import AgentName, Signer
from proconsul.pki import agent_ca

NOW = datetime.now(UTC)
ROOT = agent_ca.create_root(1, NOW)


def _signer(issuer: Signer, *, is_confined: bool) -> Signer:
    key = agent_ca.new_key()
    constraints = agent_ca.branch_constraints("shop7", "consul.") if is_confined else None
    request = agent_ca.signing_request(key)
    chain = agent_ca.sign_intermediate(issuer, "shop7", request, NOW, constraints=constraints)
    return Signer(ROOT.root, "", chain, chain, key)


def _is_accepted(signer: Signer, name: AgentName, host: str, file: Path) -> bool:
    key = agent_ca.new_key()
    chain = agent_ca.sign_agent(signer, name, "consul", agent_ca.signing_request(key), NOW, 86400)
    file.write_text(chain + key)
    serving = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    serving.load_cert_chain(file)
    up = ssl.MemoryBIO()
    down = ssl.MemoryBIO()
    calling = ssl.create_default_context(cadata=ROOT.certificate)
    client = calling.wrap_bio(down, up, server_hostname=host)
    for side in (client, serving.wrap_bio(up, down, server_side=True)):
        with suppress(ssl.SSLWantReadError):
            side.do_handshake()
    try:
        client.do_handshake()
    except ssl.SSLCertVerificationError:
        return False
    return True


@pytest.mark.parametrize(
    ("name", "host", "is_own"),
    [
        (AgentName("shop7", "t1", True), "t1.server.shop7.consul", True),
        (AgentName("shop7", "c1"), "127.0.0.1", True),
        (AgentName("dc1", "s1", True), "server.dc1.consul", False),
        (AgentName("myshop7", "c1"), "client.myshop7.consul", False),
        (AgentName("shop7", "t1", True, ("10.1.0.1",)), "10.1.0.1", False),
        (AgentName("shop7", "t1", True, ("fd00::1",)), "fd00::1", False),
    ],
)
def test_a_branch_certifies_only_its_own_names_even_through_a_further_signer(
    name: AgentName, host: str, is_own: bool, tmp_path: Path
) -> None:
    file = tmp_path / "agent.pem"
    branch = _signer(ROOT, is_confined=True)
    assert _is_accepted(_signer(ROOT, is_confined=False), name, host, file)
    assert _is_accepted(branch, name, host, file) == is_own
    assert _is_accepted(_signer(branch, is_confined=False), name, host, file) == is_own
