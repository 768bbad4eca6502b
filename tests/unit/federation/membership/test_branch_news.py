"""Only the introduction of a branch may reach the other branches late (docs/design/tunnels.md)."""

from copy import replace

import pytest

from proconsul.domain.base import encode
from proconsul.domain.catalog import types as c
from proconsul.domain.enrolment.grants import Grant
from proconsul.domain.federation.branch_rows import endorsed_rows
from proconsul.domain.federation.membership import Membership, Row
from proconsul.domain.federation.membership_rows import Datacenter, Endorsement
from proconsul.domain.federation.mesh_trust import BranchRoots, MeshTrust
from proconsul.domain.federation.roles import Promotion, Roles
from proconsul.domain.federation.states import FederationState
from proconsul.domain.federation.tombstones import TombstoneBatch
from proconsul.enrolment.admission import with_relayed_branch
from proconsul.federation.membership.branch_news import introduced_branches
from tests.support.trust_values import TRUST, UNKNOWN_SIGNER, machine, record, revocation


def _endorsed(copy: Membership, version: int) -> Endorsement:
    return Endorsement(copy.trust, rows=endorsed_rows(copy).encode(), version=version)


ROLES = with_relayed_branch(Roles(), "dc3", "dc1", 1)
SERVER = machine("s3", branch=True)
GRANT = Grant(SERVER.enrolment_id, "till", 1)
GATEWAY = c.CheckServiceNode(c.Node(node="s3", address="192.0.2.3"), c.NodeService(port=8443), [])
SITE = Datacenter("dc3", version_ns=1, gateways=encode(FederationState("dc3", [GATEWAY])))
BEFORE = record(ROLES, SERVER, GRANT, SITE, machine("s2", "dc2"), _endorsed(record(ROLES), 1))
INVITED = with_relayed_branch(ROLES, "dc4", "dc1", 2)

URGENT: dict[str, Row] = {
    "a revocation": revocation(SERVER),
    "a removal": ROLES.with_removal("dc3", removed=True),
    "a confinement": ROLES.with_branch("dc2"),
    "a promotion": ROLES.promoted(Promotion(epoch=1, primary="dc2", previous="dc1")),
    "another relay": ROLES.with_topology(ROLES.topology.changed(["dc2"], [], 9)),
    "a declaration": ROLES.with_reachability("dc3", 9, outbound_only=True, often_offline=False),
    "a revoked signer": TRUST.revoking(frozenset({"dc3"})),
    "a full member's signer": TRUST.with_signers(UNKNOWN_SIGNER.public("dc2")),
    "a phase": replace(TRUST, skipped=("dc3",)),
    "the mesh's roots": MeshTrust(9),
    "a withdrawal": GRANT.switched(is_active=False),
    "a tombstone": TombstoneBatch("dc3", 0, ()),
    "a successor": replace(SERVER, key_id="other", enrolment_id="other"),
    "a change of roles": replace(SERVER, roles=("client",), enrolled_s=9),
    "a full member's server": machine("new", "dc2"),
    "a lost gateway": Datacenter("dc3", version_ns=2, gateways=encode(FederationState("dc3"))),
    "an endorsed revocation": _endorsed(record(ROLES, revocation(SERVER)), 2),
}


@pytest.mark.parametrize("change", URGENT)
def test_no_other_change_waits_even_beside_an_invitation(change: str) -> None:
    after = BEFORE.merged(Membership.of(URGENT[change]))
    assert introduced_branches(BEFORE, after) is None
    assert introduced_branches(BEFORE, after.merged(Membership(INVITED))) is None


def test_each_step_of_a_join_concerns_only_the_new_branch() -> None:
    server = machine("s4", "dc4", branch=True)
    before = BEFORE
    for version, row in enumerate(
        (
            INVITED.with_reachability("dc4", 2, outbound_only=True, often_offline=False),
            server,
            Grant(server.enrolment_id, "till", 1).scoped("dc4@0:"),
            TRUST.with_signers(UNKNOWN_SIGNER.public("dc4")),
            BranchRoots("dc4"),
            Datacenter("dc4"),
        ),
        start=2,
    ):
        after = before.merged(Membership.of(row))
        after = after.merged(Membership.of(_endorsed(after, version)))
        assert introduced_branches(before, after) == {"dc4"}
        before = after
