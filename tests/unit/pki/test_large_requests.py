"""The names of a signing request are counted before they are read."""

from __future__ import annotations

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec

from proconsul.domain.spiffe import NAMES_MAX
from proconsul.pki.certificates import (
    SigningRequestError,
    asked_names,
    common_name,
    load_request,
    pem_of,
)


def _request(names: int) -> str:
    builder = x509.CertificateSigningRequestBuilder().subject_name(common_name("web"))
    builder = builder.add_extension(x509.SubjectAlternativeName([x509.DNSName("a")] * names), False)
    return pem_of(builder.sign(ec.generate_private_key(ec.SECP256R1()), hashes.SHA256()))


def test_a_request_with_thousands_of_names_is_refused_unread() -> None:
    assert len(asked_names(load_request(_request(NAMES_MAX))[0]).dns) == NAMES_MAX
    with pytest.raises(SigningRequestError, match="more than 2048 names or fields"):
        load_request(_request(5000))
