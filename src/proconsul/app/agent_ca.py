"""Sets up the renewal of an agent's certificate by the managed CA."""

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import cast

from proconsul.agent.agent import Agent
from proconsul.agent.certificates import Use
from proconsul.agent.services.definitions import service_id_of
from proconsul.agent.tokens import AgentTokenKind
from proconsul.app import build
from proconsul.domain.catalog.definitions import ServiceDefinition
from proconsul.domain.diagnosis.held_certificates import AGENT_CA
from proconsul.domain.enrolment.grants import MANAGED_BY
from proconsul.domain.enrolment.machines import (
    AGENT,
    DNS,
    REPLICATION,
    SERVICE_OF_ROLE,
    SSH,
)
from proconsul.domain.federation.recovery import GossipKeys
from proconsul.enrolment.agent_ca.client import CertificateRenewer
from proconsul.enrolment.declarations.reporter import DeclarationReporter
from proconsul.enrolment.rejoining import GossipKeyFetcher
from proconsul.enrolment.token_recovery.keeper import TokenKeeper, TokenUser
from proconsul.pki.agent_proofs import claims_of
from proconsul.rpc import methods
from proconsul.rpc.dialer import Destination
from proconsul.rpc.table import Empty
from proconsul.settings.agent import AgentConfig
lazy from proconsul.agent.client import ClientCore
lazy from proconsul.app.server import Server
lazy from proconsul.app.server_core import ServerCore
lazy from proconsul.enrolment.agent_ca import signing
lazy from proconsul.enrolment.agent_ca.readmission import ReadmissionClient
lazy from proconsul.federation.membership.exchange import ExchangeError


def create_renewer(
    config: AgentConfig, agent: Agent, reload: Callable[[], None]
) -> CertificateRenewer:
    """Returns the agent's renewer, and lets it warn before the root ends. Raises `ProconsulError`."""
    core = agent.core
    tls = agent.core.tls
    issue = None
    assert tls is not None
    if config.server:
        issue = partial(signing.issue, cast("ServerCore", core).server.context)
    metric = "consul.agent.tls.ca.expiry"
    agent.certificates.uses.append(Use("agent CA", metric, AGENT_CA, lambda: tls.authority_pems[0]))
    identity = agent.settings.identity
    source = config.addresses.rpc_bind[0]
    return CertificateRenewer(
        tls=tls,
        call=core.call,
        router=core.router,
        pool=core.pool,
        identity=identity,
        data_dir=Path(config.data_dir),
        source=source,
        reload=reload,
        issue=issue,
    )


def create_rejoiner(
    config: AgentConfig, agent: Agent, renewer: CertificateRenewer
) -> GossipKeyFetcher:
    """Returns the part with which the machine regains the gossip keys."""
    core = agent.core
    server = cast("ServerCore", core).server if config.server else None

    async def keys_as_leader() -> GossipKeys | None:
        if server is None or not server.is_leader:
            return None
        keys: GossipKeys = await core.call(methods.ENROLMENT_GOSSIP_KEYS, Empty())
        return keys

    async def introduce(to: Destination) -> None:
        if server is not None:
            await _try_exchange(server, to)
        elif keys := cast("ClientCore", core).server_keys:
            await keys.fetch(to)
        if not await renewer.check_in(to) and server is not None:
            await _try_exchange(server, to)  # It may have refused the former certificate.

    port = config.ports.server
    return GossipKeyFetcher(
        datacenter=config.datacenter,
        rpc_port=port,
        connections=core.pool,
        lan=core.lan,
        wan=core.wan,
        keys_as_leader=keys_as_leader,
        introduce=introduce,
    )


def enable_readmission(agent: Agent, renewer: CertificateRenewer) -> None:
    """Lets a server get a certificate from any other that has retired its root."""
    server = cast("ServerCore", agent.core).server
    exchange = server.federation_parts.membership_exchange
    assert server.tls is not None
    client = ReadmissionClient(
        server.context, server.tls, exchange.dialer, renewer.replace_certificate
    )
    exchange.on_unknown_root = client.request


def is_confirmed_server(agent: Agent, name: str) -> bool:
    """Returns True if this server has verified what gossip says about that one."""
    known = cast("ServerCore", agent.core).server.network.gossip.verified_lan.servers()
    return any(row.is_alive and row.meta.node == name for row in known)


async def watch_replacement(
    config: AgentConfig, agent: Agent, on_replaced: Callable[[], None]
) -> None:
    """Calls back once a server's own copy of the membership record says that it was replaced."""
    membership = cast("ServerCore", agent.core).server.context.membership
    tls = agent.core.tls
    assert tls is not None
    own = config.datacenter, config.node_name, claims_of(tls.certificate_pem).key_id
    while not (record := membership.current).replacement(*own):
        await membership.next_change(record)
    on_replaced()


async def watch_promotions(agent: Agent, on_promotion: Callable[[], None]) -> None:
    """Calls back whenever a server learns of a new primary, until it is cancelled."""
    membership = cast("ServerCore", agent.core).server.context.membership
    while True:
        record = membership.current
        await membership.next_change(record)
        if membership.roles.latest != record.roles.latest:
            on_promotion()


def create_reporter(config: AgentConfig, agent: Agent) -> DeclarationReporter:
    """Returns the loop that has the machine's services remembered. The entry has the adopted ones."""

    def definitions() -> list[ServiceDefinition]:
        in_files, _ = build.definitions(agent.settings)
        return [row for row in in_files if service_id_of(row) not in agent.configured.adopted]

    assert agent.core.tls is not None
    return DeclarationReporter(
        identity=agent.settings.identity,
        tls=agent.core.tls,
        call=agent.core.call,
        data_dir=Path(config.data_dir),
        definitions=definitions,
        token=partial(agent.tokens.of, AgentTokenKind.DNS),
    )


def create_token_keeper(
    config: AgentConfig, agent: Agent, on_recovery: Callable[[], None]
) -> TokenKeeper:
    """Returns the loop with which the machine regains its tokens. It calls `on_recovery` afterwards."""

    def in_use() -> dict[str, str]:
        own = {kind: agent.tokens.of(AgentTokenKind(kind)) for kind in (AGENT, DNS, REPLICATION)}
        own[SSH] = agent.connect.entrance_token
        registered = agent.local.services()
        return own | {
            kind: agent.local.service_token(service)
            for kind, service in SERVICE_OF_ROLE.items()
            if service in registered and registered[service].kind
        }

    def services() -> dict[str, str]:
        return {
            row.service: agent.local.service_token(row.id)
            for row in agent.configured.services()
            if not row.kind and MANAGED_BY.items() <= (row.meta or {}).items()
        }

    def resume() -> None:
        agent.anti_entropy.trigger_full()
        on_recovery()
        if config.server:
            cast("ServerCore", agent.core).server.context.primary_appeared.fire()

    assert agent.core.tls is not None
    user = TokenUser(in_use, agent.set_token, resume, services)
    return TokenKeeper(agent.core.tls, agent.core.call, Path(config.data_dir), user)


async def _try_exchange(server: Server, to: Destination) -> None:
    with suppress(ExchangeError):
        await server.federation_parts.membership_exchange.exchange_with(to)
