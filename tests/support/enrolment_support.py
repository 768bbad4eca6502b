"""In-process servers with a managed CA and default deny, and machines that enrol with them over TLS."""

import base64
import uuid
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from copy import replace
from pathlib import Path
from typing import Any

from proconsul.app.server import Server
from proconsul.cluster import tls_files
from proconsul.domain.catalog.types import NodeService, RegisterRequest
from proconsul.domain.enrolment.agent_ca import AgentName
from proconsul.domain.enrolment.invitations import InvitationLine, InvitationSummary, InviteRequest
from proconsul.domain.enrolment.machines import Applicant, Enrolment, token_kinds
from proconsul.domain.options import DCSpecificRequest
from proconsul.enrolment.client import enrol
from proconsul.enrolment.sites import primary_gateways
from proconsul.net.tls_config import TlsConfig
from proconsul.pki.agent_ca import new_key, signing_request
from proconsul.rpc import methods
from proconsul.settings.acl import AclSettings
from proconsul.telemetry.metrics import Metrics
from proconsul.util import defaults
from proconsul.util.address import host_port
from proconsul.wire.memberlist_crypto import Keyring
from tests.support.server_support import LOOPBACK, gossip, identity, server_config
from tests.support.sni_gateway import SniGateway
from tests.support.waiting import until

ROOT = "aaaaaaaa-0000-4000-8000-000000000001"
GOSSIP_KEY = base64.b64encode(b"k" * 32).decode()


def applicant(node: str, role: str = "client", key: str = "", host: str = "10.0.0.9") -> Applicant:
    return Applicant(node, (role,), (host, 8301), signing_request(key or new_key()))


class Cluster:
    """`first` is the first server of the primary, dc1."""

    first: Server

    def __init__(self, directory: Path, stack: AsyncExitStack) -> None:
        self.directory = directory
        self._stack = stack
        self.initial_tokens = {kind: str(uuid.uuid4()) for kind in token_kinds(["server"])}

    async def start(
        self, name: str, datacenter: str, tokens: dict[str, str], *, bootstrap: bool, **acl: Any
    ) -> Server:
        directory = self.directory / name
        lan = gossip(name)
        certificate = str(directory / defaults.AGENT_CERT_FILE)
        keyring = Keyring(base64.b64decode(GOSSIP_KEY))
        config = server_config(
            name,
            directory,
            identity=identity(name, datacenter=datacenter),
            lan=replace(lan, memberlist=replace(lan.memberlist, keyring=keyring)),
            wan=gossip(f"{name}.{datacenter}"),
            bootstrap=bootstrap,
            agent_ca_enabled=True,
            server_stabilization_time_s=0,
            acl=AclSettings(enabled=True, default_policy="deny", enable_token_replication=True),
            **acl,
            replication_token=lambda: tokens["replication"],
            rpc_tls=TlsConfig(
                ca_file=str(directory / defaults.AGENT_CA_FILE),
                cert_file=certificate,
                key_file=certificate,
                verify_incoming=True,
                verify_outgoing=True,
                verify_server_hostname=True,
            ),
        )
        server = Server(config, Metrics())
        self._stack.push_async_callback(server.aclose)
        await server.start()
        if bootstrap:
            await until(lambda: server.ready_for_consistent_reads)
        return server

    async def add_server(self, name: str, datacenter: str = "dc1") -> tuple[Server, Enrolment]:
        key = new_key()
        got = await enrol(await self.invite(datacenter), applicant(name, "server", key))
        tls_files.install_enrolment(self.directory / name, key, got)
        server = await self.start(name, datacenter, got.tokens, bootstrap=got.bootstrap_expect == 1)
        if got.retry_join:
            await server.lan.join(got.retry_join[:1])
        assert server.wan
        assert self.first.wan
        await server.wan.join([host_port(self.first.wan.local().address)])
        await until(lambda: f"{name}.{datacenter}" in self.first.network.gossip.servers())
        return server, got

    async def add_gateway(self) -> SniGateway:
        gateway = SniGateway({"server.dc1.consul": self.first.config.addresses.rpc_advertise})
        host, port = await self._stack.enter_async_context(gateway.listening())
        meta = {"consul-wan-federation": "1"}
        service = NodeService(kind="mesh-gateway", service="mesh-gateway", port=port, meta=meta)
        request = RegisterRequest(token=ROOT, node="External", address=host, service=service)
        await self.first.call(methods.CATALOG_REGISTER, request)
        await until(lambda: primary_gateways(self.first.context, "dc2"))
        return gateway

    async def invite(self, target: str = "dc1", *roles: str, **fields: Any) -> InvitationLine:
        request = InviteRequest(**{"token": ROOT, **fields}, target=target, roles=roles)
        return InvitationLine.parse(
            (await self.first.call(methods.INVITATION_CREATE, request)).line
        )

    async def invitations(self, token: str = ROOT) -> tuple[InvitationSummary, ...]:
        request = DCSpecificRequest(token=token)
        return (await self.first.call(methods.INVITATION_LIST, request)).invitations

    def has_token(self, secret: str) -> bool:
        return self.first.store.acl.token_by_secret(secret).value is not None


async def started_primary(tmp_path: Path, **config: Any) -> AsyncIterator[Cluster]:
    """Yields a `Cluster` whose first server runs. Test modules declare it as their fixture `cluster`."""
    async with AsyncExitStack() as stack:
        cluster = Cluster(tmp_path, stack)
        tokens = cluster.initial_tokens
        tls_files.create_first(tmp_path / "s1", AgentName("dc1", "s1", True, (LOOPBACK,)))
        cluster.first = await cluster.start(
            "s1", "dc1", tokens, bootstrap=True, master=ROOT, initial_tokens=tokens, **config
        )
        yield cluster
