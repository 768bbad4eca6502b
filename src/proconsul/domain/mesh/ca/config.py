"""The settings of the built-in certificate authority, and their checks (`CommonCAProviderConfig`).

They are in `CAConfiguration.config`, a map that users and servers write. Numbers may therefore be text, and
durations may be text, nanoseconds or bytes (mapstructure's "weakly typed input").
"""

import math
from collections.abc import Mapping
from typing import Any, ClassVar

from proconsul.domain.catalog.bounds import size_of, too_long
from proconsul.domain.errors import DomainError
from proconsul.util.goduration import format_duration_ns, parse_duration_ns
from proconsul.util.section import Section

HOUR_NS = 3_600_000_000_000
LEAF_TTL_NS = 72 * HOUR_NS
INTERMEDIATE_TTL_NS = 8760 * HOUR_NS
ROOT_TTL_NS = 87600 * HOUR_NS
LEAF_TTL_NS_MIN = HOUR_NS
LEAF_TTL_NS_MAX = 8760 * HOUR_NS
INTERMEDIATE_TTL_NS_MIN = 3 * HOUR_NS
"""Consul's servers check once per hour whether half of its validity is over."""
CSR_PER_SECOND = 50.0
DEFAULTS: dict[str, Any] = {
    "LeafCertTTL": "72h",
    "IntermediateCertTTL": "8760h",
    "RootCertTTL": "87600h",
}
"""The settings of a new configuration."""
KEY_BITS_MAX = 8192
"""The largest RSA key that Go's TLS accepts. Larger ones take seconds to sign with, and hours to create."""
SETTINGS_CHARS_MAX = 192 * 1024
"""The limit for all texts in the settings, which are parsed for every certificate that is signed."""
_EC_BITS = (224, 256, 384, 521)
_RSA_BITS = (2048, 4096)


class CaConfigError(DomainError):
    """The authority cannot work with these settings. The text is Consul's."""


class AuthorityConfig(Section, frozen=True):
    """The parsed settings. With a `private_key`, but no `root_cert`, the authority creates its own root."""

    hidden: ClassVar = frozenset(["private_key"])

    private_key: str = ""
    root_cert: str = ""
    private_key_type: str = "ec"
    private_key_bits: int = 256
    leaf_ttl_ns: int = LEAF_TTL_NS
    intermediate_ttl_ns: int = INTERMEDIATE_TTL_NS
    root_ttl_ns: int = ROOT_TTL_NS
    csr_per_second_max: float = CSR_PER_SECOND
    """How many leaves are signed per second. With 0, only `csr_concurrent_max` is the limit."""
    csr_concurrent_max: int = 0
    skip_validate: bool = False
    disable_cross_signing: bool = False

    @property
    def key_type(self) -> tuple[str, int]:
        """The type and the bits of the keys that the authority creates."""
        return self.private_key_type, self.private_key_bits


def parse(raw: Mapping[str, Any] | None) -> AuthorityConfig:
    """Parses and checks the settings in `raw`. Raises `CaConfigError` with Consul's text."""
    size = size_of(raw)
    if problem := too_long("Config", size.chars + size.values, SETTINGS_CHARS_MAX):
        raise CaConfigError(problem.reason)
    found = _decoded(raw or {})
    if found.root_cert and not found.private_key:
        raise CaConfigError("must provide a private key when providing a root cert")
    if not found.skip_validate:
        _validate(found)
    if not 0 < found.root_ttl_ns < 1 << 63:
        raise CaConfigError("RootCertTTL must be positive, and at most 292 years")
    if found.private_key_bits > KEY_BITS_MAX:
        raise CaConfigError(f"PrivateKeyBits: at most {KEY_BITS_MAX} are allowed")
    return found


def parse_lenient(raw: Mapping[str, Any] | None) -> AuthorityConfig:
    """Parses settings that are already in use.

    Never raises: invalid settings are replaced by the defaults.
    """
    try:
        return _decoded(raw or {})
    except CaConfigError:
        return AuthorityConfig()


def _decoded(raw: Mapping[str, Any]) -> AuthorityConfig:
    by_name = {name.lower(): value for name, value in raw.items()}
    default = AuthorityConfig()

    def get(name: str) -> Any:
        value = by_name.get(name.lower())
        return value.decode("utf-8", "replace") if isinstance(value, bytes) else value

    return AuthorityConfig(
        private_key=as_text("PrivateKey", get("PrivateKey")),
        root_cert=as_text("RootCert", get("RootCert")),
        private_key_type=as_text("PrivateKeyType", get("PrivateKeyType"))
        or default.private_key_type,
        private_key_bits=int(_number("PrivateKeyBits", get("PrivateKeyBits"), 256)),
        leaf_ttl_ns=as_duration("LeafCertTTL", get("LeafCertTTL"), LEAF_TTL_NS),
        intermediate_ttl_ns=as_duration(
            "IntermediateCertTTL", get("IntermediateCertTTL"), INTERMEDIATE_TTL_NS
        ),
        root_ttl_ns=as_duration("RootCertTTL", get("RootCertTTL") or None, 0) or ROOT_TTL_NS,
        csr_per_second_max=_number("CSRMaxPerSecond", get("CSRMaxPerSecond"), CSR_PER_SECOND),
        csr_concurrent_max=int(_number("CSRMaxConcurrent", get("CSRMaxConcurrent"), 0)),
        skip_validate=as_flag("SkipValidate", get("SkipValidate")),
        disable_cross_signing=as_flag("DisableCrossSigning", get("DisableCrossSigning")),
    )


def _validate(config: AuthorityConfig) -> None:
    if config.leaf_ttl_ns < LEAF_TTL_NS_MIN:
        raise CaConfigError("leaf cert TTL must be greater or equal than 1h0m0s")
    if config.leaf_ttl_ns > LEAF_TTL_NS_MAX:
        raise CaConfigError("leaf cert TTL must be less than 8760h0m0s")
    if config.intermediate_ttl_ns < INTERMEDIATE_TTL_NS_MIN:
        raise CaConfigError("Intermediate Cert TTL must be greater or equal than 3h")
    if config.intermediate_ttl_ns < 3 * config.leaf_ttl_ns:
        least = format_duration_ns(3 * config.leaf_ttl_ns)
        raise CaConfigError(
            f"Intermediate Cert TTL must be greater or equal than 3 * LeafCertTTL (>={least})."
        )
    if config.root_ttl_ns < min(config.intermediate_ttl_ns, ROOT_TTL_NS):
        raise CaConfigError("root cert TTL is set and is not greater than intermediate cert ttl")
    match config.private_key_type:
        case "ec":
            if config.private_key_bits not in _EC_BITS:
                raise CaConfigError("EC key length must be one of (224, 256, 384, 521) bits")
        case "rsa":
            if config.private_key_bits not in _RSA_BITS:
                raise CaConfigError("RSA key length must be 2048 or 4096 bits")
        case _:
            raise CaConfigError("private key type must be either 'ec' or 'rsa'")


def _wrong(name: str, kind: str, value: object) -> CaConfigError:
    # The value is not shown, because it may be a secret
    return CaConfigError(
        "error decoding config: 1 error(s) decoding:\n\n"
        f"* '{name}' expected type '{kind}', got unconvertible type '{type(value).__name__}'"
    )


def as_text(name: str, value: Any) -> str:
    match value:
        case None:
            return ""
        case str():
            return value
        case bool():
            return "1" if value else "0"
        case int() | float():
            return str(value)
        case _:
            raise _wrong(name, "string", value)


def _number(name: str, value: Any, default: float) -> float:
    if value is None:
        return default
    if not isinstance(value, str | bool | int | float):
        raise _wrong(name, "int", value)
    try:
        number = float(value)
    except ValueError, OverflowError:
        number = math.nan
    if not math.isfinite(number):
        raise CaConfigError(
            f"error decoding config: 1 error(s) decoding:\n\n* cannot parse '{name}' as a number"
        )
    return number


def as_duration(name: str, value: Any, default: int) -> int:
    match value:
        case None:
            return default
        case str():
            try:
                return parse_duration_ns(value)
            except ValueError as error:
                raise CaConfigError(
                    "error decoding config: 1 error(s) decoding:\n\n"
                    f"* error decoding '{name}': {error}"
                ) from None
        case bool():
            raise _wrong(name, "time.Duration", value)
        case _:
            return int(_number(name, value, 0))


def as_flag(name: str, value: Any) -> bool:
    match value:
        case None:
            return False
        case bool() | int() | float():
            return bool(value)
        case str():
            return value.lower() in {"1", "t", "true"}
        case _:
            raise _wrong(name, "bool", value)
