"""A leader in memory with the peer `acme`, whose stream, bundle and imports a test sets by hand."""

from typing import Any
from uuid import uuid4

from proconsul.domain.acl.authorizer import EVERYTHING, Authorizer
from proconsul.domain.catalog import types as catalog
from proconsul.domain.log.messages import MessageType
from proconsul.domain.peering import types as p
from proconsul.peering.status.report import PeeringReport
from proconsul.peering.status.reporter import PeeringReporter
from proconsul.peering.tracker import PeerError, StreamFault, StreamTracker
from proconsul.settings.acl import AclSettings
from tests.support.blocking import run_blocking
from tests.support.configs import changed
from tests.support.endpoint_support import registration
from tests.support.why_support import NOW, Datacenter, certificate

DOMAIN = "acme.consul"
PEER_ROOT = certificate(NOW.replace(year=2020))


class Peered:
    """`server` denies calls by default. Its stream to acme is up, unless a token has yet to be used."""

    def __init__(self, server: Datacenter | None = None, *, role: str = "dialer") -> None:
        self.server = server = server or Datacenter("dc1")
        routes: Any = None
        tracker = StreamTracker()
        acl = AclSettings(enabled=True, default_policy="deny")
        server.config = changed(server.config, acl=acl)
        self.reporter = PeeringReporter(server, tracker, routes, server.router)
        server.serve(self.reporter.subsystem())
        addresses = ["192.0.2.1:8443"] if role == "dialer" else None
        self.row = p.Peering(str(uuid4()), "acme", peer_server_addresses=addresses)
        self.stream = tracker.record(self.row.id)
        self.apply(MessageType.PEERING_WRITE, p.PeeringWriteRequest(self.row))
        token = str(uuid4())
        secret = str(uuid4())
        steps = {
            "dialer": {"dial": p.Secret(secret)},
            "acceptor": {"generate": p.Secret(token), "exchange": p.Secret(token, secret)},
            "inviter": {"generate": p.Secret(token)},
        }
        for step, value in steps[role].items():
            request = p.SecretsRequest(self.row.id, **{step: value})
            self.apply(MessageType.PEERING_SECRETS_WRITE, request)
        if role != "inviter":
            self.stream.connect()
            self.bundle(DOMAIN, PEER_ROOT)

    def apply(self, type_: MessageType, request: object, peer: str = "") -> None:
        run_blocking(self.server.apply(type_, request, peer=peer))

    def fail(self, cause: StreamFault, detail: str = "refused") -> None:
        self.stream.fail(PeerError(cause, detail))

    def bundle(self, domain: str, *roots: str) -> None:
        bundle = p.TrustBundle(domain, "acme", root_pems=[*roots])
        self.apply(MessageType.PEERING_TRUST_BUNDLE_WRITE, p.BundleWriteRequest(bundle))

    def export(self, *names: str, to: str = "acme") -> None:
        services = [{"Name": name, "Consumers": [{"Peer": to}]} for name in names]
        self.server.configure("exported-services", "default", Services=services)

    def intend(self, destination: str, *sources: tuple[str, str, str]) -> None:
        """Each source is a name, a peer and an action."""
        rows = [{"Name": name, "Peer": peer, "Action": action} for name, peer, action in sources]
        self.server.configure("service-intentions", destination, Sources=rows)

    def gateway(self, status: str = "passing") -> None:
        self.server.register("gateway", status, kind=catalog.MESH_GATEWAY)

    def imports(
        self,
        name: str,
        gateway: str = "passing",
        address: str = "192.0.2.7",
        instance: str = "passing",
        *,
        peer: str = "acme",
        our_name: str = "us",
        datacenter: str = "dc1",
    ) -> None:
        """Imports a service, and with the status of a gateway also its mesh endpoint."""
        meta = catalog.PeerMeta(
            [f"{name}.default.default.{our_name}.external.{DOMAIN}"],
            [f"spiffe://{DOMAIN}/ns/default/dc/{datacenter}/svc/{name}"],
        )
        proxy = catalog.NodeService(
            catalog.CONNECT_PROXY,
            service=f"{name}-sidecar-proxy",
            port=8443,
            proxy=catalog.ConnectProxyConfig(name),
            connect=catalog.ServiceConnect(peer_meta=meta),
        )
        rows = [(catalog.NodeService(service=name), instance), (proxy, gateway)]
        for service, status in rows if gateway else rows[:1]:
            key = service.service
            request = registration(
                node="theirs",
                address=address,
                peer_name=peer,
                service=changed(service, id=key, peer_name=peer),
                check=catalog.HealthCheck(
                    "theirs", key, status=status, service_id=key, peer_name=peer
                ),
            )
            self.apply(MessageType.REGISTER, request, peer)

    def report(self, authorizer: Authorizer = EVERYTHING) -> PeeringReport:
        return run_blocking(self.reporter.report("", authorizer))

    def causes(self, authorizer: Authorizer = EVERYTHING) -> str:
        """Returns the health of acme, and the causes of all problems."""
        report = self.report(authorizer)
        problems = (*report.peers[0].problems, *report.problems)
        return " ".join([report.peers[0].health, *(problem.cause for problem in problems)])

    def remedy(self) -> str:
        return self.report().peers[0].problems[0].remedy
