"""Mutual TLS between proxies, and TLS towards the outside of the mesh.

Certificates are resources of their own (SDS). Listeners and clusters only name them, so a renewal changes
neither, and closes no connection. Unlike Consul 1.8, a caller checks which service has answered
(CVE-2021-32574).
"""

from collections.abc import Container, Iterable, Mapping, Sequence
from dataclasses import dataclass, field

from envoy.config.core.v3.base_pb2 import DataSource, TransportSocket
from envoy.config.core.v3.config_source_pb2 import V3
from envoy.extensions.transport_sockets.tls.v3 import common_pb2, secret_pb2, tls_pb2
from envoy.extensions.transport_sockets.tls.v3.common_pb2 import CertificateValidationContext
from envoy.extensions.transport_sockets.tls.v3.tls_spiffe_validator_config_pb2 import (
    SPIFFECertValidatorConfig,
)
from envoy.type.matcher.v3.string_pb2 import StringMatcher

from proconsul.domain.mesh.ca.anchors import Cutoffs
from proconsul.domain.mesh.config_entries.api_gateway import APIGatewayTLSConfiguration
from proconsul.domain.mesh.config_entries.ingress_tls import GatewayTLSConfig, GatewayTLSSDSConfig
from proconsul.domain.mesh.config_entries.terminating_gateway import LinkedService
from proconsul.domain.mesh.config_entries.tls_options import (
    CIPHER_SUITES,
    HYBRID_CURVE,
    TLS_VERSIONS,
    TlsOptions,
)
from proconsul.mesh.envoy.assembly import Part
from proconsul.mesh.envoy.clusters import alpn_of
from proconsul.mesh.envoy.external_target import ExternalCredentials
from proconsul.mesh.envoy.profile import HTTP2_PROTOCOLS
from proconsul.mesh.envoy.resources import FROM_AGENT, XdsResource, pack, within_limit
from proconsul.pki.certificates import is_anchored
from proconsul.util.address import is_ip

type TlsContext = tls_pb2.DownstreamTlsContext | tls_pb2.UpstreamTlsContext
ROOTS_SECRET = "roots"
CALLERS_SECRET = "callers"
LEAF_PREFIX = "leaf:"
PORT_CURVE = "MLKEM1024"
"""The only key exchange that an Envoy offers for a named port, as it cannot check the chosen ALPN name.

Only the filter chains of devices accept it. Any other proxy, which would lead the call to its only port,
fails the handshake. So the entry `mesh` must never allow it.
"""
_PORT_CURVE_ENVOY_MIN = (1, 40)
_DEFAULT_CURVES = (HYBRID_CURVE, "X25519", "P-256")
_PEER_ROOTS = "roots:"
_BRANCH_ROOTS = "branch:"
_SOCKET = "envoy.transport_sockets.tls"


@dataclass(frozen=True, slots=True)
class ProxyTrust:
    """The trust domain of the mesh (`<cluster id>.consul`), and all its root certificates."""

    domain: str
    roots_pem: str
    other_domains: tuple[str, ...] = ()
    """The trust domains of further roots. Peers use them while the datacenter moves to another mesh."""
    branches: Mapping[str, str] = field(default_factory=dict, hash=False)
    """The roots of each other branch. They are empty until it has published them."""
    cutoffs: Cutoffs = field(default=Cutoffs(), hash=False)

    @property
    def domains(self) -> tuple[str, ...]:
        """All our trust domains, with the current one first."""
        return tuple(dict.fromkeys((self.domain, *self.other_domains)))


@dataclass(frozen=True, slots=True)
class PeerTrust:
    """A cluster peer whose trust bundle has passed `domain.peering.trust`."""

    name: str
    domain: str
    roots_pem: str
    partition: str = ""

    @property
    def origin(self) -> str:
        """How the SPIFFE IDs of its services begin. Only Consul Enterprise has other partitions."""
        partition = "" if self.partition in {"", "default"} else f"/ap/{self.partition}"
        return f"spiffe://{self.domain}{partition}"


@dataclass(frozen=True, slots=True)
class Leaf:
    """The certificate of a service, with its intermediates and its key."""

    service: str
    chain_pem: str
    key_pem: str = field(repr=False)


def secrets(trust: ProxyTrust, leaf: Leaf) -> Part:
    """Yields the secrets with which a proxy acts for a service."""
    roots = secret_pb2.Secret(name=ROOTS_SECRET)
    roots.validation_context.trusted_ca.inline_string = trust.roots_pem
    yield XdsResource.of(roots.name, roots)
    own = secret_pb2.Secret(name=_leaf_secret(leaf.service))
    own.tls_certificate.certificate_chain.inline_string = leaf.chain_pem
    own.tls_certificate.private_key.inline_string = leaf.key_pem
    yield XdsResource.of(own.name, own)


def callers_secret(trust: ProxyTrust) -> Part:
    """Yields the secret that verifies the callers of our own mesh.

    It accepts only our trust domains, since another cluster's CA may have the same root. The domains are
    here and not in the rules, where a change would replace filter chains. Envoy's SPIFFE validator needs a
    self-signed root. Without one the mesh's CA is the anchor, and it signs no other domain.
    """
    secret = secret_pb2.Secret(name=CALLERS_SECRET)
    roots = DataSource(inline_string=trust.roots_pem)
    if is_anchored(trust.roots_pem):
        config = SPIFFECertValidatorConfig(
            trust_domains=[{"name": domain, "trust_bundle": roots} for domain in trust.domains]
        )
        validator = secret.validation_context.custom_validator_config
        validator.name = "envoy.tls.cert_validator.spiffe"
        validator.typed_config.CopyFrom(pack(config))
    else:
        secret.validation_context.trusted_ca.CopyFrom(roots)
    yield XdsResource.of(secret.name, secret)


def peer_secret(peer: PeerTrust) -> Part:
    """Yields the secret that verifies the callers of one peer. A bad one affects only that peer."""
    secret = secret_pb2.Secret(name=_callers_secret(peer.name))
    secret.validation_context.trusted_ca.inline_string = peer.roots_pem
    yield XdsResource.of(secret.name, secret)


def called_peer_secret(peer: PeerTrust) -> Part:
    """Yields the secret that verifies the services of one peer. It has only that peer's own roots."""
    secret = secret_pb2.Secret(name=_PEER_ROOTS + peer.name)
    secret.validation_context.trusted_ca.inline_string = peer.roots_pem
    yield XdsResource.of(secret.name, secret)


def branch_secret(branch: str, roots_pem: str) -> Part:
    """Yields the secret that verifies the services of one branch, both as callers and when called."""
    secret = secret_pb2.Secret(name=_BRANCH_ROOTS + branch)
    secret.validation_context.trusted_ca.inline_string = roots_pem
    yield XdsResource.of(secret.name, secret)


def knows_port_curve(envoy_version: tuple[int, ...]) -> bool:
    """Returns False if this Envoy could reject a resource with `PORT_CURVE`. The version may be unknown."""
    return not envoy_version or envoy_version >= _PORT_CURVE_ENVOY_MIN


def accepting(
    service: str,
    protocol: str,
    *,
    callers: CertificateValidationContext,
    peer: str = "",
    branch: str = "",
    port_hints: Sequence[str] = (),
    has_port_curve: bool = False,
) -> TransportSocket:
    """Returns the transport socket of a listener that shows the certificate of `service`.

    It trusts the roots of `peer` or `branch`, or ours. `callers` is the `validation` of the certificates.
    Native gRPC clients insist on the ALPN name `h2`.
    `http/1.1` is never selected, because a calling TCP proxy offers it for any protocol. A caller that names
    a device's port insists on one of the `port_hints`, or on `PORT_CURVE`.
    """
    common = _common(service, (*port_hints, *(["h2"] if protocol in HTTP2_PROTOCOLS else [])))
    if has_port_curve:
        common.tls_params.ecdh_curves.extend((*_DEFAULT_CURVES, PORT_CURVE))
    roots = _BRANCH_ROOTS + branch if branch else _callers_secret(peer)
    return _socket(verifying_callers(), common, callers, roots)


def verifying_callers() -> tls_pb2.DownstreamTlsContext:
    """Returns the context of a listener that verifies the caller's certificate in every handshake.

    Envoy does not do that when it resumes a session. A ticket of TLS 1.3 can be renewed for a week, whatever
    the `session_timeout`, so a caller could open connections long after its certificate has expired.
    """
    return tls_pb2.DownstreamTlsContext(
        require_client_certificate={"value": True},
        disable_stateless_session_resumption=True,
        disable_stateful_session_resumption=True,
    )


def accepting_external(
    gateway: str, wanted: GatewayTLSConfig, alpn: Sequence[str]
) -> TransportSocket | None:
    """Returns the transport socket of an ingress gateway's listener, or None if it has no TLS."""
    source = wanted.source
    if not (wanted.enabled or source.cluster_name or source.cert_resource):
        return None
    context = tls_pb2.DownstreamTlsContext(common_tls_context=_common(gateway, alpn))
    restrict(context, wanted.options)
    if source.cert_resource:
        secret = context.common_tls_context.tls_certificate_sds_secret_configs[0]
        secret.CopyFrom(_operator_sds(source))
    return TransportSocket(name=_SOCKET, typed_config=pack(context))


def accepting_clients(
    gateway: str, shown: Sequence[str], wanted: APIGatewayTLSConfiguration, alpn: Sequence[str]
) -> TransportSocket:
    """Returns the socket of an API gateway.

    It shows the certificate from the operator's SDS server, one of these secrets, or else its own leaf.
    """
    context = tls_pb2.DownstreamTlsContext()
    common = context.common_tls_context
    common.alpn_protocols.extend(alpn)
    configs = common.tls_certificate_sds_secret_configs
    if source := wanted.sds_source:
        configs.append(_operator_sds(source))
    else:
        configs.extend(map(_sds, shown or [_leaf_secret(gateway)]))
    restrict(context, wanted.options)
    return TransportSocket(name=_SOCKET, typed_config=pack(context))


def calling(
    service: str,
    sni: str,
    identities: Iterable[str],
    alpn: Sequence[str],
    *,
    awaits_application: bool = False,
    names_port: bool = False,
    peer: str = "",
    branch: str = "",
) -> TransportSocket:
    """Returns the socket by which `service` calls one of the SPIFFE `identities`, or anybody.

    With `peer` or `branch`, only the roots of its `called_peer_secret` or `branch_secret` are trusted.

    With `awaits_application`, the handshake fails if the called Envoy cannot connect to its TCP application.
    That Envoy answers the first message immediately, but reads no second one before it has connected. So the
    caller begins with a curve that Envoy does not prefer, and is asked again (RFC 8446, 4.1.4).

    With `names_port`, the handshake fails unless a device answers.
    """
    # The catalog finds a service regardless of case.
    called = validation(StringMatcher(exact=uri, ignore_case=True) for uri in identities)
    common = _common(service, alpn)
    if names_port:
        common.tls_params.ecdh_curves.append(PORT_CURVE)
    elif awaits_application:
        common.tls_params.ecdh_curves.extend(("P-256", "X25519"))
    roots = _PEER_ROOTS + peer if peer else ROOTS_SECRET
    roots = _BRANCH_ROOTS + branch if branch else roots
    return _socket(tls_pb2.UpstreamTlsContext(sni=sni), common, called, roots)


def calling_external(link: LinkedService, alpn: Sequence[str]) -> TransportSocket:
    """Returns the transport socket towards a service outside of the mesh. Envoy reads the files."""
    context = tls_pb2.UpstreamTlsContext(sni=link.sni)
    common = context.common_tls_context
    common.tls_params.tls_maximum_protocol_version = common.tls_params.TLSv1_3
    common.alpn_protocols.extend(alpn)
    common.validation_context.trusted_ca.filename = link.ca_file
    if link.sni:
        names = common.validation_context.match_typed_subject_alt_names
        names.add(san_type="DNS", matcher={"exact": link.sni})
    if link.cert_file:
        common.tls_certificates.add(
            certificate_chain={"filename": link.cert_file}, private_key={"filename": link.key_file}
        )
    return TransportSocket(name=_SOCKET, typed_config=pack(context))


def calling_host(host: str, roots: DataSource, *, sends_sni: bool) -> TransportSocket:
    """Returns the socket towards a web server. Names are always sent as SNI."""
    context = _host_context(host, roots, sends_sni=sends_sni)
    return TransportSocket(name=_SOCKET, typed_config=pack(context))


def calling_target(credentials: ExternalCredentials, protocol: str) -> TransportSocket:
    """Returns the socket from a sidecar towards its external service."""
    roots = DataSource(inline_string=credentials.roots_pem)
    context = _host_context(credentials.server_name, roots, sends_sni=False)
    common = context.common_tls_context
    if credentials.pin:  # Without a CA, Envoy checks neither the issuer nor the dates.
        pinned = CertificateValidationContext(verify_certificate_hash=[credentials.pin])
        common.validation_context.CopyFrom(pinned)
    common.alpn_protocols.extend(() if protocol == "tcp" else alpn_of(protocol))
    if credentials.chain_pem:
        common.tls_certificates.add(
            certificate_chain={"inline_string": credentials.chain_pem},
            private_key={"inline_string": credentials.key_pem},
        )
    return TransportSocket(name=_SOCKET, typed_config=pack(context))


def _host_context(host: str, roots: DataSource, *, sends_sni: bool) -> tls_pb2.UpstreamTlsContext:
    context = tls_pb2.UpstreamTlsContext(
        sni=host if sends_sni or not is_ip(host) else "",
        common_tls_context={
            "tls_params": {"tls_maximum_protocol_version": "TLSv1_3"},
            "validation_context": {"trusted_ca": roots},
        },
    )
    names = context.common_tls_context.validation_context.match_typed_subject_alt_names
    names.add(san_type="IP_ADDRESS" if is_ip(host) else "DNS", matcher={"exact": host})
    return context


def validation(identities: Iterable[StringMatcher]) -> CertificateValidationContext:
    """Returns the check of a peer's certificate. Raises `ResourceTooLargeError`.

    The peer's SPIFFE ID has to fit one of the matchers, if there are any.
    """
    names = (
        common_pb2.SubjectAltNameMatcher(san_type="URI", matcher=matcher) for matcher in identities
    )
    return CertificateValidationContext(match_typed_subject_alt_names=within_limit(names))


def is_mutual(context: TlsContext) -> bool:
    """Returns True if the TLS context of a listener or a cluster has other proxies as its peers."""
    peers = context.common_tls_context.combined_validation_context
    return peers.HasField("validation_context_sds_secret_config")


def restrict(context: TlsContext, options: TlsOptions, unknown_curves: Container[str] = ()) -> None:
    """Sets the versions, cipher suites and curves in the TLS context of a listener or a cluster.

    Raises ValueError if all curves are unknown. Envoy would refuse the resource, and keep its old rules.
    """
    parameters = context.common_tls_context.tls_params
    version_of = parameters.TlsProtocol.Value
    if options.tls_min_version in TLS_VERSIONS:
        parameters.tls_minimum_protocol_version = version_of(options.tls_min_version)
    if options.tls_max_version in TLS_VERSIONS:
        parameters.tls_maximum_protocol_version = version_of(options.tls_max_version)
    suites = dict.fromkeys(options.cipher_suites or ())
    parameters.cipher_suites.extend(CIPHER_SUITES[suite] for suite in suites)
    curves = dict.fromkeys(options.ecdh_curves or ())
    if not curves or parameters.ecdh_curves == [PORT_CURVE]:
        return
    if not (known := [curve for curve in curves if curve not in unknown_curves]):
        raise ValueError("this Envoy knows none of the ECDHCurves: upgrade it, or add X25519")
    parameters.ecdh_curves[:] = known + [PORT_CURVE] * (PORT_CURVE in parameters.ecdh_curves)


def restrict_caller(
    context: tls_pb2.UpstreamTlsContext,
    outgoing: TlsOptions,
    incoming: TlsOptions,
    unknown_curves: Container[str],
) -> None:
    """Restricts a context from `calling`, and keeps `awaits_application` if the curves allow that.

    They do not if the sides share only one, or agree on the hybrid curve, whose key Envoy always sends.
    """
    curves = context.common_tls_context.tls_params.ecdh_curves
    awaits_application = bool(curves)
    restrict(context, outgoing, unknown_curves)
    selected = next((curve for curve in incoming.ecdh_curves or () if curve in curves), None)
    if awaits_application and selected != HYBRID_CURVE:
        curves[:] = sorted(curves, key=lambda curve: curve == selected)


def _common(service: str, alpn: Sequence[str]) -> tls_pb2.CommonTlsContext:
    return tls_pb2.CommonTlsContext(
        tls_params={"tls_maximum_protocol_version": "TLSv1_3"},  # Envoy's clients stop at 1.2
        tls_certificate_sds_secret_configs=[_sds(_leaf_secret(service))],
        alpn_protocols=alpn,
    )


def _leaf_secret(service: str) -> str:
    return LEAF_PREFIX + service


def _callers_secret(peer: str) -> str:
    return f"{CALLERS_SECRET}:{peer}" if peer else CALLERS_SECRET


def _sds(name: str) -> secret_pb2.SdsSecretConfig:
    return secret_pb2.SdsSecretConfig(name=name, sds_config=FROM_AGENT)


def _operator_sds(source: GatewayTLSSDSConfig) -> secret_pb2.SdsSecretConfig:
    secret = secret_pb2.SdsSecretConfig(name=source.cert_resource)
    server = secret.sds_config.api_config_source
    server.api_type = server.GRPC
    server.transport_api_version = V3
    server.grpc_services.add(envoy_grpc={"cluster_name": source.cluster_name})
    return secret


def _socket(
    context: TlsContext,
    common: tls_pb2.CommonTlsContext,
    peers: CertificateValidationContext,
    roots: str = ROOTS_SECRET,
) -> TransportSocket:
    context.common_tls_context.CopyFrom(common)
    combined = context.common_tls_context.combined_validation_context
    combined.default_validation_context.CopyFrom(peers)
    combined.validation_context_sds_secret_config.CopyFrom(_sds(roots))
    return TransportSocket(name=_SOCKET, typed_config=pack(context))
