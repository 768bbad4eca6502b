"""The names in the mesh's certificates: SPIFFE IDs, common names and DNS names (`agent/connect/uri*.go`).

An ID is a URI in a certificate. It belongs to a service, to an agent (AutoEncrypt), to the servers or
the mesh gateways (cluster peering), or to the CA itself.

Agents accept a certificate of the mesh's CA as a server's if it has the name `server.<dc>.<domain>`. DNS
names are therefore checked by their form, and stored in a single spelling, so that later comparisons see
the same name. Within the agents' domain, a service gets its own names, and an ingress gateway those of the
services that it exposes and the `Hosts` of its config entry. An agent gets all names
except those of servers.
"""

import re
from collections.abc import Iterable
from urllib.parse import quote, unquote, urlsplit

from msgspec import Struct

from proconsul.domain.errors import DomainError
from proconsul.domain.mesh.ca.stream_names import is_server_name

DEFAULT_NAMESPACE = "default"
COMMON_NAME_MAX = 64
_SERVICE_NAME_MAX = COMMON_NAME_MAX - 21
_SERVICE = re.compile(r"/ns/([^/]+)/dc/([^/]+)/svc/([^/]+)")
_AGENT = re.compile(r"/agent/client/dc/([^/]+)/id/([^/]+)")
_SERVERS = re.compile(r"/agent/server/dc/([^/]+)")
_GATEWAYS = re.compile(r"/gateway/mesh/dc/([^/]+)")
_NOT_DNS = re.compile("[^a-z0-9]")
_PATH_SAFE = "/$&+,:;=@"
"""Characters that Go's `URL.String` does not escape in a path, besides letters, digits and `-_.~`."""
URI_CHARS_MAX = 4096


class SpiffeError(DomainError):
    """The URI is not an ID of the mesh. The text is Consul's."""


class SpiffeServiceId(Struct, frozen=True):
    """A service in a datacenter. `host` is the trust domain."""

    host: str
    namespace: str
    datacenter: str
    service: str

    @property
    def uri(self) -> str:
        path = f"/ns/{self.namespace}/dc/{self.datacenter}/svc/{self.service}"
        return f"spiffe://{self.host}{quote(path, safe=_PATH_SAFE)}"

    @property
    def common_name(self) -> str:
        """The common name, shortened to the length that certificates allow."""
        service = _dns(self.service)
        namespace = self.namespace
        spare = _SERVICE_NAME_MAX - len(namespace)
        return f"{service[:spare]}.svc.{namespace}.{self.host[:8]}.consul"


class AgentId(Struct, frozen=True):
    """A client agent with a certificate from the servers. `agent` is its node name."""

    host: str
    datacenter: str
    agent: str

    @property
    def uri(self) -> str:
        path = f"/agent/client/dc/{self.datacenter}/id/{self.agent}"
        return f"spiffe://{self.host}{quote(path, safe=_PATH_SAFE)}"

    @property
    def common_name(self) -> str:
        return f"{_dns(self.agent)[:_SERVICE_NAME_MAX]}.agnt.{self.host[:8]}.consul"


class ServerId(Struct, frozen=True):
    """The servers of a datacenter, as cluster peers see them."""

    host: str
    datacenter: str

    @property
    def uri(self) -> str:
        return f"spiffe://{self.host}/agent/server/dc/{quote(self.datacenter, safe=_PATH_SAFE)}"

    @property
    def common_name(self) -> str:
        return f"server.{self.host[:8]}.consul"


class GatewayId(Struct, frozen=True):
    """The mesh gateways of a datacenter, when they end TLS for the requests of cluster peers."""

    host: str
    datacenter: str

    @property
    def uri(self) -> str:
        return f"spiffe://{self.host}/gateway/mesh/dc/{quote(self.datacenter, safe=_PATH_SAFE)}"

    @property
    def common_name(self) -> str:
        return f"gateway.{self.host[:8]}.consul"


LeafId = SpiffeServiceId | AgentId | ServerId | GatewayId


class SigningId(Struct, frozen=True):
    """The CA of a trust domain."""

    cluster_id: str
    domain: str = "consul"

    @property
    def host(self) -> str:
        """The trust domain."""
        return f"{self.cluster_id}.{self.domain}".lower()

    @property
    def uri(self) -> str:
        return f"spiffe://{self.host}"

    def can_sign(self, other: SpiffeId) -> bool:
        """Returns True if this CA may sign the ID: its own, or that of a service in its trust domain."""
        if isinstance(other, SigningId):
            return other.uri == self.uri
        return isinstance(other, SpiffeServiceId) and other.host.lower() == self.host


def reads_back(identity: LeafId) -> bool:
    """Returns True if parsing the ID's URI returns the same ID. Names with a slash would change it."""
    try:
        return parse(identity.uri) == identity
    except SpiffeError:
        return False


type SpiffeId = LeafId | SigningId


def parse(uri: str) -> SpiffeId:
    """Parses a URI. Raises `SpiffeError` with Consul's text."""
    if len(uri) > URI_CHARS_MAX:
        raise SpiffeError(f"SPIFFE ID of {len(uri)} characters is longer than {URI_CHARS_MAX}")
    try:
        if not uri.isascii() or not uri.isprintable() or " " in uri:
            raise ValueError("not a URI")  # `urlsplit` would silently drop some characters
        parts = urlsplit(uri)
    except ValueError as error:
        raise SpiffeError(f"SPIFFE ID is not in the expected format: {uri}") from error
    if parts.scheme != "spiffe":
        raise SpiffeError("SPIFFE ID must have 'spiffe' scheme")
    if match := _SERVICE.fullmatch(parts.path):
        namespace, datacenter, service = map(unquote, match.groups())
        return SpiffeServiceId(parts.netloc, namespace, datacenter, service)
    if match := _AGENT.fullmatch(parts.path):
        datacenter, agent = map(unquote, match.groups())
        return AgentId(parts.netloc, datacenter, agent)
    if match := _SERVERS.fullmatch(parts.path):
        return ServerId(parts.netloc, unquote(match[1]))
    if match := _GATEWAYS.fullmatch(parts.path):
        return GatewayId(parts.netloc, unquote(match[1]))
    cluster_id, dot, domain = parts.netloc.partition(".")
    if not parts.path and cluster_id and dot:
        return SigningId(cluster_id, domain)
    raise SpiffeError(f"SPIFFE ID is not in the expected format: {uri}")


def is_server_uri(uri: str) -> bool:
    """Returns True if the URI is a `ServerId`."""
    try:
        return isinstance(parse(uri), ServerId)
    except SpiffeError:
        return False


def trust_domains(current: str, of_roots: Iterable[str]) -> frozenset[str]:
    """Returns a mesh's trust domains, given the `ExternalTrustDomain` of each of its roots.

    There are several while a datacenter moves to another mesh.
    """
    clusters = (domain.partition(".")[0] for domain in of_roots)
    return frozenset({current, *(f"{name}.consul" for name in clusters if name)})


def authority_common_name(unique: str, cluster_id: str, *, primary: bool) -> str:
    """Returns the common name of a root, or of a secondary's CA. `unique` differs for each of them."""
    kind = "pri" if primary else "sec"
    return f"{kind}-{_dns(unique)[:8]}.consul.ca.{cluster_id[:8]}.consul"


def _dns(name: str) -> str:
    return _NOT_DNS.sub("", name.lower())


NAMES_MAX = 512
"""The limit for one certificate. An ingress gateway's has the names of all its hosts."""
NAME_CHARS_MAX = 253
_LABEL = re.compile(r"[a-z0-9_](?:[a-z0-9_-]{0,61}[a-z0-9_])?")
_SERVER = "server"
_INGRESS = "ingress"
_OF_SERVICES = frozenset({"service", "connect"})


class LeafNameError(DomainError):
    """This service or agent may not have the name. The text says what to do."""


def leaf_dns_name(
    name: str, domain: str, service: str = "", *, is_ingress_host: bool = False
) -> str:
    """Returns `name` in lower case and without a final dot, for a `service`, or for an agent with "".

    `domain` is the agents' domain in the same form. The first label may be a wildcard. With
    `is_ingress_host`, an operator has given the name to the service, so it need not be its own. Raises
    `LeafNameError`.
    """
    plain = name.lower().removesuffix(".")
    labels = plain.split(".")
    hosts = (
        labels[1:] if labels[0] == "*" and len(labels) > (1 if is_ingress_host else 2) else labels
    )
    if len(plain) > NAME_CHARS_MAX or not all(map(_LABEL.fullmatch, hosts)):
        raise LeafNameError(f"CSR asks for {name!r}, which is not a DNS name: correct dns_san")
    is_for_peers = is_server_name(plain.replace("*", _SERVER))  # whatever the agents' domain is
    if plain != domain and not plain.endswith(f".{domain}") and not is_for_peers:
        return plain
    own = plain.removesuffix(domain).rstrip(".").split(".")
    if is_for_peers or _SERVER in own or (own[0] == "*" and _INGRESS not in own[1:2]):
        raise LeafNameError(
            f'CSR asks for the DNS name "{name}": services and agents may not have names of servers,'
            " remove it from dns_san"
        )
    if service and not is_ingress_host and not _may_have_labels(service.lower(), own):
        raise LeafNameError(
            f'CSR of service "{service}" asks for the DNS name "{name}", which is not its own'
        )
    return plain


def _may_have_labels(service: str, labels: list[str]) -> bool:
    """Returns True if the service may have the labels before the domain: [tag,] name, kind[, datacenter]."""
    for at in (len(labels) - 1, len(labels) - 2):
        if at > 0 and labels[at] in _OF_SERVICES:
            return labels[at - 1] == service
        if at > 0 and labels[at] == _INGRESS:
            return True
    return False
