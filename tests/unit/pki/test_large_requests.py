"""Requests, certificates and keys that would take long to load are refused before that."""

import time

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa

from proconsul.domain.mesh.ca.spiffe import NAMES_MAX
from proconsul.pki.certificates import (
    CertificateError,
    SigningRequestError,
    check_root,
    common_name,
    facts_of,
    key_pem_of,
    load_key,
    load_request,
    pem_of,
    requested_names,
)
from tests.support.certs import diffie_hellman_pem


def _request(names: int) -> str:
    builder = x509.CertificateSigningRequestBuilder().subject_name(common_name("web"))
    builder = builder.add_extension(x509.SubjectAlternativeName([x509.DNSName("a")] * names), False)
    return pem_of(builder.sign(ec.generate_private_key(ec.SECP256R1()), hashes.SHA256()))


def test_a_request_with_thousands_of_names_is_refused_unread() -> None:
    assert len(requested_names(load_request(_request(NAMES_MAX))[0]).dns) == NAMES_MAX
    with pytest.raises(SigningRequestError, match="more than 2048 names or fields"):
        load_request(_request(5000))


def test_diffie_hellman_keys_are_refused_before_their_prime_is_tested() -> None:
    """The key's group is invalid, so `cryptography` would report another error after its test."""
    with pytest.raises(SigningRequestError, match="neither EC nor RSA"):
        load_request(diffie_hellman_pem("CERTIFICATE REQUEST"))
    with pytest.raises(CertificateError, match="neither EC nor RSA"):
        load_key(diffie_hellman_pem("PRIVATE KEY"))
    root = diffie_hellman_pem("CERTIFICATE")
    key = ec.generate_private_key(ec.SECP256R1())
    with pytest.raises(CertificateError, match=r"unsupported key type$"):
        facts_of(root)
    with pytest.raises(CertificateError, match=r"unsupported key type$"):
        check_root(root, key_pem_of(key))


@pytest.mark.parametrize("form", ["PKCS8", "TraditionalOpenSSL"])
@pytest.mark.parametrize("kind", ["ec", "rsa"])
def test_ordinary_keys_are_loaded_also_behind_other_blocks(kind: str, form: str) -> None:
    curve = ec.SECP384R1()
    key = ec.generate_private_key(curve) if kind == "ec" else rsa.generate_private_key(65537, 2048)
    pem = key.private_bytes(
        serialization.Encoding.PEM,
        getattr(serialization.PrivateFormat, form),
        serialization.NoEncryption(),
    ).decode()
    parameters = "-----BEGIN EC PARAMETERS-----\nBgUrgQQAIg==\n-----END EC PARAMETERS-----\n"
    assert load_key((parameters + pem).replace("\n", "\r\n")).public_key() == key.public_key()


def test_a_long_text_is_refused_unread() -> None:
    with pytest.raises(SigningRequestError, match="at most 65536 are allowed"):
        load_request("a:b\n" * 20_000 + _request(1))


@pytest.mark.parametrize(
    ("old", "new"),
    [
        (
            "KEY-----\n",
            "KEY-----\nMA4CAQAwCQYHKoZIzj0CAQAA:\n\n",
        ),  # the header decodes to an EC key's start
        ("PRIVATE", "EC PRIVATE"),
        ("PRIVATE", "RSA PRIVATE"),
    ],
)
def test_a_diffie_hellman_key_cannot_pass_as_another_kind(old: str, new: str) -> None:
    disguised = diffie_hellman_pem("PRIVATE KEY").replace(old, new, 1 if "\n" in old else 2)
    began = time.thread_time()
    with pytest.raises(CertificateError, match="cannot be read"):
        load_key(disguised)
    assert time.thread_time() - began < 1  # the test of its prime takes many times as long
