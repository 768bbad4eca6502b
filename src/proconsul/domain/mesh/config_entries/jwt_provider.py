"""The config entry `jwt-provider`: an issuer of the tokens that intentions can require (RFC 7519).

Envoy verifies these tokens. They have nothing to do with the auth method `jwt`, which is for logins.
"""

import json
from base64 import b64decode
from collections.abc import Iterable, Iterator
from typing import Annotated, Self, override
from urllib.parse import urlsplit

from msgspec import field, structs
from msgspec.structs import astuple

from proconsul.compat.capabilities import Capability
from proconsul.domain.acl.authorizer import Authorizer
from proconsul.domain.base import GoStruct, Int64
from proconsul.domain.fields import Alias, Tag
from proconsul.domain.mesh.config_entries.entry import ConfigEntry
from proconsul.domain.mesh.config_entries.headers import HEADER_NAME
from proconsul.domain.mesh.spellings import WORD_BREAKS_MAX, WORD_MARKS

JWT_PROVIDER = "jwt-provider"
CLOCK_SKEW_S = 30
BACKOFF_BASE_NS = 10**9
SYSTEM_ROOTS = "/etc/ssl/certs/ca-certificates.crt"
"""Where Envoy's images have the public roots. Without `TrustedCA`, Consul would trust any server."""


class _Sparse(GoStruct, frozen=True, gc=False):
    FIELD_TAGS = Tag.OMIT_EMPTY


class LocalJWKS(_Sparse, frozen=True, gc=False):
    """`jwks` is in base64. Envoy reads the file."""

    jwks: str = field(default="", name="JWKS")
    filename: str = ""

    def has_secret_key(self) -> bool:
        """Returns True if `jwks` has a symmetric or private key (RFC 7518, section 6), or is invalid."""
        try:
            keys = json.loads(_from_base64(self.jwks))["keys"] if self.jwks else ()
            return any("k" in key or "d" in key for key in keys)
        except ValueError, LookupError, TypeError, RecursionError:
            return True


class RetryPolicyBackOff(_Sparse, frozen=True, gc=False):
    base_interval_ns: Int64 = 0
    max_interval_ns: Int64 = 0


class JWKSRetryPolicy(_Sparse, frozen=True, gc=False):
    num_retries: Int64 = 0
    retry_policy_back_off: RetryPolicyBackOff | None = None


class JWKSTrustedCA(_Sparse, frozen=True, gc=False):
    """Exactly one field is set."""

    filename: str = ""
    environment_variable: str = ""
    inline_string: str = ""
    inline_bytes: str = ""

    @property
    def inline_pem(self) -> str:
        """The inline certificates, or "". Go's clients send bytes in base64."""
        return self.inline_string or _from_base64(self.inline_bytes) or self.inline_bytes


class JWKSTLSCertificate(_Sparse, frozen=True, gc=False):
    provider_instance: Annotated[
        dict[str, str] | None, Alias("ca_certificate_provider_instance")
    ] = field(default=None, name="CaCertificateProviderInstance")
    trusted_ca: JWKSTrustedCA | None = None


class JWKSCluster(_Sparse, frozen=True, gc=False):
    discovery_type: str = ""
    tls_certificates: JWKSTLSCertificate | None = None
    connect_timeout_ns: Int64 = 0


class RemoteJWKS(_Sparse, frozen=True, gc=False):
    """Keys that each Envoy downloads."""

    uri: str = ""
    request_timeout_ms: Int64 = 0
    cache_duration_ns: Int64 = 0
    fetch_asynchronously: bool = False
    use_sni: Annotated[bool, Capability.SCHEMA_1_22] = False
    retry_policy: JWKSRetryPolicy | None = None
    jwks_cluster: JWKSCluster | None = field(default=None, name="JWKSCluster")

    def trusted_ca(self) -> JWKSTrustedCA:
        """Returns the source of the key server's CA. If all its fields are empty, `SYSTEM_ROOTS` applies."""
        certificates = self.jwks_cluster.tls_certificates if self.jwks_cluster else None
        return (certificates and certificates.trusted_ca) or JWKSTrustedCA()

    def address(self) -> tuple[str, int]:
        """Returns the host and the port of the URI. Raises ValueError."""
        parts = urlsplit(self.uri)
        is_plain = self.uri.isascii() and self.uri.isprintable() and " " not in self.uri
        if not (is_plain and parts.hostname and self.uri.startswith(("http://", "https://"))):
            raise ValueError("give one such as https://example.com/keys")
        return parts.hostname, parts.port or (443 if parts.scheme == "https" else 80)


class JSONWebKeySet(_Sparse, frozen=True, gc=False):
    local: LocalJWKS | None = None
    remote: RemoteJWKS | None = None


class JWTLocationHeader(_Sparse, frozen=True, gc=False):
    name: str = ""
    value_prefix: str = ""
    forward: bool = False


class JWTLocationName(_Sparse, frozen=True, gc=False):
    name: str = ""


class JWTLocation(_Sparse, frozen=True, gc=False):
    """Where a request has its token. Exactly one field is set."""

    header: JWTLocationHeader | None = None
    query_param: JWTLocationName | None = None
    cookie: JWTLocationName | None = None


class JWTForwardingConfig(GoStruct, frozen=True, gc=False):
    """The header in which the application gets the verified claims."""

    header_name: str = ""
    pad_forward_payload_header: bool = False


class JWTCacheConfig(_Sparse, frozen=True, gc=False):
    size: Int64 = 0


class JWTProviderConfigEntry(ConfigEntry, frozen=True, gc=False):
    """`jwt-provider`: the keys of an issuer, and where requests carry its tokens."""

    KIND = JWT_PROVIDER
    NEEDS = Capability.SCHEMA_1_16

    json_web_key_set: JSONWebKeySet | None = field(default=None, name="JSONWebKeySet")
    issuer: str = ""
    audiences: list[str] | None = None
    locations: list[JWTLocation] | None = None
    forwarding: JWTForwardingConfig | None = None
    clock_skew_seconds: Int64 = 0
    cache_config: JWTCacheConfig | None = None

    @override
    def normalize(self) -> Self:
        return structs.replace(
            super().normalize(), clock_skew_seconds=self.clock_skew_seconds or CLOCK_SKEW_S
        )

    @override
    def problems(self) -> Iterator[str]:
        if not self.name:
            yield "Name is required"
        yield from super().problems()
        keys = self.json_web_key_set
        if keys is None:
            yield "JSONWebKeySet is required"
        elif keys.local and not keys.remote:
            yield from _local_problems(keys.local)
        elif keys.remote and not keys.local:
            yield from _remote_problems(keys.remote)
        else:
            yield "must specify exactly one of Local or Remote JSON Web key set"
        for location in self.locations or ():
            yield from _location_problems(location)
        if self.forwarding and not HEADER_NAME.fullmatch(self.forwarding.header_name):
            yield "Header name required for forwarding config"
        header = self.forwarding.header_name if self.forwarding else ""
        if sum(map(header.count, WORD_MARKS)) > WORD_BREAKS_MAX:
            yield f"Forwarding.HeaderName may have at most {WORD_BREAKS_MAX} dashes, underscores and dots"
        size = self.cache_config.size if self.cache_config else 0
        yield from _range_problems(ClockSkewSeconds=self.clock_skew_seconds, Size=size)

    @override
    def can_read(self, authorizer: Authorizer) -> bool:
        local = self.json_web_key_set.local if self.json_web_key_set else None
        if local and not authorizer.secret_keys_read() and local.has_secret_key():
            return False
        return authorizer.service_write_any() or authorizer.mesh_read()

    @override
    def can_write(self, authorizer: Authorizer) -> bool:
        return authorizer.mesh_write()


def claim_headers(providers: Iterable[JWTProviderConfigEntry]) -> set[str]:
    """Returns the names of the headers for verified claims in lower case, if Envoy can remove them."""
    names = {entry.forwarding.header_name.lower() for entry in providers if entry.forwarding}
    return set(filter(HEADER_NAME.fullmatch, names)) - {"host"}


def _from_base64(encoded: str) -> str:
    """Returns "" for invalid input."""
    try:
        return b64decode("".join(encoded.split()), validate=True).decode()
    except ValueError:
        return ""


def _range_problems(**numbers: int) -> Iterator[str]:
    for name, number in numbers.items():
        if not 0 <= number < 1 << 31:
            yield f"{name} must be between 0 and {(1 << 31) - 1}"


def _location_problems(location: JWTLocation) -> Iterator[str]:
    places = list(filter(None, astuple(location)))
    if len(places) != 1:
        yield "must set exactly one of: JWT location header, query param or cookie"
    elif not HEADER_NAME.fullmatch(places[0].name):
        yield "JWT location name must be specified, without spaces and separators"
    if location.header and not location.header.value_prefix.isprintable():
        yield "ValuePrefix must contain only printable characters"


def _local_problems(local: LocalJWKS) -> Iterator[str]:
    if bool(local.jwks) == bool(local.filename):
        yield "must specify exactly one of String or filename for local keyset"
    elif local.jwks:
        try:
            json.loads(_from_base64(local.jwks))["keys"][0]["kty"]
        except ValueError, LookupError, TypeError, RecursionError:
            yield 'JWKS must be valid base64 encoded string of a key set, {"keys": [...]}'


def _remote_problems(remote: RemoteJWKS) -> Iterator[str]:
    try:
        remote.address()
    except ValueError as error:
        yield f"Remote JWKS URI is {'invalid' if remote.uri else 'required'}: {error}"
        return
    retries = remote.retry_policy or JWKSRetryPolicy()
    cluster = remote.jwks_cluster or JWKSCluster()
    backoff = retries.retry_policy_back_off or RetryPolicyBackOff()
    yield from _range_problems(
        RequestTimeoutMs=remote.request_timeout_ms, NumRetries=retries.num_retries
    )
    if min(remote.cache_duration_ns, cluster.connect_timeout_ns, *astuple(backoff)) < 0:
        yield "CacheDuration, ConnectTimeout, BaseInterval and MaxInterval must be >= 0"
    if 0 < backoff.max_interval_ns < (backoff.base_interval_ns or BACKOFF_BASE_NS):
        yield "retry policy backoff's MaxInterval should be greater or equal to BaseInterval"
    if cluster.discovery_type not in ("", "STRICT_DNS", "LOGICAL_DNS", "STATIC"):
        yield "unsupported jwks cluster discovery type: use STRICT_DNS, LOGICAL_DNS, or STATIC"
    if cluster.tls_certificates:
        yield from _trust_problems(cluster.tls_certificates)
        if not remote.uri.startswith("https://"):
            yield "TLSCertificates needs a URI with https"


def _trust_problems(certificates: JWKSTLSCertificate) -> Iterator[str]:
    trusted = certificates.trusted_ca or JWKSTrustedCA()
    if certificates.provider_instance:
        yield "CaCertificateProviderInstance is not supported, because Envoy ignores it: use TrustedCA"
    if sum(map(bool, astuple(trusted))) != 1:
        yield (
            "must specify exactly one of: Filename, EnvironmentVariable, InlineString or InlineBytes "
            "for JWKS' TrustedCA"
        )
    if trusted.inline_pem and "-----BEGIN CERTIFICATE-----" not in trusted.inline_pem:
        yield "TrustedCA must have a certificate in PEM"
