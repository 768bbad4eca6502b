"""The agents' managed CA, with real servers and clients in this process that speak TLS to each other."""

import asyncio
from collections.abc import AsyncIterator
from copy import replace
from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path
from unittest.mock import AsyncMock

import pytest

from proconsul.agent.call_limit import CallLimit
from proconsul.agent.client import ClientCore
from proconsul.app.server_core import ServerCore
from proconsul.cluster import tls_files
from proconsul.dev.ports import free_port
from proconsul.domain.enrolment.agent_ca import (
    AGENTS,
    AgentCaState,
    AgentName,
    Issued,
    KnownSigner,
    Phase,
    Readmission,
    RotateRequest,
    SignedRequest,
    Signer,
    Trust,
)
from proconsul.domain.federation.membership import Membership
from proconsul.domain.federation.membership_rows import Datacenter, Endorsement
from proconsul.domain.federation.remedies import remedy_text
from proconsul.domain.federation.roles import ROLES, Promotion, Roles
from proconsul.domain.options import DCSpecificRequest
from proconsul.enrolment.agent_ca import client as renewal
from proconsul.enrolment.agent_ca import following, listing, rotation, signing
from proconsul.enrolment.agent_ca.readmission import ReadmissionClient
from proconsul.federation.status.health.signer import signer_faults
from proconsul.net.tls_config import TlsConfig, TlsContexts
from proconsul.pki import agent_ca
from proconsul.pki.agent_listings import sign_listing
from proconsul.pki.agent_proofs import claims_of, sign_request, split_key
from proconsul.rpc import methods
from proconsul.rpc.client.direct_dialer import DirectDialer
from proconsul.rpc.client.pool import ConnectionPool
from proconsul.runtime.scope import TaskScope
from proconsul.server.context import ServerContext
from proconsul.telemetry.metrics import Metrics
from proconsul.util.errors import ProconsulError
from tests.support.configs import changed
from tests.support.server_support import LOOPBACK, client_config, gossip, identity, server_config
from tests.support.waiting import until

DAY_S = 86400
WEB = AgentName("dc1", "web")


def signed_by(signer: Signer, name: AgentName, age_s: float = 0, key: str = "") -> str:
    """Returns the content of an agent's file, valid for a day."""
    key = key or agent_ca.new_key()
    now = datetime.now(UTC) - timedelta(seconds=age_s)
    request = agent_ca.signing_request(key)
    return agent_ca.sign_agent(signer, name, "consul", request, now, DAY_S) + key


class Agents:
    """`dc1`, `dc2`, ... are the only servers of their datacenters. Other names are clients of `dc1`."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.root = tls_files.create_first(directory / "dc1", AgentName("dc1", "dc1", True))
        self.cores: dict[str, ServerCore | ClientCore] = {}
        self.contexts: dict[str, ServerContext] = {}
        self.scopes: dict[str, TaskScope] = {}

    async def enrol(self, node: str, signer: Signer | None = None, age_s: float = 0) -> str:
        """Lists a new key in dc1, and returns the content of the agent's file."""
        is_server = node.startswith("dc")
        signer = signer or self.root
        data = self.directory / node
        name = AgentName(node if is_server else "dc1", node, is_server)
        membership = self.contexts["dc1"].membership
        roles = ("server" if is_server else "client",)
        await membership.commit(
            tls_files.enrol_offline(data, name, roles, signer, membership.current)
        )
        _, key = split_key((data / "tls/agent.pem").read_text())
        chain, _ = split_key(signed_by(signer, name, age_s, key))
        tls_files.install(data, key, Issued(chain, signer.root.certificate))
        return chain + key

    def tls(self, node: str) -> TlsConfig:
        ca, own = (str(self.directory / node / "tls" / name) for name in ("ca.pem", "agent.pem"))
        return TlsConfig(
            ca,
            "",
            own,
            own,
            verify_incoming=True,
            verify_outgoing=True,
            verify_server_hostname=True,
        )

    async def start(self, node: str) -> None:
        data = self.directory / node
        tls = self.tls(node)
        metrics = Metrics()
        issue = None
        if not data.exists():
            await self.enrol(node)
        core: ServerCore | ClientCore
        if node.startswith("dc"):
            own = identity(node, datacenter=node)
            address = (LOOPBACK, free_port())
            wan = replace(gossip(f"{node}.{node}"), bind=address)
            config = server_config(node, data, identity=own, wan=wan, rpc_tls=tls, bootstrap=True)
            if node in self.contexts:
                config = self.contexts[node].config
            core = ServerCore(changed(config, agent_ca_enabled=True), metrics, CallLimit(metrics))
            self.contexts[node] = core.server.context
            issue = partial(signing.issue, core.server.context)
        else:
            own = identity(node)
            settings = client_config(node, identity=own, rpc_hold_timeout_s=0.05)
            core = ClientCore(settings, gossip(node), tls, metrics, CallLimit(metrics))
        self.cores[node] = core
        await core.start()
        first = self.cores["dc1"]
        pool, other = (core.wan, first.wan) if core.wan and first.wan else (core.lan, first.lan)
        if pool is not other:
            await pool.join([f"{LOOPBACK}:{other.local().address[1]}"])
        assert core.tls is not None
        reload = partial(core.tls.reload, tls)
        renewer = renewal.CertificateRenewer(
            core.tls, core.call, core.router, core.pool, own, data, LOOPBACK, reload, issue
        )
        self.scopes[node] = TaskScope(node)
        _ = self.scopes[node].spawn("renewal", renewer.run())
        await until(lambda: self.has_confirmed(own.datacenter, node))
        await until(lambda: self.state(own.datacenter).signers)

    def has_confirmed(self, datacenter: str, node: str) -> bool:
        record = self.contexts[datacenter].store.metadata.get(AGENTS, node).value
        return record is not None and record.step == self.state(datacenter).trust.step

    async def stop(self, node: str) -> None:
        await self.scopes.pop(node).aclose()
        await self.cores.pop(node).aclose()

    def state(self, datacenter: str = "dc1") -> AgentCaState:
        return signing.ca_state(self.contexts[datacenter])

    def bundle(self, node: str) -> str:
        return Path(self.tls(node).ca_file).read_text()

    async def rotate(self, *skip: str, at: str = "dc1") -> None:
        request = RotateRequest(replaces=self.state(at).trust.roots[0].key_id, skip=skip)
        assert await self.cores[at].call(methods.AGENT_CA_ROTATE, request)

    async def rotated(self, at: str = "dc1") -> None:
        await until(lambda: self.contexts[at].membership.current.trust.phase is Phase.STABLE)
        assert self.root.root not in self.state(at).trust.roots

    async def renew(self, own: str, key: str = "") -> str:
        key = key or split_key(own)[1]
        request = sign_request(SignedRequest(csr=agent_ca.signing_request(key), is_due=True), own)
        return (await self.cores["dc1"].call(methods.AGENT_CA_RENEW, request)).certificate + key

    async def intermediate(self, own: str) -> None:
        csr = agent_ca.signing_request(agent_ca.new_key())
        root = self.state().trust.roots[-1]
        request = sign_request(SignedRequest(csr=csr, root_id=root.key_id), own)
        await self.cores["dc1"].call(methods.AGENT_CA_SIGN_INTERMEDIATE, request)


@pytest.fixture
async def agents(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Agents]:
    """Yields the agents after the primary's server has started."""
    for name in ("DRAIN_S", "RETRY_S_MIN"):
        monkeypatch.setattr(renewal, name, 0.02)
    monkeypatch.setattr(renewal, "RETRY_S_MAX", 0.1)
    monkeypatch.setattr(rotation, "POLL_S", 0.02)
    monkeypatch.setattr(following, "RETRY_S", 0.02)
    monkeypatch.setattr(following, "POLL_S", 0.02)
    agents = Agents(tmp_path)
    try:
        await agents.start("dc1")
        yield agents
    finally:
        for node in list(agents.scopes):
            await agents.stop(node)


async def test_a_client_gets_no_other_name_and_no_intermediate(agents: Agents) -> None:
    own = await agents.enrol("web")
    await agents.renew(own)
    (chain, key) = split_key(own)
    now = datetime.now(UTC)
    as_ca = Signer(agents.root.root, "", chain, chain, key)
    stranger = agent_ca.create_root(1, now)
    request = agent_ca.signing_request(key)
    for name in (AgentName("dc1", "web", True), AgentName("dc1", "db")):
        for signer in (
            agents.root,
            as_ca,
            stranger,
            replace(stranger, chain=agents.root.certificate),
        ):
            forged = agent_ca.sign_agent(signer, name, "consul", request, now, DAY_S) + key
            with pytest.raises(ProconsulError, match="is not listed"):
                await agents.renew(forged)
            with pytest.raises(ProconsulError, match="is not listed"):
                await agents.intermediate(forged)
    servers, _ = split_key(signed_by(agents.root, AgentName("dc1", "s2", True)))
    with pytest.raises(ProconsulError, match="not signed by the key"):
        await agents.renew(servers + key)
    with pytest.raises(ProconsulError, match="other datacenters"):
        await agents.renew(signed_by(agents.root, AgentName("dc2", "web")))
    with pytest.raises(ProconsulError, match="needs a server's certificate"):
        await agents.intermediate(own)


async def test_a_client_gets_no_address_that_it_has_certified_itself(agents: Agents) -> None:
    _, key = split_key(await agents.enrol("web"))
    stranger = agent_ca.create_root(1, datetime.now(UTC))
    forged = signed_by(stranger, replace(WEB, addresses=("10.0.0.1",)), key=key)
    assert "10.0.0.1" not in claims_of(await agents.renew(forged)).name.addresses


async def test_a_renewal_keeps_the_key_and_a_revocation_ends_it(
    agents: Agents,
) -> None:
    first = await agents.enrol("web")
    membership = agents.contexts["dc1"].membership
    (row,) = membership.current.members("dc1", "web")
    with pytest.raises(ProconsulError, match="cannot change the key of web"):
        await agents.renew(first, agent_ca.new_key())
    second = await agents.renew(first)
    assert claims_of(await agents.renew(second)).name == claims_of(first).name
    await membership.commit(*listing.revocations_of(membership.current, row, 0, ""))
    for own in (first, second):
        with pytest.raises(ProconsulError, match="is revoked"):
            await agents.renew(own)
    await agents.renew(await agents.enrol("web"))


async def test_a_client_renews_a_certificate_that_has_expired(agents: Agents) -> None:
    await agents.enrol("web", age_s=90 * DAY_S)
    await agents.start("web")
    assert await agents.cores["web"].call(methods.AGENT_CA_STATUS, DCSpecificRequest())


async def test_a_certificate_from_a_leader_with_a_wrong_clock_is_not_installed(
    agents: Agents, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    context = agents.contexts["dc1"]
    monkeypatch.setattr(context, "unix_ns", lambda: ServerContext.unix_ns() + DAY_S * 10**9)
    await agents.enrol("web", age_s=0.7 * DAY_S)
    starting = asyncio.ensure_future(agents.start("web"))
    await until(lambda: "compare the clocks" in caplog.text)
    monkeypatch.setattr(context, "unix_ns", lambda: ServerContext.unix_ns() + 1800 * 10**9)
    await starting


async def test_a_rotation_waits_for_an_agent_that_catches_up_after_it_was_skipped(
    agents: Agents,
) -> None:
    await agents.start("web")
    await agents.scopes["web"].aclose()
    await agents.rotate()
    status = await agents.cores["dc1"].call(methods.AGENT_CA_STATUS, DCSpecificRequest())
    assert status.phase is Phase.TRUST
    assert "dc1/web" in [row.name for row in status.waiting]
    with pytest.raises(ProconsulError, match="cannot skip dc1, dc1/wbe"):
        await agents.rotate("dc1/wbe", "dc1")
    await agents.stop("web")
    for _ in range(2):
        await agents.rotate("dc1/web")
        await agents.rotated()
    await agents.start("web")
    assert agents.bundle("web") == agents.state().trust.bundle


async def test_a_rotation_closes_open_connections_of_old_certificates(agents: Agents) -> None:
    await agents.enrol("thief")
    pool = ConnectionPool(DirectDialer(TlsContexts(agents.tls("thief"))), Metrics())
    server = agents.cores["dc1"].router.servers("dc1")[0].destination
    deadline = asyncio.get_running_loop().time() + 60
    assert await pool.ping(server, deadline)
    await agents.rotate()
    await agents.rotated()
    assert not await pool.ping(server, deadline)
    assert not await pool.ping(server, deadline)  # on a new connection
    await pool.aclose()
    with pytest.raises(ProconsulError, match="is not listed"):
        await agents.renew(signed_by(agents.root, WEB))


async def test_only_the_listed_key_of_a_server_is_readmitted(agents: Agents) -> None:
    async def readmit(own: str, key: str = "") -> str:
        request = SignedRequest(csr=agent_ca.signing_request(key or split_key(own)[1]))
        response = await agents.cores["dc1"].call(
            methods.AGENT_CA_READMIT, sign_request(request, own)
        )
        return response.certificate

    membership = agents.contexts["dc1"].membership
    server, unstarted, client = [await agents.enrol(node) for node in ("dc2", "dc3", "web")]
    await membership.commit(Trust(signers=(KnownSigner("dc2", "k", agents.root.key_id),)))
    assert claims_of(await readmit(server)).key_id == claims_of(server).key_id
    invented = signed_by(agents.root, AgentName("dc2", "dc2", True))
    promoted = signed_by(agents.root, AgentName("dc1", "web", True), key=split_key(client)[1])
    for own in (unstarted, client, invented, promoted):
        with pytest.raises(ProconsulError, match="no listed server"):
            await readmit(own)
    with pytest.raises(ProconsulError, match="only with its listed key"):
        await readmit(server, agent_ca.new_key())
    with pytest.raises(ProconsulError, match="not signed by the key"):
        await readmit(split_key(server)[0] + agent_ca.new_key())
    (row,) = membership.current.members("dc2")
    await membership.commit(Roles().with_removal("dc2", removed=True))
    with pytest.raises(ProconsulError, match="no listed server"):
        await readmit(server)
    await membership.commit(membership.roles.with_removal("dc2", removed=False))
    with pytest.raises(ProconsulError, match="no listed server"):
        await readmit(server)
    await membership.commit(*listing.revocations_of(membership.current, row, 0, "private"))
    assert not await readmit(server)
    assert membership.current.notice_for(row.key_id).reason == "revoked"


async def test_a_readmitted_server_takes_no_bad_chain_and_brings_no_unknown_machine(
    agents: Agents,
) -> None:
    context = agents.contexts["dc1"]
    tls = agents.cores["dc1"].tls
    install = AsyncMock()
    client = ReadmissionClient(context, tls, DirectDialer(tls), install)
    known = {row.id: row.enrolled_s for row in context.membership.current.members()}
    good, key = split_key(Path(agents.tls("dc1").cert_file).read_text())
    name = claims_of(good).name
    stranger = agent_ca.create_root(2, datetime.now(UTC))
    forged = Trust().with_root("dc1", stranger)
    rows = Membership.of(forged, sign_listing(stranger, Endorsement(forged))).encode()
    contents = (
        signed_by(stranger, name, key=key),
        signed_by(agents.root, WEB, key=key),
        signed_by(agents.root, name),
        signed_by(agents.root, name, 2 * DAY_S, key),
    )
    junk = "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n"
    for chain in (*(split_key(own)[0] for own in contents), good + junk, agent_ca.new_key() + good):
        with pytest.raises(ProconsulError):
            await client.apply("dc2", Readmission(rows, chain, known))
    assert context.membership.current.trust.roots == (agents.root.root,)
    of_branch = replace(context.membership.current.members()[0], datacenter="shop", key_id="00")
    await context.membership.commit(Roles().with_branch("shop"), of_branch)
    await client.apply("dc2", Readmission(None, good, known))
    await agents.enrol("intruder")
    with pytest.raises(ProconsulError, match="dc1/intruder"):
        await client.apply("dc2", Readmission(None, good, known))
    known |= {row.id: row.enrolled_s for row in context.membership.current.members("dc1")}
    await context.membership.commit(sign_listing(agents.root, replace(of_branch, node="planted")))
    with pytest.raises(ProconsulError, match="shop/planted"):
        await client.apply("dc2", Readmission(None, good, known))
    install.assert_awaited_once_with(good)


async def test_the_status_leads_a_primary_under_a_retired_root_to_a_new_signer(
    agents: Agents,
) -> None:
    context = agents.contexts["dc1"]
    assert not await signer_faults(context)
    lost = agent_ca.create_root(2, datetime.now(UTC), agents.root)
    await context.membership.commit(Trust().with_root("dc2", lost), Datacenter("dc2"))
    (finding,) = await signer_faults(context)
    assert remedy_text(finding.remedy).endswith("`proconsul tls ca rotate -detach`")
    await agents.cores["dc1"].call(methods.AGENT_CA_ROTATE, RotateRequest(replaces=lost.key_id))
    (finding,) = await signer_faults(context)
    assert "-skip=dc2" in finding.remedy[-1].argv
    await agents.rotate("dc2")
    await agents.rotated()
    assert not await signer_faults(context)


async def test_a_removed_datacenter_gets_no_intermediate_under_any_name(agents: Agents) -> None:
    await agents.start("dc2")
    (stolen,) = agents.state("dc2").signers
    assert stolen.key != agents.root.key
    removed = Roles().with_removal("dc2", removed=True)
    for roles in (removed, removed.with_removal("dc2", removed=False)):
        await agents.contexts["dc1"].update_record(ROLES, lambda _: roles)  # noqa: B023 - awaited
        for datacenter in ("dc2", "dc3"):
            with pytest.raises(ProconsulError, match="is not listed"):
                await agents.intermediate(signed_by(stolen, AgentName(datacenter, "s", True)))
        await until(lambda: any(signer.revoked for signer in agents.state().trust.signers))


@pytest.mark.ci
@pytest.mark.parametrize("phase", list(Phase))
async def test_a_new_primary_finishes_the_rotation_without_the_old_one(
    agents: Agents, phase: Phase
) -> None:
    await agents.start("dc2")
    await agents.scopes["dc1"].aclose()  # so the primary advances only by this test
    if phase is not Phase.STABLE:
        await agents.rotate()
    primary = agents.contexts["dc1"]
    while (trust := primary.membership.current.trust).phase is not phase:
        await signing.commit_trust(primary, trust.advanced())
    await until(lambda: agents.state("dc2").trust.phase is phase)
    await agents.stop("dc1")
    promoted = Roles().promoted(Promotion(1, 0, "dc2", "dc1", forced=True))
    await agents.contexts["dc2"].update_record(ROLES, lambda _: promoted)
    await until(lambda: agents.contexts["dc2"].config.identity.is_primary)
    await agents.rotate("dc1", at="dc2")
    await agents.rotated("dc2")
    assert agents.bundle("dc2") == agents.state("dc2").trust.bundle


async def test_a_skipped_datacenter_returns_when_its_server_is_enrolled_again(
    agents: Agents,
) -> None:
    await agents.start("dc2")
    await agents.stop("dc2")
    await agents.rotate("dc2")
    await agents.rotated()
    await agents.enrol("dc2", agents.state().signers[0], age_s=-2)
    await agents.start("dc2")
    await until(lambda: agents.state("dc2").trust == agents.state().trust)
    await until(lambda: agents.has_confirmed("dc2", "dc2"))
