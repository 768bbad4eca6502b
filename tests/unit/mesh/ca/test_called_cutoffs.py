"""Which calls *to* a machine end when it is revoked, or loses a name (docs/design/envoy.md)."""

import asyncio
from copy import replace
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest

from proconsul.client.models import TrustAnchorBundle
from proconsul.domain.enrolment.grants import Grant
from proconsul.domain.federation import called_cutoffs, exclusions
from proconsul.domain.federation.membership import Membership
from proconsul.domain.federation.membership_rows import RETIRED, ListedMachine, Revocation, Revoked
from proconsul.domain.federation.pruning import tombstones_for
from proconsul.domain.federation.removed_people import PersonRemoval
from proconsul.domain.federation.roles import Roles
from proconsul.domain.mesh.ca.anchors import MeshAnchors
from proconsul.domain.mesh.ca.called import is_cut
from proconsul.domain.mesh.ca.types import IndexedCARoots
from proconsul.mesh.builtin_proxy.config import ProxyConfig, UpstreamListener
from proconsul.mesh.builtin_proxy.dialer import MeshDialer
from proconsul.mesh.builtin_proxy.proxy import Proxy
from proconsul.mesh.builtin_proxy.routes import DialRoute
from proconsul.mesh.ca.anchors import AnchorSources, anchors_of, copy_for_branch
from proconsul.telemetry.metrics import Metrics
from tests.support.trust_values import POLICY, machine, record, revocation

APP = machine("app", "dc2", "client")
TILL = machine("till", "shop", "client")
ROLES = Roles().with_branch("shop").with_branch("kiosk")
CALLEES = [(site, service) for site in ("dc1", "dc2", "shop") for service in ("db", "web")]
SCOPE = "shop@0:"


def anchors(copy: Membership, here: str = "dc1", **sources: Any) -> MeshAnchors:
    return anchors_of(AnchorSources(here, copy, IndexedCARoots(), **sources))


def cut_between(before: MeshAnchors, after: MeshAnchors) -> set[str]:
    counts = before.cutoffs.called or {}, after.cutoffs.called or {}
    return {f"{name}.{site}" for site, name in CALLEES if is_cut((site, name), *counts)}


def revoking(row: ListedMachine, scope: str = "") -> list[Revocation]:
    rows = [revocation(row), Revocation(Revoked.KEY, row.key_id)]
    rows += [] if scope else exclusions.service_revocations(row.enrolment_id, ["DB"], 0)
    return [each.scoped(scope) for each in rows]


def withdrawing(row: ListedMachine, service: str = "db", *, cuts: bool = True) -> Grant:
    return Grant(row.enrolment_id, service, 1).withdrawn(1, cuts=cuts)


REMOVAL = PersonRemoval("carl", 10**9)
EVENTS = {
    "a revocation": (revoking(APP), {"db.dc2"}),
    "a withdrawal": ([withdrawing(APP)], {"db.dc2"}),
    "a revocation in a branch": (revoking(TILL, SCOPE), {"db.shop", "web.shop"}),
    "a withdrawal in a branch": ([withdrawing(TILL).scoped(SCOPE)], {"db.shop"}),
    "a removed branch": ([Roles(removals={"shop": 1})], {"db.shop", "web.shop"}),
    "a removed member": ([Roles(removals={"dc2": 1}).with_cutoff("dc2")], {"db.dc2", "web.dc2"}),
    "a spared member": ([Roles(removals={"dc2": 1}).with_cutoff("dc2", cuts=False)], set()),
    "a spared revocation": ([*revoking(APP), exclusions.sparing(APP)], set()),
    "a spared withdrawal": ([withdrawing(APP, cuts=False)], set()),
    "a retirement": ([replace(revocation(APP), reason=RETIRED)], set()),
    "a removed person": ([REMOVAL.row(), REMOVAL.cutoff_of_service("db")], set()),
}


@pytest.mark.parametrize("event", EVENTS)
def test_only_the_calls_that_may_lead_to_the_culprit_end(event: str) -> None:
    rows, ended = EVENTS[event]
    versions = [anchors(record(ROLES, APP, TILL, *later)) for later in ((), rows)]
    assert cut_between(*versions) == ended
    copies = (copy_for_branch(("kiosk", "shop"), version) for version in versions)
    assert cut_between(*(anchors(record(ROLES), "kiosk", copied=row) for row in copies)) == ended


def test_a_branch_knows_which_of_its_services_a_revoked_machine_had() -> None:
    copied = anchors(record(ROLES, TILL, *revoking(TILL, SCOPE)))
    inside = anchors(record(ROLES, TILL, *revoking(TILL)), "shop", copied=copied)
    assert cut_between(MeshAnchors(), inside) == {"db.shop"}


@pytest.mark.parametrize(("row", "scope"), [(APP, ""), (TILL, SCOPE)], ids=["member", "branch"])
def test_pruning_closes_nothing_and_hides_no_later_withdrawal(
    row: ListedMachine, scope: str
) -> None:
    other = machine("other", row.datacenter, "client")
    rows = revocation(row), withdrawing(row)
    policy = replace(POLICY, datacenter=row.datacenter)
    (batch,) = tombstones_for(record(ROLES, row, *rows), policy, [row], 0)
    before = record(ROLES, row, other, *(each.scoped(scope) for each in rows))
    pruned = before.merged(Membership.of(batch.with_scope(is_scoped=bool(scope))))
    assert not pruned.grants
    assert not cut_between(anchors(before), anchors(pruned))
    later = pruned.merged(Membership.of(withdrawing(other).scoped(scope)))
    assert f"db.{row.datacenter}" in cut_between(anchors(before), anchors(later))


def test_a_branch_cannot_send_any_number_of_names_to_all_proxies(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(called_cutoffs, "BRANCH_NAMES_MAX", 2)
    rows = (withdrawing(TILL, name).scoped(SCOPE) for name in "abc")
    found = anchors(record(ROLES, TILL, *rows))
    assert not (found.cutoffs.called or {})["shop"].services
    assert cut_between(MeshAnchors(), found) == {"db.shop", "web.shop"}


@pytest.mark.parametrize(("service", "is_ended"), [("db", True), ("web", False)])
async def test_the_built_in_proxy_closes_both_ends_of_such_a_call(
    monkeypatch: pytest.MonkeyPatch, service: str, is_ended: bool
) -> None:
    caller, callee = (Mock(read=asyncio.Event().wait) for _ in range(2))
    dialled = callee, DialRoute("db", "dc2", ())
    monkeypatch.setattr(MeshDialer, "connect", AsyncMock(return_value=dialled))
    proxy = Proxy(ProxyConfig("shop", None, ()), "", Mock(), Metrics())
    outbound = proxy._new_outbound(UpstreamListener(("127.0.0.1", 1), "db"))
    call = asyncio.create_task(outbound.serve(caller))
    await asyncio.sleep(0)
    called = {"dc2": {"Total": 1, "Services": {service: 1}}}
    await proxy._take_anchors(TrustAnchorBundle.from_raw({"Called": called}))
    await asyncio.wait([call], timeout=5 if is_ended else 0.01)
    assert [call.done(), caller.abort.called, callee.abort.called] == [is_ended] * 3
    call.cancel()
