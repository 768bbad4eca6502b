"""The TLS settings of an ingress gateway. A listener inherits the gateway's, and a service its listener's."""

from msgspec import UNSET, field

from proconsul.domain.base import GoStruct
from proconsul.domain.fields import Later, Tag
from proconsul.domain.mesh.config_entries.tls_options import TlsOptions


class GatewayTLSSDSConfig(GoStruct, frozen=True, gc=False):
    """A certificate from the operator's own SDS server, which is a static cluster of Envoy."""

    FIELD_TAGS = Tag.OMIT_EMPTY

    cluster_name: str = ""
    cert_resource: str = ""


class GatewayServiceTLSConfig(GoStruct, frozen=True, gc=False):
    sds: Later[GatewayTLSSDSConfig] = field(default=UNSET, name="SDS")


class GatewayTLSConfig(GoStruct, frozen=True, gc=False):
    """`enabled` asks for a certificate of the mesh. One from `sds` takes its place."""

    enabled: bool = False
    sds: Later[GatewayTLSSDSConfig] = field(default=UNSET, name="SDS")
    tls_min_version: Later[str] = UNSET
    tls_max_version: Later[str] = UNSET
    cipher_suites: Later[list[str]] = UNSET

    @property
    def source(self) -> GatewayTLSSDSConfig:
        """`sds`, with empty fields if it is not set."""
        return self.sds or GatewayTLSSDSConfig()

    @property
    def options(self) -> TlsOptions:
        """The versions and cipher suites."""
        return TlsOptions(
            self.tls_min_version or "", self.tls_max_version or "", self.cipher_suites or None
        )

    def overridden(self, own: Later[GatewayTLSConfig]) -> GatewayTLSConfig:
        """Returns these settings with those that `own` sets. As in Consul, it cannot turn TLS off."""
        if not own:
            return self
        inherited_suites = UNSET if own.tls_min_version == "TLSv1_3" else self.cipher_suites
        return GatewayTLSConfig(
            enabled=own.enabled or self.enabled,
            sds=GatewayTLSSDSConfig(
                own.source.cluster_name or self.source.cluster_name,
                own.source.cert_resource or self.source.cert_resource,
            ),
            tls_min_version=own.tls_min_version or self.tls_min_version,
            tls_max_version=own.tls_max_version or self.tls_max_version,
            cipher_suites=own.cipher_suites or inherited_suites,
        )
