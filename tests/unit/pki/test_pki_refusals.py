"""Certificates, keys and names that the CAs of the mesh and of the agents refuse."""

from datetime import UTC, datetime, timedelta
from ipaddress import ip_network
from typing import Any

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, rsa

from proconsul.domain.enrolment.agent_ca import AgentName, SignedRequest, Trust
from proconsul.domain.mesh.ca.spiffe import SigningId
from proconsul.pki import agent_ca, agent_proofs, certificates, certs
from proconsul.pki.certificates import (
    CertificateError,
    SigningRequestError,
    common_name,
    key_pem_of,
    pem_of,
)

NOW = datetime(2030, 1, 1, tzinfo=UTC)
DAY = timedelta(days=1)
TRUST = SigningId("11111111-2222-3333-4444-555555555555")
KEY, ROOT_KEY = (ec.generate_private_key(ec.SECP256R1()) for _ in range(2))
RSA_KEY = rsa.generate_private_key(65537, 2048)
REQUEST = agent_ca.signing_request(key_pem_of(KEY))
SIGNER = agent_ca.create_root(1, NOW)


def certificate(
    key: Any = KEY,
    signer: Any = ROOT_KEY,
    uris: tuple[str, ...] = (TRUST.uri,),
    ca: bool | None = True,
    end: datetime = NOW + DAY,
) -> str:
    name = common_name("ca")
    builder = x509.CertificateBuilder(name, name, key.public_key(), 1, NOW - DAY, end)
    names = x509.SubjectAlternativeName(map(x509.UniformResourceIdentifier, uris))
    if ca is not None:
        builder = builder.add_extension(x509.BasicConstraints(ca, None), critical=True)
    return pem_of(builder.add_extension(names, critical=False).sign(signer, hashes.SHA256()))


@pytest.mark.parametrize(
    ("change", "message"),
    [
        ({"key": ROOT_KEY}, "different private key"),
        ({"ca": False}, "not a CA"),
        ({"ca": None}, "not a CA"),
        ({"uris": (TRUST.uri, "spiffe://other.consul")}, "number of URIs: 2"),
        ({"uris": ("spiffe://other.consul",)}, "does not match"),
        ({"signer": KEY}, "against root: wrong signature"),
        ({"signer": RSA_KEY}, "against root: ."),
        ({"end": NOW}, "has expired"),
    ],
)
def test_a_secondary_refuses_a_wrong_intermediate(change: dict[str, Any], message: str) -> None:
    root = certificate(ROOT_KEY)
    certificates.check_intermediate(certificate(), root, REQUEST, TRUST, NOW)
    with pytest.raises(CertificateError, match=message):
        certificates.check_intermediate(certificate(**change), root, REQUEST, TRUST, NOW)


@pytest.mark.parametrize(
    ("name", "message"),
    [
        (AgentName("server.dc1", "a"), "datacenter"),
        (AgentName("dc1", ""), "1 to 255"),
        (AgentName("dc1", "*", is_server=True), "server name"),
        (AgentName("dc1", "a", addresses=("server.dc1.consul",)), "IPv4 or IPv6"),
        (AgentName("dc1", "a", addresses=tuple(f"10.0.0.{n}" for n in range(15))), "at most 16"),
    ],
)
def test_an_agent_gets_no_certificate_for_an_invalid_name(name: AgentName, message: str) -> None:
    with pytest.raises(SigningRequestError, match=message):
        agent_ca.sign_agent(SIGNER, name, "consul", REQUEST, NOW, 60)


def test_agents_cannot_use_rsa_keys() -> None:
    key = key_pem_of(RSA_KEY)
    chain = certificate(RSA_KEY, uris=("proconsul://agent/dc1/client/a",))
    with pytest.raises(SigningRequestError, match="only EC P-256"):
        agent_ca.sign_intermediate(SIGNER, "dc2", agent_ca.signing_request(key), NOW)
    with pytest.raises(CertificateError, match="key is not from the managed CA"):
        agent_proofs.sign_request(SignedRequest(), chain + key)
    with pytest.raises(CertificateError, match="key is not from the managed CA"):
        agent_proofs.verify_request(SignedRequest(certificate=chain), Trust())


def test_a_renewal_needs_the_certificate_of_an_agent() -> None:
    for chain, message in (
        ("", "no certificate chain"),
        (certificate() * 100, "too long"),
        (certificate().replace("MII", "AAA"), "cannot be read"),
        (certificate(), "not an agent's"),
    ):
        with pytest.raises(CertificateError, match=message):
            agent_proofs.verify_request(SignedRequest(certificate=chain), Trust())


def test_a_request_for_a_whole_network_is_refused() -> None:
    names = x509.SubjectAlternativeName([x509.IPAddress(ip_network("10.0.0.0/8"))])
    builder = x509.CertificateSigningRequestBuilder(common_name("web")).add_extension(names, False)
    with pytest.raises(SigningRequestError, match="whole network"):
        certificates.requested_names(builder.sign(KEY, hashes.SHA256()))


def test_wrong_files_of_a_ca_are_explained() -> None:
    for pem, key, message in (
        (key_pem_of(KEY), certificate(), "no PEM certificate"),
        (certificate(), certificate(), "no unencrypted PEM key"),
        (certificate(RSA_KEY), key_pem_of(RSA_KEY), "not an elliptic curve key"),
    ):
        with pytest.raises(certs.SigningError, match=message):
            certs.load_ca(certs.KeyPair(pem.encode(), key.encode()))
