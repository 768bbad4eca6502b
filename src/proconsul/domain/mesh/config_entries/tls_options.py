"""The versions and cipher suites of TLS that config entries may ask of Envoy (`types/tls.go`)."""

from __future__ import annotations

from collections.abc import Iterator

from proconsul.domain.base import GoStruct
from proconsul.domain.fields import Tag
from proconsul.util.goquote import go_quote as quote

TLS_VERSIONS = ("TLSv1_0", "TLSv1_1", "TLSv1_2", "TLSv1_3")
_AES = {
    "AES_128_GCM_SHA256": "AES128-GCM-SHA256",
    "AES_256_GCM_SHA384": "AES256-GCM-SHA384",
    "AES_128_CBC_SHA": "AES128-SHA",
    "AES_256_CBC_SHA": "AES256-SHA",
}
CIPHER_SUITES = {
    f"TLS_ECDHE_{key}_WITH_{iana}": f"ECDHE-{key}-{envoy}"
    for key in ("ECDSA", "RSA")
    for iana, envoy in (_AES | {"CHACHA20_POLY1305_SHA256": "CHACHA20-POLY1305"}).items()
} | {f"TLS_RSA_WITH_{iana}": envoy for iana, envoy in _AES.items()}
"""Envoy's name of each cipher suite, by IANA's."""


class TlsOptions(GoStruct, frozen=True, gc=False):
    """What one side of a connection accepts. A version that is empty or `TLS_AUTO` keeps the default."""

    FIELD_TAGS = Tag.OMIT_EMPTY

    tls_min_version: str = ""
    tls_max_version: str = ""
    cipher_suites: list[str] | None = None

    def problems(self) -> Iterator[str]:
        for version in (self.tls_min_version, self.tls_max_version):
            if version not in ("", "TLS_AUTO", *TLS_VERSIONS):
                yield f"no matching TLS version found for {quote(version)}, use TLSv1_0 to TLSv1_3"
        low, high = self._versions()
        if high < low:
            yield f"configuring max version {high} less than the configured min version {low} is invalid"
        if self.cipher_suites and low == "TLSv1_3":
            yield (
                "configuring CipherSuites is only applicable to connections negotiated with TLS 1.2 or "
                f"earlier, TLSMinVersion is set to {low}"
            )
        for suite in self.cipher_suites or ():
            if suite not in CIPHER_SUITES:
                known = ", ".join(CIPHER_SUITES)
                yield f"no matching Envoy TLS cipher suite found for {quote(suite)}, use one of {known}"

    def overlaps(self, other: TlsOptions) -> bool:
        """Returns False if two valid options share no version, or need a cipher suite and share none."""
        lows, highs = zip(self._versions(), other._versions(), strict=True)
        suites = set(self.cipher_suites or CIPHER_SUITES) & set(
            other.cipher_suites or CIPHER_SUITES
        )
        return max(lows) <= min(highs) and (min(highs) == "TLSv1_3" or bool(suites))

    def _versions(self) -> tuple[str, str]:
        low = self.tls_min_version
        high = self.tls_max_version
        return (
            low if low in TLS_VERSIONS else "TLSv1_2",
            high if high in TLS_VERSIONS else "TLSv1_3",
        )
