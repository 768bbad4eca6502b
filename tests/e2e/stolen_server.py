"""An attacker who has the disk of a real server, and reaches only the gateway port of dc1."""

import json
import socket
import ssl
from collections.abc import Sequence
from contextlib import ExitStack, suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import msgspec

from proconsul.dev import netns
from proconsul.domain.base import decode, encode
from proconsul.domain.federation.membership import Membership
from proconsul.domain.federation.promotion import RolesResponse
from proconsul.domain.federation.roles import Roles
from proconsul.domain.federation.sync import ChangesResponse
from proconsul.domain.operator.types import SnapshotRequest
from proconsul.federation.membership.protocol import Hello
from proconsul.federation.membership.summary import BUCKETS
from proconsul.host.setup.saved_state import SavedState
from proconsul.net import trust
from proconsul.pki import agent_ca, ca
from proconsul.pki.certificates import load_key
from proconsul.rpc.dialer import Purpose
from proconsul.rpc.methods import REPLICATION_CHANGES
from proconsul.rpc.table import Method
from proconsul.server.replication.fingerprint import federation_fingerprint
from proconsul.util import defaults
from proconsul.wire.netrpc import encode_request, response_decoder
from tests.e2e.setup_federation import GET, Node
from tests.support.simulation.hostile_requests import UNITS, request_for_all

TIMEOUT_S = 30.0


class StolenServer:
    """It speaks the protocols itself, so that no check in the victim's own agent can stop it."""

    def __init__(self, victim: Node, gateway: Node) -> None:
        self.victim = victim
        self._gateway = gateway.shell.address, 8443
        self._disk: Path = victim.shell.directory / "own"
        self._identity = (self._disk / "data" / defaults.AGENT_CERT_FILE).read_text()
        self._trust_domain = json.loads(gateway.run(f"{GET}/connect/ca/roots"))["TrustDomain"]
        victim.run("proconsul snapshot save own/stolen.snap")
        with (self._disk / "stolen.snap").open("rb") as archive:
            self._state = SavedState(archive)

    def finds_on_disk(self, secret: str) -> bool:
        files = filter(Path.is_file, self._disk.rglob("*"))
        return any(secret.encode() in path.read_bytes() for path in files)

    def gets_snapshot(self, token: str) -> bool:
        """Returns True if dc1 sends a gzip archive."""
        received = b""
        with suppress(ssl.SSLError, ConnectionError), self._dial(Purpose.RPC_SNAPSHOT) as stream:
            stream.sendall(encode(SnapshotRequest("dc1", token)))
            while b"\x1f\x8b" not in received and (data := stream.recv(65536)):
                received += data
        return b"\x1f\x8b" in received

    def call(self, method: Method, request: Any) -> bytes:
        """Makes an RPC to dc1, and returns the first bytes of the response."""
        with self._dial(Purpose.RPC_SINGLE) as stream:
            stream.sendall(encode_request(method.name, 1, encode(request)))
            return stream.recv(65536)

    def read_acls(self, site: str, token: str) -> bytes:
        """Requests all ACLs in the name of a site. Returns the response with the rows, or the error."""
        earlier = None
        with self._dial(Purpose.RPC_SINGLE) as stream:
            responses = response_decoder()
            for number in (1, 2):
                body = encode(request_for_all(site, UNITS[0], token, earlier))
                stream.sendall(encode_request(REPLICATION_CHANGES.name, number, body))
                while (response := responses.next()) is None:
                    data = stream.recv(65536)
                    assert data, "dc1 has closed the connection"
                    responses.feed(data)
                if response.error:
                    return response.error.encode()
                earlier = decode(response.body, ChangesResponse)
        return encode(earlier)

    @property
    def roles(self) -> Roles:
        return self._state.record.roles

    def exchange(self, roles: Roles, rows: Membership) -> None:
        """Greets dc1 with these roles, and reports these rows. Fails unless dc1 has read them all."""
        own = federation_fingerprint(self._state.store)
        claim = RolesResponse(roles.primary("dc1"), roles, own.cluster_id, own.acls_created_ns)
        hello = Hello(self.victim.datacenter, self.victim.name, claim, (), "differs")
        with self._dial(Purpose.MEMBERSHIP) as stream, stream.makefile("rb") as responses:
            for message in (hello, [""] * BUCKETS, [], rows.encode()):
                data = msgspec.json.encode(message)
                stream.sendall(len(data).to_bytes(4) + data)
                assert responses.read(int.from_bytes(responses.read(4)))

    def forge(self, datacenter: str, service: str) -> str:
        """Returns a certificate chain and its key, which the stolen key of the mesh's CA has signed."""
        (signer,) = (
            row for row in self._state.store.tables.ca_provider_states.values() if row.private_key
        )
        uri = f"spiffe://{self._trust_domain}/ns/default/dc/{datacenter}/svc/{service}"
        key = agent_ca.new_key()
        leaf = ca.sign_leaf(
            load_key(key).public_key(),
            ca.LeafSubject(service, uri),
            ca.Authority(signer.signing_cert, signer.private_key),
            1 << 40,
            datetime.now(UTC),
            timedelta(days=1),
        )
        return leaf.pem + signer.signing_cert + key

    def open_call(self, service: str, identity: str, hints: Sequence[str]) -> socket.socket | None:
        """Returns a connection on which a service of dc1 has sent its greeting, or None if it is refused."""
        name = f"{service}.default.dc1.internal.{self._trust_domain}"
        with suppress(ssl.SSLError, ConnectionError), ExitStack() as unless_greeted:
            stream = unless_greeted.enter_context(self._connect(name, identity, hints))
            if stream.recv(100):
                unless_greeted.pop_all()
                return stream
        return None

    def _dial(self, purpose: Purpose) -> ssl.SSLSocket:
        return self._connect("server.dc1.consul", self._identity, [purpose.alpn])

    def _connect(self, name: str, identity: str, alpn: Sequence[str]) -> ssl.SSLSocket:
        context = trust.client_context(verify=False)
        trust.load_pair(context, identity, identity)
        context.set_alpn_protocols(alpn)
        plain = netns.connect(self.victim.shell.namespace, self._gateway, TIMEOUT_S)
        return context.wrap_socket(plain, server_hostname=name)
