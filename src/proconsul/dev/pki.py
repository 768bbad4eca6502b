"""The keys and tokens of a world: one CA, a certificate for each agent, a gossip key, and ACL tokens.

Key files have mode 0600. Tokens are created in the primary datacenter, for worlds whose ACLs deny by
default.
"""

import base64
import os
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path

import msgspec

from proconsul.client import calls
from proconsul.client.models import ACLLink
from proconsul.cluster import tls_files
from proconsul.dev.api import Api
from proconsul.dev.spec import AclSpec, Host
from proconsul.dev.waiting import WAIT_TIMEOUT_S, until
from proconsul.domain.enrolment.agent_ca import AgentName, Trust
from proconsul.domain.enrolment.machines import CLIENT, GATEWAY, SERVER
from proconsul.domain.federation.membership import Membership
from proconsul.domain.federation.membership_rows import UNLISTED_KEYS
from proconsul.pki import agent_ca, certs
from proconsul.runtime import atomic_file
from proconsul.util import defaults


@dataclass(frozen=True, slots=True)
class AgentKeys:
    """Paths of an agent's files, as its configuration needs them."""

    ca: Path
    certificate: Path
    key: Path


class Pki:
    """Creates files in `directory` when they are needed, and those of each host only once."""

    def __init__(self, directory: Path) -> None:
        directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        self._directory = directory
        self._ca = certs.create_ca()
        self.ca_file = directory / "consul-agent-ca.pem"
        certs.write_new(self.ca_file, self._ca.certificate, secret=False)
        certs.write_new(directory / "consul-agent-ca-key.pem", self._ca.key, secret=True)
        self.gossip_key = base64.b64encode(os.urandom(32)).decode()
        self._root = agent_ca.create_root(1, datetime.now(UTC))
        self._record = Membership()
        self._managed: dict[str, AgentKeys] = {}

    def enrol(self, host: Host, data: Path, primary: str) -> None:
        """Gives a host its first certificate of the managed CA, as an invitation would."""
        own = data / defaults.AGENT_CERT_FILE
        self._managed[host.label] = AgentKeys(data / defaults.AGENT_CA_FILE, own, own)
        if own.exists():
            return
        root = self._root
        name = AgentName(host.datacenter.name, host.name, host.is_server, (host.lan,))
        record = self._record.merged(Membership.of(Trust().with_root(primary, root), UNLISTED_KEYS))
        role = SERVER if host.is_server else GATEWAY if host.is_gateway else CLIENT
        row = tls_files.enrol_offline(data, name, (role,), root, record)
        self._record = record.merged(Membership.of(row))
        if host.is_server and host.is_primary:  # any of them may be the first leader
            atomic_file.write(data / tls_files.FIRST_CA_FILE, msgspec.json.encode(root).decode())

    def keys(self, host: Host) -> AgentKeys:
        if host.label in self._managed:
            return self._managed[host.label]
        stem = self._directory / host.label
        paths = AgentKeys(
            self.ca_file, stem.with_suffix(".pem"), stem.with_name(f"{stem.name}-key.pem")
        )
        if not paths.key.exists():
            pair = certs.create_certificate(
                self._ca,
                certs.CertificateRole.SERVER if host.is_server else certs.CertificateRole.CLIENT,
                datacenter=host.datacenter.name,
                node=host.name if host.is_server else "",
            )
            self._write(paths, pair)
        return paths

    def replace(self, host: Host, pair: certs.KeyPair) -> None:
        """Gives a host another certificate, such as a wrong one, before it (re)starts."""
        paths = self.keys(host)
        paths.certificate.unlink()
        paths.key.unlink()
        self._write(paths, pair)

    @property
    def authority(self) -> certs.KeyPair:
        """The CA itself, for tests that need unusual certificates."""
        return self._ca

    @staticmethod
    def _write(paths: AgentKeys, pair: certs.KeyPair) -> None:
        certs.write_new(paths.certificate, pair.certificate, secret=False)
        certs.write_new(paths.key, pair.key, secret=True)


AGENT_RULES = """
node_prefix "" { policy = "write" }
service_prefix "" { policy = "read" }
"""
"""The rules of agents: they register their node, and services of any name with their own tokens."""

REPLICATION_RULES = """
acl = "write"
operator = "write"
service_prefix "" {
  policy = "read"
  intentions = "read"
}
"""
"""The rules for servers of a secondary datacenter, as in Consul's guides.

They allow copying ACLs with their tokens, config entries, CA certificates, federation states and
intentions.
"""

GATEWAY_RULES = """
mesh = "write"
peering = "read"
service "mesh-gateway" { policy = "write" }
service_prefix "" { policy = "read" }
node_prefix "" { policy = "read" }
agent_prefix "" { policy = "read" }
"""
"""The rules for mesh gateways, as in the guides of today's Consul. Consul 1.8 lacks the first two."""


def make_tokens(api: Api, acl: AclSpec, timeout_s: float = WAIT_TIMEOUT_S) -> None:
    """Creates the tokens and their policies as soon as the primary has a leader.

    `api` is that of an agent in the primary. Raises WorldError.
    """
    for name, secret, rules in (
        ("agent", acl.agent, AGENT_RULES),
        ("replication", acl.replication, REPLICATION_RULES),
        ("gateway", acl.gateway, GATEWAY_RULES),
    ):
        if not secret:
            continue

        def make(name: str = name, secret: str = secret, rules: str = rules) -> None:
            if name not in {policy.name for policy in api.execute(calls.acl.policies())}:
                api.execute(calls.acl.create_policy(name=name, rules=rules))
            # An attempt that timed out may have created it, and a secret cannot be used twice.
            if name not in {token.description for token in api.execute(calls.acl.tokens())}:
                links = [ACLLink(name=name)]
                api.execute(
                    calls.acl.create_token(secret_id=secret, description=name, policies=links)
                )

        until(make, f"the {name} token", timeout_s)
