"""A datacenter's CA on a state of its own, and OpenSSL's verification of what it signs."""

import os
import ssl
import tempfile
import time
from typing import Any

from proconsul.compat.releases import THIS_BUILD
from proconsul.domain.mesh.ca import types as ca
from proconsul.domain.mesh.ca.config import DEFAULTS
from proconsul.domain.mesh.ca.spiffe import AgentId, SpiffeServiceId
from proconsul.domain.options import DCSpecificRequest
from proconsul.domain.root_renewal import PROBATION_S
from proconsul.mesh.ca.authority import CertificateAuthority
from proconsul.mesh.ca.secondary import SecondaryCa
from proconsul.mesh.ca.signing import LeafSigner
from proconsul.pki.ca import LeafSubject, leaf_request
from proconsul.pki.certificates import key_pem_of
from proconsul.pki.mesh_keys import generate
from proconsul.rpc import methods
from proconsul.rpc.table import Method
from proconsul.server.replication.replicator import ReplicationSource
from proconsul.server.timers.expiry import ExpiryClock
from proconsul.settings.services import Connect
from tests.support.endpoint_support import ServerInMemory

CLUSTER = "11111111-2222-3333-4444-555555555555"


class Datacenter(ServerInMemory):
    """A leader with a CA, whose calls go to `remote`. Time stands still unless a test moves it."""

    def __init__(self, name: str = "dc1", *, is_primary: bool = True, **initial: Any) -> None:
        connect = Connect(ca_provider="consul", ca_config=initial)
        super().__init__(name, name if is_primary else "dc1", connect=connect)
        self.remote: Datacenter = self
        self.now_ns = 1_900_000_000_000_000_000
        # `remote` does not serve the fingerprint by which a secondary recognises its primary.
        self.primary.source = lambda: ReplicationSource(str, self.primary_appeared)
        self.ca = CertificateAuthority(self)
        self.signer = LeafSigner(self.ca)
        self.refusal: Exception | None = None

    def believed_clock(self) -> ExpiryClock:
        """Returns the clock of a leader that has seen `now_ns` arrive without a jump."""
        clock = ExpiryClock(self.unix_ns)
        clock._began -= PROBATION_S
        return clock

    @property
    def root_ids(self) -> list[str]:
        return [root.id for root in self.store.connect.roots().value]

    @property
    def roots_pem(self) -> str:
        return "".join(root.root_cert for root in self.store.connect.roots().value)

    async def roots(self, _request: DCSpecificRequest) -> ca.IndexedCARoots:
        index, (roots, config), _ = self.store.connect.roots_and_config()
        active = next((root.id for root in roots if root.active), "")
        domain = f"{config.cluster_id}.consul" if config else ""
        return ca.IndexedCARoots(
            trust_domain=domain, active_root_id=active, roots=roots, index=index
        )

    async def call(self, method: Method, _request: Any) -> list[str]:
        assert method == methods.CATALOG_LIST_DATACENTERS
        return [self.datacenter]

    async def call_datacenter(self, method: Method, _datacenter: str, request: Any) -> Any:
        primary = self.remote
        if method == methods.CONNECT_CA_ROOTS:
            return await primary.roots(request)
        assert method == methods.CONNECT_CA_SIGN_INTERMEDIATE
        if primary.refusal is not None:
            raise primary.refusal
        names_holders = self.replicas.primary().has(THIS_BUILD.capabilities)
        holder = f"{self.datacenter}.0" if names_holders else ""
        return await primary.ca.provider().sign_intermediate(request.csr, holder)

    def secondary_of(self, primary: Datacenter) -> SecondaryCa:
        self.remote = primary
        self.run_beside(THIS_BUILD, self.config.identity.primary_datacenter)
        return SecondaryCa(self.ca)

    async def leaf(self, service: str = "web") -> tuple[ca.IssuedCert, str]:
        """A service's certificate and key."""
        config = self.ca.config
        assert config is not None
        identity = SpiffeServiceId(
            f"{config.cluster_id}.consul", "default", self.datacenter, service
        )
        return await self.issue(identity)

    async def issue(
        self, identity: SpiffeServiceId | AgentId, *dns_names: str
    ) -> tuple[ca.IssuedCert, str]:
        key = generate()
        request = leaf_request(LeafSubject(identity.common_name, identity.uri, dns_names), key)
        return await self.signer.sign(await self.signer.check(request)), key_pem_of(key)

    async def rotate(self, **config: Any) -> None:
        """New settings; by default with a new key."""
        given = config or {"PrivateKey": key_pem_of(generate())}
        await self.ca.update_configuration(
            ca.CAConfiguration(provider="consul", config={**DEFAULTS, **given})
        )


def accepted(leaf: ca.IssuedCert, key_pem: str, roots_pem: str) -> bool:
    """Whether OpenSSL takes the leaf of both sides of a TLS connection, trusting only `roots_pem`."""
    server, client = (_context(p, leaf, key_pem, roots_pem) for p in _PROTOCOLS)
    wires = ssl.MemoryBIO(), ssl.MemoryBIO()
    sides = [
        server.wrap_bio(wires[0], wires[1], server_side=True),
        client.wrap_bio(wires[1], wires[0]),
    ]
    for _ in range(6):
        for side in sides:
            try:
                side.do_handshake()
            except ssl.SSLWantReadError:
                continue
            except ssl.SSLCertVerificationError:
                return False
    return all(side.getpeercert() for side in sides)


_PROTOCOLS = ssl.PROTOCOL_TLS_SERVER, ssl.PROTOCOL_TLS_CLIENT


def _context(protocol: int, leaf: ca.IssuedCert, key_pem: str, roots_pem: str) -> ssl.SSLContext:
    context = ssl.SSLContext(protocol)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_REQUIRED
    context.load_verify_locations(cadata=roots_pem)
    with tempfile.NamedTemporaryFile("w", delete=False) as file:
        file.write(leaf.cert_pem + key_pem)
    context.load_cert_chain(file.name)
    os.unlink(file.name)
    return context


async def made_primary(**initial: Any) -> Datacenter:
    primary = Datacenter("dc1", ClusterID=CLUSTER, **initial)
    primary.now_ns = time.time_ns()
    await primary.ca.initialize_primary()
    return primary


async def made_secondary(primary: Datacenter) -> Datacenter:
    secondary = Datacenter("dc2", is_primary=False)
    secondary.now_ns = primary.now_ns
    await secondary.secondary_of(primary).adopt(await primary.roots(None))  # type: ignore[arg-type]
    return secondary
