"""The versions, cipher suites and curves of TLS that config entries may ask of Envoy (`types/tls.go`)."""

from collections.abc import Iterator
from typing import Annotated, Self

from msgspec import UNSET, field, structs

from proconsul.compat.capabilities import Capability
from proconsul.domain.base import GoStruct
from proconsul.domain.fields import Later, Tag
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
HYBRID_CURVE = "X25519MLKEM768"
"""The post-quantum key exchange. It needs TLS 1.3."""
CURVES = (HYBRID_CURVE, "X25519", "P-256", "P-384", "P-521")
_USUAL_CURVES = ("X25519", "P-256")
"""Every Envoy accepts these by default."""
_LEAF_CURVE = "P-256"


class TlsOptions(GoStruct, frozen=True, gc=False):
    """What one side of a connection accepts. A version that is empty or `TLS_AUTO` keeps the default."""

    FIELD_TAGS = Tag.OMIT_EMPTY

    tls_min_version: str = ""
    tls_max_version: str = ""
    cipher_suites: list[str] | None = None
    ecdh_curves: Annotated[
        Later[list[str]], Capability.MESH_SCHEMA_2_1, Capability.BEYOND_CONSUL_2_0, Tag.DROPPABLE
    ] = field(default=UNSET, name="ECDHCurves")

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
        for curve in self.ecdh_curves or ():
            if curve not in CURVES:
                yield f"ECDHCurves has the unknown curve {quote(curve)}, use some of {', '.join(CURVES)}"
        if self.ecdh_curves and low < "TLSv1_2":
            yield "ECDHCurves needs a TLSMinVersion of TLSv1_2 or later"

    def facing(self, other: TlsOptions) -> Self:
        """Returns the options with the curves of the other side and the usual ones, if they have none."""
        if self.ecdh_curves or not other.ecdh_curves:
            return self
        return structs.replace(self, ecdh_curves=[*other.ecdh_curves, *_USUAL_CURVES])

    def curve_problems(self, outgoing: TlsOptions) -> Iterator[str]:
        """Yields why a caller with `outgoing` could not agree on a curve with these incoming options."""
        offered = outgoing.ecdh_curves or _USUAL_CURVES
        shared = set(self.ecdh_curves or _USUAL_CURVES).intersection(offered)
        has_tls_1_3 = self._versions()[1] == outgoing._versions()[1] == "TLSv1_3"
        if not shared:
            yield "TLS.Incoming and TLS.Outgoing need one of their ECDHCurves in common"
        # In TLS 1.2, the caller's list also has to contain the curve of the certificate.
        elif not has_tls_1_3 and (shared == {HYBRID_CURVE} or _LEAF_CURVE not in offered):
            yield f"without TLSv1_3, add {_LEAF_CURVE} to the ECDHCurves"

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
