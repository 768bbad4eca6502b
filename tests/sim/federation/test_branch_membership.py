"""How a datacenter becomes a branch, and stays one through rotations, splits and recoveries.

See docs/design/branches.md.
"""

import json
from copy import replace
from datetime import UTC, datetime

import pytest
from cryptography import x509

from proconsul.domain.enrolment.agent_ca import AgentName, SignedRequest
from proconsul.domain.federation.branch_rows import SIGNERS_MAX
from proconsul.domain.federation.branch_views import view_for
from proconsul.domain.federation.membership import Membership
from proconsul.domain.federation.membership_rows import Revocation, Revoked
from proconsul.domain.federation.roles import Promotion
from proconsul.enrolment.agent_ca.readmission import readmit
from proconsul.federation.membership.branch_border import (
    BATCHES_BURST,
    BRANCH_BYTES_MAX,
    BranchBorder,
)
from proconsul.pki import agent_ca
from proconsul.pki.agent_proofs import claims_of, sign_request, split_key
from proconsul.pki.certificates import load_certificate
from proconsul.rpc import methods
from proconsul.util.errors import ProconsulError
from tests.sim.federation.layouts import hub_and_branch, starts_from, two_datacenters
from tests.support.simulation.federation import Federation
from tests.support.simulation.machine import Machine
from tests.support.simulation.thief import Thief


def _record(server: Machine) -> Membership:
    return server.agent.core.server.context.membership.current


def _refusal(server: Machine, command: str) -> str:
    result = server.try_run(command)
    assert not result, result.output
    return result.output


def _has_constrained_signers(server: Machine) -> bool:
    signers = [load_certificate(signer.certificate) for signer in Thief(server).signers]
    oid = x509.NameConstraints.oid
    return bool(signers) and all(oid in [row.oid for row in own.extensions] for own in signers)


def _assert_healthy_branch(federation: Federation) -> None:
    s1 = federation.server()
    t1 = federation["t1"]
    federation.until(lambda: _record(s1).roles.is_branch("dc2"))
    federation.until(lambda: _record(t1).trust == _record(s1).trust)
    federation.until(lambda: _has_constrained_signers(t1))
    federation.until(lambda: s1.put("/v1/kv/probe?dc=dc2"))
    federation.until(s1.status, 300)
    federation.until(t1.status)


@starts_from(hub_and_branch)
def test_no_command_makes_a_branch_more_than_a_spoke(federation: Federation) -> None:
    s1 = federation["s1"]
    assert "never promoted" in _refusal(s1, "federation promote dc2")
    assert "never promoted" in _refusal(federation["t1"], "federation promote -force dc2")
    assert "must not be trusted" in _refusal(s1, "federation invite dc2 -full")
    assert "is a full member" in _refusal(s1, "federation invite dc1 -branch")
    assert "is the primary" in _refusal(s1, "federation confine dc1")
    assert "no datacenter 'dc9'" in _refusal(s1, "federation confine dc9")
    assert "cannot be a branch" in _refusal(s1, "federation invite k -branch -kubernetes https://k")
    assert s1.http("PUT", "/v1/operator/federation/confine/dc2", token="").status == 403
    for change in ({"Relays": ["dc1", "dc2"]}, {"Relays": []}, {"RemoveSpokes": ["dc2"]}):
        assert b"dc2 is a branch" in s1.http("PUT", "/v1/operator/federation/relays", change).body

    assert "tls ca rotate" not in s1.run("federation invite shop7 -branch")
    report = s1.run("federation remove shop7")
    assert "no secret that works elsewhere" in " ".join(report.split())
    assert "Not yet" not in report
    again = s1.run("federation invite shop7")
    assert "is one again" in again
    assert "proconsul tls ca rotate" in report
    assert "Unless they are erased or in your hands, run `proconsul tls ca rotate`" in again
    assert "One rotation since the removal is enough" in again
    assert _record(s1).roles.branches == {"dc2", "shop7"}
    s1.run("federation remove shop7")
    assert "proconsul tls ca rotate" in s1.run("federation invite shop7 -full")
    assert _record(s1).roles.branches == {"dc2"}


@starts_from(hub_and_branch)
def test_an_invitation_for_a_branch_admits_one_machine_unless_it_has_more_uses(
    federation: Federation,
) -> None:
    s1, t1 = federation.machines.values()
    path = "/v1/operator/federation/invitation"
    for machine, arguments, admitted in (
        (s1, "-branch shop1", "1 machine"),
        (s1, "shop1", "1 machine"),
        (s1, "dc2", "1 machine"),
        (t1, "dc2", "1 machine"),
        (s1, "-uses 3 dc2", "3 machines"),
        (s1, "-full dc3", "5 machines"),
    ):
        assert f"admits {admitted} to" in machine.run(f"federation invite {arguments}")
    created = s1.http("PUT", path, {"Datacenter": "shop2", "Branch": True, "Servers": 3}).json()
    assert created["Uses"] == 1
    assert "awaits 3 servers, but this invitation admits one machine" in created["Warnings"][0]


@starts_from(hub_and_branch)
def test_a_mistyped_name_invites_no_full_member(federation: Federation) -> None:
    s1 = federation["s1"]
    path = "/v1/operator/federation/invitation"
    s1.run("federation invite shop2 -branch")
    before = s1.get(f"{path}s"), _record(s1).roles
    for options in ("", "-spoke", "-role server", "-role client", "-kubernetes https://192.0.2.1"):
        assert "Did you mean shop2?" in _refusal(s1, f"federation invite {options} shop02")
    assert s1.http("PUT", path, {"Datacenter": "shop02", "Full": False}).status == 409
    assert (s1.get(f"{path}s"), _record(s1).roles) == before

    for arguments, description in {
        "dc1": "dc1 is an existing datacenter. It is a full member",
        "dc2": "dc2 is an existing datacenter. It is a branch",
        "shop2": "shop2 is a new datacenter. It is a branch",
        "-full dc3": "dc3 is a new datacenter. It is a full member",
    }.items():
        assert description in s1.run(f"federation invite {arguments}")
    assert "-branch or -full" in _refusal(s1, "federation invite dc3")
    created = s1.http("PUT", path, {"Datacenter": "dc3", "Full": True}).body
    assert b'"New":true,"Trust":"full","Description":"dc3 is a new' in created

    s1.run("federation remove shop2")
    s1.run("federation remove dc2")
    assert "Did you mean shop2?" in _refusal(s1, "federation invite shop02")


@starts_from(hub_and_branch)
def test_a_branch_gets_no_roles_revocations_addresses_or_many_signers(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    t1 = federation["t1"]
    federation.until(lambda: _has_constrained_signers(t1))
    federation.until(lambda: view_for(_record(s1), "dc2") == view_for(_record(t1), "dc2"))
    centre = s1.agent.core.server.context
    branch = t1.agent.core.server.context
    _, key = split_key(identity := Thief(t1).identities[0])
    csr = agent_ca.signing_request(key)
    now = datetime.fromtimestamp(t1.wall(), UTC)
    name = AgentName("dc2", "t1", True, (s1.address,))
    forged = agent_ca.sign_agent(agent_ca.create_root(1, now), name, "consul", csr, now, 60)
    issued = s1.wait(readmit(centre, sign_request(SignedRequest(csr=csr), forged + key), None))
    assert s1.address not in claims_of(issued.certificate).name.addresses
    assert not issued.enrolled_s

    def request(sender: str, to: str) -> SignedRequest:
        csr = agent_ca.signing_request(agent_ca.new_key())
        root_id = _record(s1).trust.signing_root.key_id
        return sign_request(SignedRequest(datacenter=to, csr=csr, root_id=root_id), sender)

    sign = methods.AGENT_CA_SIGN_INTERMEDIATE
    of_centre = request(Thief(s1).identities[0], "dc2")
    with pytest.raises(ProconsulError, match="readmits only its own"):
        t1.wait(readmit(branch, of_centre, None))
    with pytest.raises(ProconsulError, match="neither certifies"):
        s1.wait(centre.call(sign, of_centre), unit="agent")
    for _ in range(SIGNERS_MAX - 1):
        t1.wait(branch.call(sign, request(identity, "dc1")), unit="agent")
    with pytest.raises(ProconsulError, match="has had 16 signers"):
        t1.wait(branch.call(sign, request(identity, "dc1")), unit="agent")

    before = _record(s1)
    own = replace(before.members("dc2")[0], node="new", key_id="00", enrolment_id="00")
    lies = Membership.of(own, Revocation(Revoked.SIGNER, before.trust.signing_root.key_id))
    roles = replace(before.roles, history=(Promotion(1, 1, "dc9", "dc1"),), removals={"dc8": 1})
    branch.membership.current = branch.membership.current.merged(replace(lies, roles=roles))
    federation.until(lambda: own.id in _record(s1).machines)
    assert (_record(s1).roles, _record(s1).revocations) == (before.roles, before.revocations)


@starts_from(hub_and_branch)
def test_the_exchanges_of_a_branch_are_throttled(federation: Federation) -> None:
    s1 = federation["s1"]
    border = BranchBorder(s1.agent.core.server.context.membership)
    site = _record(s1).datacenters["dc2"]

    async def flood() -> None:
        for step in range(1, 2 * BATCHES_BURST):
            row = replace(site, gateways=b"", version_ns=site.version_ns + step)
            border.learn("dc2", Membership.of(row))
        assert _record(s1).datacenters["dc2"].version_ns == site.version_ns + BATCHES_BURST
        for _ in range(3):
            border.admit("dc2", BRANCH_BYTES_MAX)

    with pytest.raises(ProconsulError, match="sends too much"):
        s1.wait(flood(), unit="agent")


@pytest.mark.ci
@starts_from(two_datacenters)
def test_confine_names_obstacles_and_secrets_and_is_audited(federation: Federation) -> None:
    s1 = federation["s1"]
    t1 = federation["t1"]
    file = t1.data / "audit.json"
    sink = {"type": "file", "format": "json", "path": str(file)}
    sink |= {"delivery_guarantee": "best-effort", "rotate_duration": "24h"}
    settings = {"audit": {"enabled": True, "sink": {"file": sink}}}
    (t1.config / "audit.json").write_text(json.dumps(settings))
    t1.restart()
    federation.until(s1.status)
    lan = t1.agent.core.server.network.gossip.lan
    current = lan.local().tags["caps"]
    older = f"{int(current, 16) & ((1 << 29) - 1):x}"

    def announce(capabilities: str) -> None:
        t1.wait(lan.update_tags({"caps": capabilities}), unit="agent")
        federation.sleep(3)

    announce(older)
    for command in ("confine dc2", "invite shop7 -branch"):
        assert "Consul runs on t1.dc2" in _refusal(s1, f"federation {command}")
    announce(current)
    assert "Nothing was changed" in s1.run("federation confine dc2 -dry-run")
    assert not _record(s1).roles.confined

    thief = Thief(t1)
    assert thief.valid_tokens(s1)
    assert not _has_constrained_signers(t1)
    report = federation.confine("dc2")
    for secret in ("agents' CA", "All global tokens", "gossip key", "mesh's CA"):
        assert secret in report
    assert "Not yet" not in report
    assert not thief.valid_tokens(s1)
    _assert_healthy_branch(federation)
    assert "All global tokens" in s1.run("federation remove -dry-run dc2")

    announce(older)
    status = s1.status()
    assert not status
    assert "Consul runs on t1.dc2" in status.output
    t1.stop("agent")
    events = [json.loads(line)["payload"] for line in file.read_text().splitlines()]
    changes = [(row["request"], row["object"]) for row in events if "Membership" in row["type"]]
    learned = {"operation": "exchange", "sender": "dc1"}
    assert (learned, {"op": "confine", "datacenter": "dc2"}) in changes
    assert "enrol" not in [change["op"] for _, change in changes]


@pytest.mark.nightly
@starts_from(hub_and_branch)
def test_a_branch_that_misses_two_rotations_delays_neither_and_returns(
    federation: Federation,
) -> None:
    t1 = federation["t1"]
    federation.until(lambda: _has_constrained_signers(t1))
    t1.power_off()
    for _ in range(2):
        federation["s1"].run("tls ca rotate", timeout_s=90)
    t1.power_on()
    federation.until(t1.is_ready)
    roots = list(_record(federation["s1"]).trust.roots)
    federation.until(lambda: [signer.root for signer in Thief(t1).signers] == roots)
    _assert_healthy_branch(federation)


@pytest.mark.nightly
@starts_from(two_datacenters)
def test_a_datacenter_that_is_promoted_and_confined_in_a_split_ends_as_a_branch(
    federation: Federation,
) -> None:
    federation.until(federation["t1"].status)
    federation.cut_link("dc1", "dc2")
    federation["t1"].run("federation promote -force dc2")
    assert "Not yet: dc2" in federation.confine("dc2")
    federation.heal()
    _assert_healthy_branch(federation)
    assert federation["t1"].get("/v1/operator/federation/primary")["Primary"] == "dc1"


@pytest.mark.nightly
@starts_from(two_datacenters)
def test_a_former_primary_can_be_confined(federation: Federation) -> None:
    federation.until(lambda: federation.promote("dc2"))
    federation.until(lambda: federation.confine("dc1"))
    federation.until(lambda: _has_constrained_signers(federation["s1"]))
    federation.until(federation["t1"].status, 300)
    federation.until(federation["s1"].status)


@pytest.mark.nightly
@pytest.mark.parametrize("snapshot_is_older", [True, False])
def test_a_rebuilt_primary_learns_marks_and_revocations_from_a_branch_alone(
    federation: Federation, snapshot_is_older: bool
) -> None:
    s1, c1 = federation.add_datacenter("dc1", s1="server,gateway", c1="client")
    older = federation.snapshot("dc1")
    federation.add_branch("dc2", t1="server,gateway")
    federation.until(s1.status)
    snapshot = older if snapshot_is_older else federation.snapshot("dc1")
    s1.run("federation invite shop7 -branch")
    s1.run("machines revoke dc1/c1")
    federation.machines.pop(c1.name).power_off()
    federation.sleep(3)
    s1.lose_disk()
    federation.recover("dc1", snapshot)
    _assert_healthy_branch(federation)
    topology = _record(s1).roles.topology
    assert (topology.relays, topology.spokes) == (("dc1",), ("dc2", "shop7"))
    assert not _record(s1).members("dc1", "c1")


@pytest.mark.nightly
@starts_from(hub_and_branch)
def test_a_branch_is_rebuilt_from_its_snapshot(federation: Federation) -> None:
    federation.until(federation["t1"].status)
    snapshot = federation.snapshot("dc2")
    federation["t1"].lose_disk()
    federation.recover("dc2", snapshot)
    _assert_healthy_branch(federation)


@pytest.mark.nightly
@starts_from(hub_and_branch)
def test_a_cut_off_branch_replaces_the_signer_of_a_revoked_server(federation: Federation) -> None:
    t1 = federation["t1"]
    federation.until(t1.status)
    federation.cut_link("dc1", "dc2")

    def enrol(name: str, role: str) -> None:
        line = t1.run(f"federation invite -role {role} dc2").splitlines()[0]
        federation.join(federation.machine("dc2", name, role), line)

    enrol("t2", "server")
    federation.until(lambda: "Not yet: " in t1.try_run("machines revoke dc2/t2").output)
    federation.machines.pop("t2").power_off()
    enrol("c1", "client")
    federation.heal()
    _assert_healthy_branch(federation)
    assert [row.node for row in _record(federation["s1"]).members("dc2")] == ["c1", "t1"]
