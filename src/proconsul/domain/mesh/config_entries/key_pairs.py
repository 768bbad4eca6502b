"""Checks that Envoy can serve a certificate with a private key. Importing this loads the X.509 library.

It checks neither the dates nor the issuer, which are the clients' concern. No message quotes the input.
"""

import math
from collections.abc import Iterator

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.hazmat.primitives.asymmetric.types import PrivateKeyTypes
from cryptography.hazmat.primitives.serialization import load_pem_private_key
from cryptography.x509.oid import NameOID, PublicKeyAlgorithmOID

RSA_BITS_MIN = 2048
RSA_BITS_MAX = 8192
PEM_CHARS_MAX = 64 * 1024
"""Go's clients refuse a larger chain."""
_CURVES = ("secp256r1", "secp384r1", "secp521r1")
_KEY_TYPES = "Envoy needs a plain RSA key, or an ECDSA key on the curve P-256, P-384 or P-521"
_PARSE_ERRORS = (
    ValueError,
    TypeError,
    UnsupportedAlgorithm,
    x509.InvalidVersion,
    x509.DuplicateExtension,
    x509.UnsupportedGeneralNameType,
)


def key_pair_problems(chain_pem: str, key_pem: str) -> Iterator[str]:
    """Yields error messages, which begin like Consul's. The chain has the server's certificate first."""
    if max(len(chain_pem), len(key_pem)) > PEM_CHARS_MAX:
        yield f"Certificate and PrivateKey must each have at most {PEM_CHARS_MAX} characters"
        return
    try:
        # The library's test for primes would hold the GIL for up to seconds. We never sign with this key.
        key = load_pem_private_key(key_pem.encode(), None, unsafe_skip_rsa_key_validation=True)
    except _PARSE_ERRORS:
        yield "failed to parse private key PEM: PrivateKey must be the content of an unencrypted key file"
        return
    yield from _key_problems(key)
    if "PRIVATE KEY" in chain_pem:
        yield "Certificate contains a private key: remove it there, since that field is public"
    try:
        yield from _leaf_problems(x509.load_pem_x509_certificates(chain_pem.encode())[0], key)
    except _PARSE_ERRORS:
        yield "failed to parse certificate PEM: Certificate must be the content of a certificate file"


def _key_problems(key: PrivateKeyTypes) -> Iterator[str]:
    if not isinstance(key, rsa.RSAPrivateKey):
        if not (isinstance(key, ec.EllipticCurvePrivateKey) and key.curve.name in _CURVES):
            yield _KEY_TYPES
    elif not RSA_BITS_MIN <= key.key_size <= RSA_BITS_MAX:
        yield f"key length must be at least {RSA_BITS_MIN} bits, and at most {RSA_BITS_MAX}"
    elif not _is_consistent(key.private_numbers()):
        yield "the private key is damaged: copy it again"


def _is_consistent(key: rsa.RSAPrivateNumbers) -> bool:
    """Checks the equations of RFC 8017, section 3.2, as Envoy's library does."""
    return (
        min(key.p, key.q) > 1
        and key.p * key.q == key.public_numbers.n
        and key.d * key.public_numbers.e % math.lcm(key.p - 1, key.q - 1) == 1
        and key.dmp1 == key.d % (key.p - 1)
        and key.dmq1 == key.d % (key.q - 1)
        and key.iqmp * key.q % key.p == 1
    )


def _leaf_problems(leaf: x509.Certificate, key: PrivateKeyTypes) -> Iterator[str]:
    if leaf.public_key_algorithm_oid == PublicKeyAlgorithmOID.RSASSA_PSS:
        yield _KEY_TYPES
    if leaf.public_key() != key.public_key():
        yield "tls: private key does not match public key: the key's certificate must be first in the chain"
    extensions = {type(extension.value) for extension in leaf.extensions}
    common_names = leaf.subject.get_attributes_for_oid(NameOID.COMMON_NAME)
    if not common_names and x509.SubjectAlternativeName not in extensions:
        yield "the certificate needs a common name or a subject alternative name"
    if x509.TLSFeature in extensions:
        yield "the certificate demands OCSP stapling, which gateways lack: get one without Must-Staple"
