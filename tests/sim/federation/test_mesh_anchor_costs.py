"""All proxies follow the trust anchors, so neither enrolments nor a branch may wake them at will.

See docs/design/envoy.md.
"""

from copy import replace
from unittest import mock

import pytest

from proconsul.domain.federation.membership import Membership
from proconsul.domain.federation.membership_rows import Revocation, Revoked
from proconsul.domain.options import DCSpecificRequest
from proconsul.federation.membership import branch_border
from proconsul.mesh.ca.anchors import AnchorView
from proconsul.rpc import methods
from tests.sim.federation.layouts import hub_and_branch, starts_from
from tests.support.simulation.federation import Federation

PROXIES = 50


@pytest.mark.ci
@starts_from(hub_and_branch)
def test_only_a_change_of_the_anchors_wakes_their_queries(federation: Federation) -> None:
    s1 = federation["s1"]
    call = s1.agent.core.server.context.call
    request = DCSpecificRequest(datacenter="dc1")
    index = s1.wait(call(methods.CONNECT_CA_ANCHORS, request), unit="agent").index
    request = replace(request, min_query_index=index)
    waiting = [s1.spawn(call(methods.CONNECT_CA_ANCHORS, request)) for _ in range(PROXIES)]
    federation.sleep(1)
    with mock.patch.object(AnchorView, "query", autospec=True, side_effect=AnchorView.query) as spy:
        s1.get("/v1/agent/connect/ca/leaf/web")
        federation.sleep(1)
    assert 0 < spy.call_count < PROXIES
    assert not any(task.done() for task in waiting)
    s1.run("federation remove dc2")
    federation.sleep(1)
    assert not any(task.result().branches for task in waiting)


@starts_from(hub_and_branch)
def test_a_branch_that_keeps_changing_its_roots_is_throttled(federation: Federation) -> None:
    s1 = federation["s1"]
    membership = s1.agent.core.server.context.membership
    border = branch_border.BranchBorder(membership)
    first = federation.until(lambda: membership.current.branch_roots.get("dc2"))

    async def flap() -> int:
        for step in range(1, branch_border.BATCHES_BURST):
            pems = first.certificates * (step % 2)
            row = replace(first, version=first.version + step, certificates=pems)
            border.learn("dc2", Membership.of(row))
        key_id = membership.current.members("dc2")[0].key_id
        for at_s in (2, 1):
            border.learn("dc2", Membership.of(Revocation(Revoked.KEY, key_id, at_s)))
            assert membership.current.revocation(Revoked.KEY, key_id, "dc2").at_s == 2
        return membership.current.branch_roots["dc2"].version - first.version

    assert s1.wait(flap(), unit="agent") == branch_border.ROOT_CHANGES_BURST
