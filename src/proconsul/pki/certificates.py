"""Reads and checks the mesh's certificates and keys, with Consul's terms (`agent/connect/parsing.go`).

The ID of a key is the SHA-256 of the public key's DER form. The ID of a certificate is the SHA-1 of its own.
Both are shown as hex with colons.
"""

import base64
import hashlib
import re
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass
from datetime import UTC, datetime
from functools import lru_cache
from ipaddress import IPv4Address, IPv6Address
from itertools import islice

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, padding, rsa
from cryptography.x509.oid import ExtensionOID, NameOID, PublicKeyAlgorithmOID
from msgspec import Struct

from proconsul.domain.mesh.ca.config import KEY_BITS_MAX
from proconsul.domain.mesh.ca.spiffe import SigningId
from proconsul.pki import der
from proconsul.util.errors import ProconsulError
from proconsul.util.validity import Validity

PrivateKey = ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey
PublicKey = ec.EllipticCurvePublicKey | rsa.RSAPublicKey

_UNREADABLE = (
    ValueError, TypeError, UnsupportedAlgorithm, x509.InvalidVersion, x509.DuplicateExtension,
    x509.UnsupportedGeneralNameType, UserWarning,
)  # fmt: skip
"""Errors of `cryptography` for malformed input. Includes warnings, in case they are turned into errors."""
_REQUEST_PARTS_MAX = 2048
"""The limit for the values in a signing request. `cryptography` converts all names in one call."""
_CERTIFICATE_PARTS_MAX = _REQUEST_PARTS_MAX + 256
"""A certificate has the names of its request, and some fields of its own."""
_ROOT_CHAIN_MAX = 8
"""The most certificates in the `RootCert` of the mesh's CA."""
_PEM_CHARS_MAX = 64 * 1024
"""The limit for a request, a key or a chain of certificates. Real ones have a few KiB."""
_FOREIGN_MAX = 64
_CERTIFICATE = re.compile(r"-----BEGIN CERTIFICATE-----[A-Za-z0-9+/=\s]+-----END CERTIFICATE-----")
_KEY_ALGORITHMS = {
    PublicKeyAlgorithmOID.EC_PUBLIC_KEY: bytes.fromhex("2a8648ce3d0201"),
    PublicKeyAlgorithmOID.RSAES_PKCS1_v1_5: bytes.fromhex("2a864886f70d010101"),
    PublicKeyAlgorithmOID.RSASSA_PSS: bytes.fromhex("2a864886f70d01010a"),
}
"""The accepted algorithms, with their DER form. Other keys must not even be loaded: `cryptography` tests the
prime of a Diffie-Hellman key, which stops all threads for seconds."""
_P256 = bytes.fromhex("06072a8648ce3d020106082a8648ce3d030107")
"""The algorithm of an EC key with the name of that curve (RFC 5480, section 2.1.1)."""
_QUICK_REQUEST_CHARS_MAX = 2048
_PRIVATE_KEY = re.compile(
    rb"-----BEGIN (EC |RSA |)PRIVATE KEY-----([A-Za-z0-9+/=\s]+)-----END \1PRIVATE KEY-----"
)
"""Header lines are refused, because `b64decode` and `cryptography` would then read different keys."""

# The paths to the key's algorithm (RFC 5208, section 5; RFC 2986, section 4).
_ALGORITHM_IN_PKCS8 = (1, 0)
_ALGORITHM_IN_REQUEST = (0, 2, 0, 0)


@dataclass(frozen=True, slots=True)
class CertificateFacts:
    """What Consul stores about a certificate in addition to its text. Times are UTC."""

    fingerprint: str
    serial: int
    subject_key_id: str
    authority_key_id: str
    not_before: datetime
    not_after: datetime
    key_type: str
    key_bits: int
    uris: tuple[str, ...]

    @property
    def validity(self) -> Validity:
        return Validity(self.not_before.timestamp(), self.not_after.timestamp())


def load_certificate(pem: str) -> x509.Certificate:
    """Returns the first certificate in `pem`. Raises `CertificateError`."""
    if "-----BEGIN" not in pem:
        raise CertificateError("no PEM-encoded data found")
    try:
        found = x509.load_pem_x509_certificate(_bounded(pem))
        if der.has_more_parts(
            found.public_bytes(serialization.Encoding.DER), _CERTIFICATE_PARTS_MAX
        ):
            raise CertificateError(
                f"certificate has more than {_CERTIFICATE_PARTS_MAX} names or fields"
            )
        uris_of(found)
        _ = found.subject, found.issuer, found.not_valid_after_utc
    except _UNREADABLE as error:
        raise CertificateError(f"certificate cannot be read: {error}") from error
    return found


def readable_certificates(pems: Iterable[str]) -> list[str]:
    """Returns the certificates in texts from another cluster, encoded anew. The rest is dropped.

    It reads `_PEM_CHARS_MAX` characters of each of the first `_FOREIGN_MAX` texts, and as many certificates.
    """
    texts = (pem[:_PEM_CHARS_MAX] for pem in islice(pems, _FOREIGN_MAX))
    blocks = (block[0] for text in texts for block in _CERTIFICATE.finditer(text))
    found = []
    for block in islice(blocks, _FOREIGN_MAX):
        with suppress(CertificateError):
            found.append(load_certificate(block).public_bytes(serialization.Encoding.PEM).decode())
    return found


@lru_cache(maxsize=4)  # all proxies of an agent ask about the same roots
def is_anchored(roots_pem: str) -> bool:
    """Returns True if the text has certificates, and also the issuer of each of them."""
    try:
        # Constrained anchors may exceed the limits of `load_certificate`.
        roots = x509.load_pem_x509_certificates(roots_pem.encode())
        return {root.issuer for root in roots} <= {root.subject for root in roots}
    except _UNREADABLE:
        return False


def load_key(pem: str) -> PrivateKey:
    """Returns a signing key, EC or RSA. Raises `CertificateError`, whose message never contains the key.

    It does not check whether the numbers of an RSA key belong together; see `check_key`. OpenSSL would test
    its primes at every load. This can take seconds, in which no thread can run Python.
    """
    try:
        key = _ec_or_rsa_key(pem)
    except _UNREADABLE:
        raise CertificateError(
            "private key cannot be read: give it unencrypted, in PEM (EC, RSA or PKCS#8)"
        ) from None
    if not isinstance(key, PrivateKey):
        raise CertificateError("private key is neither EC nor RSA")
    return key


def _ec_or_rsa_key(pem: str) -> object:
    """Returns the first private key; None if it is of another kind. Raises one of `_UNREADABLE`."""
    if (block := _PRIVATE_KEY.search(_bounded(pem))) is None:
        raise ValueError("no private key found")
    is_pkcs8 = not block[1]
    if is_pkcs8 and not _is_ec_or_rsa(base64.b64decode(block[2]), _ALGORITHM_IN_PKCS8):
        return None
    return serialization.load_pem_private_key(block[0], None, unsafe_skip_rsa_key_validation=True)


def _is_ec_or_rsa(encoded: bytes, path: tuple[int, ...]) -> bool:
    return der.field(encoded, *path) in _KEY_ALGORITHMS.values()


def _bounded(pem: str) -> bytes:
    if len(pem) > _PEM_CHARS_MAX:
        raise ValueError(f"it has {len(pem)} characters, at most {_PEM_CHARS_MAX} are allowed")
    return pem.encode("utf-8", "surrogateescape")


def check_key(key: PrivateKey) -> None:
    """Checks the size of a key, and that its signatures can be verified. Raises `CertificateError`."""
    if key.key_size > KEY_BITS_MAX:
        raise CertificateError(
            f"private key has {key.key_size} bits, at most {KEY_BITS_MAX} are allowed"
        )
    message = b"proconsul"
    digest = hashes.SHA256()
    try:
        if isinstance(key, rsa.RSAPrivateKey):
            signed = key.sign(message, padding.PKCS1v15(), digest)
            key.public_key().verify(signed, message, padding.PKCS1v15(), digest)
        else:
            scheme = ec.ECDSA(digest)
            key.public_key().verify(key.sign(message, scheme), message, scheme)
    except InvalidSignature, ValueError:
        raise CertificateError(
            "private key is damaged: its signatures cannot be verified"
        ) from None


def facts(certificate: x509.Certificate) -> CertificateFacts:
    """Returns a certificate's facts. Raises `CertificateError` if its key is neither EC nor RSA."""
    public = public_key_of(certificate)
    return CertificateFacts(
        fingerprint=certificate.fingerprint(hashes.SHA1()).hex(":"),
        serial=certificate.serial_number,
        subject_key_id=(subject_key_id(certificate) or b"").hex(":"),
        authority_key_id=_authority_key_id(certificate).hex(":"),
        not_before=certificate.not_valid_before_utc,
        not_after=certificate.not_valid_after_utc,
        key_type="rsa" if isinstance(public, rsa.RSAPublicKey) else "ec",
        key_bits=public.key_size,
        uris=tuple(uris_of(certificate)),
    )


@lru_cache(maxsize=4)
def last_to_end(bundle: str) -> Validity | None:
    """Returns the period of the certificate in a bundle that ends last. It skips damaged ones."""
    end = "-----END CERTIFICATE-----"
    periods = []
    for block in bundle.split(end)[:-1]:
        with suppress(CertificateError):
            periods.append(facts_of(block + end).validity)
    return max(periods, key=lambda period: period.ends_s, default=None)


def facts_of(pem: str) -> CertificateFacts:
    """Returns the facts of the first certificate in `pem`. Raises `CertificateError`."""
    return facts(load_certificate(pem))


def load_chain(chain_pem: str) -> list[x509.Certificate]:
    """Returns the certificates of a chain that our own CA has made. Raises `CertificateError`."""
    try:
        return x509.load_pem_x509_certificates(chain_pem.encode("utf-8", "surrogateescape"))
    except _UNREADABLE as error:
        raise CertificateError(f"certificate cannot be read: {error}") from error


def authorities_in(chain: Iterable[x509.Certificate]) -> list[str]:
    """Returns the IDs of the keys that signed the certificates of a chain, the leaf's first."""
    return [_authority_key_id(certificate).hex(":") for certificate in chain]


def authorities_of(chain_pem: str) -> list[str]:
    """Does the same as `authorities_in` for a chain in PEM. Raises `CertificateError`."""
    return authorities_in(load_chain(chain_pem))


def key_id(public: PublicKey) -> bytes:
    """Returns the ID that certificates with this key contain."""
    encoded = public.public_bytes(
        serialization.Encoding.DER, serialization.PublicFormat.SubjectPublicKeyInfo
    )
    return hashlib.sha256(encoded).digest()


def subject_key_id(certificate: x509.Certificate) -> bytes | None:
    """Returns the key ID in the certificate; None if it has none."""
    try:
        found = certificate.extensions.get_extension_for_class(x509.SubjectKeyIdentifier)
    except (x509.ExtensionNotFound, *_UNREADABLE):
        return None
    return found.value.digest


def _authority_key_id(certificate: x509.Certificate) -> bytes:
    try:
        found = certificate.extensions.get_extension_for_class(x509.AuthorityKeyIdentifier)
    except (x509.ExtensionNotFound, *_UNREADABLE):
        return b""
    return found.value.key_identifier or b""


def public_key_of(certificate: x509.Certificate) -> PublicKey:
    """Returns a certificate's key. Raises `CertificateError` if it is neither EC nor RSA."""
    try:
        is_known = certificate.public_key_algorithm_oid in _KEY_ALGORITHMS
        public = certificate.public_key() if is_known else None
    except _UNREADABLE as error:
        raise CertificateError(f"unsupported key type: {error}") from error
    if not isinstance(public, PublicKey):
        raise CertificateError("unsupported key type")
    return public


def uris_of(source: x509.Certificate | x509.CertificateSigningRequest) -> list[str]:
    """Returns the URI names; none if there are no alternative names."""
    try:
        names = source.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except x509.ExtensionNotFound:
        return []
    return names.get_values_for_type(x509.UniformResourceIdentifier)


class RequestedNames(Struct, frozen=True):
    """All names in a signing request. `others` counts names of kinds that no leaf has."""

    uris: tuple[str, ...] = ()
    dns: tuple[str, ...] = ()
    addresses: tuple[IPv4Address | IPv6Address, ...] = ()
    others: int = 0


def requested_names(request: x509.CertificateSigningRequest) -> RequestedNames:
    """Returns the names in a request. Raises `SigningRequestError` for networks instead of addresses."""
    try:
        names = request.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except x509.ExtensionNotFound:
        return RequestedNames()
    uris = names.get_values_for_type(x509.UniformResourceIdentifier)
    dns = names.get_values_for_type(x509.DNSName)
    addresses: list[IPv4Address | IPv6Address] = []
    for address in names.get_values_for_type(x509.IPAddress):
        if not isinstance(address, IPv4Address | IPv6Address):
            raise SigningRequestError(f"incoming CSR asks for a whole network: {address}")
        addresses.append(address)
    others = len(list(names)) - len(uris) - len(dns) - len(addresses)
    return RequestedNames(tuple(uris), tuple(dns), tuple(addresses), others)


def is_quick_request(pem: str) -> bool:
    """Returns True for a short request with a P-256 key, which is quicker to load than to hand to a thread.

    It loads no key and verifies nothing.
    """
    if len(pem) <= _QUICK_REQUEST_CHARS_MAX:
        with suppress(*_UNREADABLE):
            encoded = x509.load_pem_x509_csr(_bounded(pem)).public_bytes(serialization.Encoding.DER)
            return der.field(encoded, *_ALGORITHM_IN_REQUEST[:-1]) == _P256
    return False


def load_request(pem: str) -> tuple[x509.CertificateSigningRequest, PublicKey]:
    """Returns a signing request and its key, which must have signed it. Raises `SigningRequestError`."""
    try:
        request = x509.load_pem_x509_csr(_bounded(pem))
        encoded = request.public_bytes(serialization.Encoding.DER)
        if der.has_more_parts(encoded, _REQUEST_PARTS_MAX):
            raise SigningRequestError(
                f"incoming CSR has more than {_REQUEST_PARTS_MAX} names or fields"
            )
        public = request.public_key() if _is_ec_or_rsa(encoded, _ALGORITHM_IN_REQUEST) else None
        proved = False
        if isinstance(public, PublicKey):
            proved = request.is_signature_valid
            uris_of(request)
            _ = request.subject
    except _UNREADABLE as error:
        raise SigningRequestError(f"incoming CSR cannot be read: {error}") from error
    if not isinstance(public, PublicKey):
        raise SigningRequestError("incoming CSR has a key that is neither EC nor RSA")
    if not proved:
        raise SigningRequestError("incoming CSR is not signed by the key that it holds")
    return request, public


def check_root(root_pem: str, key_pem: str) -> None:
    """Checks that a user's root and key belong together. Raises `CertificateError`, which says what to do.

    Consul would accept them, and then sign leaves that nobody can verify.
    """
    root = load_certificate(root_pem)
    key = load_key(key_pem)
    if public_key_of(root) != key.public_key():
        raise CertificateError("RootCert and PrivateKey do not belong together")
    check_root_chain(root_pem)


def check_root_chain(root_pem: str) -> None:
    """Checks that agents can use a root and the issuers that follow it. Raises `CertificateError`."""
    root = load_certificate(root_pem)
    if not is_authority(root):
        raise CertificateError("RootCert is not a CA certificate (basic constraints CA:TRUE)")
    if not subject_key_id(root):
        raise CertificateError(
            "RootCert has no subject key identifier, which agents need to recognise its leaves: "
            "create one that has it"
        )
    _check_rest_of_chain(root_pem)


def _check_rest_of_chain(root_pem: str) -> None:
    """Checks the further blocks of a RootCert, because agents pass all of them to OpenSSL.

    OpenSSL would hold the GIL for seconds to load a key with explicit curve parameters.
    """
    blocks = root_pem.split("-----BEGIN")[1:]
    if len(blocks) > _ROOT_CHAIN_MAX:
        raise CertificateError(
            f"RootCert has {len(blocks)} PEM blocks: give at most {_ROOT_CHAIN_MAX} certificates"
        )
    for number, block in enumerate(blocks, start=1):
        try:
            public_key_of(load_certificate(f"-----BEGIN{block}"))
        except CertificateError as error:
            raise CertificateError(f"remove block {number} from RootCert: {error}") from error


def check_intermediate(
    intermediate_pem: str, root_pem: str, request_pem: str, trust: SigningId, now: datetime
) -> CertificateFacts:
    """Checks the certificate that the primary signed. Raises `CertificateError` with Consul's messages."""
    certificate = load_certificate(intermediate_pem)
    if public_key_of(certificate) != load_request(request_pem)[1]:
        raise CertificateError("intermediate cert is for a different private key")
    if not is_authority(certificate):
        raise CertificateError("intermediate is not a CA certificate")
    found = facts(certificate)
    if len(found.uris) != 1:
        raise CertificateError(
            f"incoming intermediate cert has unexpected number of URIs: {len(found.uris)}"
        )
    if found.uris[0] != trust.uri:
        raise CertificateError(
            f'incoming cert URI "{found.uris[0]}" does not match current URI: "{trust.uri}"'
        )
    root = load_certificate(root_pem)
    public_key_of(root)  # refuses other kinds of keys before the verification loads them
    try:
        certificate.verify_directly_issued_by(root)
    except (ValueError, TypeError, InvalidSignature) as error:
        raise CertificateError(
            f"could not verify intermediate cert against root: {str(error) or 'wrong signature'}"
        ) from error
    if now >= found.not_after:
        raise CertificateError("could not verify intermediate cert against root: it has expired")
    return found


def is_authority(certificate: x509.Certificate) -> bool:
    """Returns True if the certificate may sign others."""
    try:
        found = certificate.extensions.get_extension_for_oid(ExtensionOID.BASIC_CONSTRAINTS)
    except x509.ExtensionNotFound, ValueError:
        return False
    return isinstance(found.value, x509.BasicConstraints) and found.value.ca


def common_name(text: str) -> x509.Name:
    """Returns a subject with only a common name."""
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, text)])


def pem_of(signed: x509.Certificate | x509.CertificateSigningRequest) -> str:
    return signed.public_bytes(serialization.Encoding.PEM).decode()


def key_pem_of(key: PrivateKey) -> str:
    """Returns a key in Go's form: `EC PRIVATE KEY` or `RSA PRIVATE KEY`."""
    return key.private_bytes(
        serialization.Encoding.PEM,
        serialization.PrivateFormat.TraditionalOpenSSL,
        serialization.NoEncryption(),
    ).decode()


def utc(unix_ns: int) -> datetime:
    """Converts Unix nanoseconds to a datetime in UTC."""
    return datetime.fromtimestamp(unix_ns / 1e9, UTC)


class SigningRequestError(ProconsulError):
    """The signing request is invalid. The message says why."""


class CertificateError(ProconsulError):
    """A certificate or key of the mesh cannot be used. The message says why."""
