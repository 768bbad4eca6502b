"""A branch gets the rows of the branches that it is related to, and of all that it once knew.

See docs/design/tunnels.md.
"""

from copy import replace
from unittest import mock

import pytest

from proconsul.domain.catalog import types as c
from proconsul.domain.federation.branch_rows import endorsed_rows
from proconsul.domain.federation.membership import Membership, Row
from proconsul.domain.federation.membership_rows import Endorsement
from proconsul.domain.federation.roles import Roles
from proconsul.domain.federation.unrelated_branches import known_datacenters, with_signatures
from proconsul.domain.mesh.intentions.types import Intention
from proconsul.domain.mesh.source_names import ALL_BRANCHES
from proconsul.enrolment.admission import with_relayed_branch
from proconsul.federation.membership.gate import ExchangeGate
from proconsul.federation.membership.interests import Interests, related_datacenters
from proconsul.federation.membership.protocol import Interest
from proconsul.federation.membership.summary import Summaries
from tests.support.endpoint_support import ServerInMemory
from tests.support.trust_values import TRUST, UNKNOWN_SIGNER, machine, record, revocation

ROLES = with_relayed_branch(with_relayed_branch(Roles(), "dc3", "dc1", 1), "dc4", "dc1", 2)
OTHER = machine("s4", "dc4", branch=True)


def _hub(*rows: Row, **reports: Interest | None) -> ExchangeGate:
    """Returns the gate of a primary with the branches dc3 and dc4, and with further rows."""
    copy = record(ROLES, machine("s3", branch=True), OTHER, *rows)
    endorsement = Endorsement(copy.trust, "key", "signed", endorsed_rows(copy).encode(), len(rows))
    context = ServerInMemory()
    context.membership.current = copy.merged(Membership.of(endorsement))
    gate = ExchangeGate(context, mock.Mock(), None, Interests(context, lambda _: None))
    for branch, interest in reports.items():
        gate.interests.note(branch, interest)
    return gate


@pytest.mark.parametrize(
    ("reports", "is_shown"),
    [
        ({"dc3": Interest(("dc1",)), "dc4": Interest(("dc1",), ("dc3",))}, False),
        ({"dc3": Interest(("dc4",))}, True),
        ({"dc4": Interest(("dc3",))}, True),
        ({"dc4": Interest((ALL_BRANCHES,))}, True),
        ({"dc3": Interest(known=("dc4",))}, True),
        ({"dc3": None}, True),
        ({"dc4": None}, True),
    ],
)
def test_a_branch_gets_all_of_a_related_known_or_older_one_and_nothing_of_another(
    reports: dict[str, Interest | None], is_shown: bool
) -> None:
    hub = _hub(revocation(OTHER), **reports)
    sent = hub.summary("dc3")
    copy = Membership.decode(with_signatures(sent.record.encode(), hub.record))
    assert ("dc4" in known_datacenters(copy)) == copy.roles.is_branch("dc4") == is_shown
    assert (revocation(OTHER).id in copy.revocations) == is_shown
    assert copy.endorsements == hub.record.endorsements
    assert Summaries().of(copy, "dc3").root == sent.root


def test_no_server_of_a_branch_is_sent_before_its_mark() -> None:
    hub = _hub(dc3=None)
    assert OTHER.id in hub.summary("dc3", marked={"dc4"}).record.machines
    assert OTHER.id not in hub.summary("dc3", marked=set()).record.machines


def test_every_branch_keeps_the_proof_of_what_an_unrelated_one_has_lost() -> None:
    granted = ROLES.with_branch_name("dc4", "till", granted=True)
    before = _hub().summary("dc3")
    joined = with_relayed_branch(granted, "dc5", "dc1", 3)
    signed = TRUST.with_signers(UNKNOWN_SIGNER.public("dc5"))
    assert _hub(joined, signed, machine("s5", "dc5")).summary("dc3").root == before.root
    for loss in (
        revocation(OTHER),
        granted.with_branch_name("dc4", "till", granted=False),
        ROLES.with_removal("dc4", removed=True),
        ROLES.with_cutoff("dc4"),
    ):
        assert _hub(loss).summary("dc3").record.endorsements != before.record.endorsements


def test_an_intention_relates_its_source_only_where_its_destination_runs() -> None:
    allowed = Intention(source_datacenter="dc4", destination_name="Stock", action="allow")
    till = c.NodeService(service="till")
    stock = c.NodeService(service="stock")
    assert not related_datacenters([till], [allowed])
    assert not related_datacenters([stock], [replace(allowed, action="deny")])
    assert related_datacenters([stock], [allowed]) == {"dc4"}
    assert related_datacenters([till], [replace(allowed, destination_name="*")]) == {"dc4"}
    assert related_datacenters([replace(till, kind=c.TERMINATING_GATEWAY)], [allowed]) == {"dc4"}
