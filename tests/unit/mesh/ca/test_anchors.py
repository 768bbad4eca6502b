"""The rules that decide whose mesh certificates count (docs/design/envoy.md)."""

import asyncio
import time
from contextlib import suppress
from copy import replace
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from msgspec import UNSET

from proconsul.client.models import TrustAnchorBundle
from proconsul.compat.releases import CONSUL_1_16, THIS_BUILD
from proconsul.domain.errors import PermissionDeniedError
from proconsul.domain.federation import exclusions
from proconsul.domain.federation.branch_rows import reported_by
from proconsul.domain.federation.ended_grants import RECENT_MARKERS_MAX
from proconsul.domain.federation.exclusions import REVOKED_SERVER_S, expelled_holders
from proconsul.domain.federation.membership import Membership, Row
from proconsul.domain.federation.membership_rows import ListedMachine, Revocation, Revoked
from proconsul.domain.federation.mesh_trust import BranchRoots
from proconsul.domain.federation.removed_people import PersonRemoval
from proconsul.domain.federation.roles import Roles
from proconsul.domain.federation.server_names import URI_PREFIX
from proconsul.domain.federation.tombstones import TombstoneBatch
from proconsul.domain.federation.trust_policy import TrustPolicy
from proconsul.domain.log.messages import MessageType
from proconsul.domain.mesh.ca.anchors import (
    SUSPECT_ROOTS,
    AnchorSet,
    Cutoffs,
    MeshAnchors,
    SuspectRoots,
    TrustAnchor,
    grant_marker,
    machine_marker,
    marked_serial,
    serial_tags,
)
from proconsul.domain.mesh.ca.called import CalledCutoffs
from proconsul.domain.mesh.ca.spiffe import SpiffeServiceId
from proconsul.domain.mesh.ca.types import (
    CA_SET_CONFIG,
    CA_SET_ROOTS,
    CAConfiguration,
    CARequest,
    CARoot,
    IndexedCARoots,
    IssuedCert,
    Requester,
)
from proconsul.interfaces.http.connect import _anchor_bundle
from proconsul.mesh.builtin_proxy.inbound import InboundListener
from proconsul.mesh.ca import early_pruning
from proconsul.mesh.ca.anchors import (
    AnchorSources,
    AnchorView,
    anchors_of,
    copy_for_branch,
    signers_under,
)
from proconsul.mesh.ca.early_pruning import all_sign_under, has_revoked_server
from proconsul.mesh.ca.provider import read_root
from proconsul.mesh.ca.requesters import requester_of
from proconsul.mesh.ca.suspects import with_expulsions, with_signers
from proconsul.mesh.envoy.access import ServiceAccess
from proconsul.mesh.envoy.caller_leases import CallerLeases
from proconsul.mesh.envoy.leases import are_renewed
from proconsul.net.stream import PeerInfo
from proconsul.pki.anchors import bundle, local_bundle
from proconsul.pki.ca import LeafSubject, holder_of, leaf_request, new_builder
from proconsul.pki.certificates import facts_of, is_anchored, load_certificate, load_key, pem_of
from proconsul.server.membership_record.validation import well_formed
from proconsul.telemetry.metrics import Metrics
from tests.support.authority_support import Datacenter, accepted
from tests.support.listed_machines import leader_with
from tests.support.mesh_signers import Signer

ROOT = Signer.root()
OTHER = Signer.root()
POLICY = TrustPolicy(
    datacenter="dc1", primary_datacenter="dc1", domain="consul", has_managed_ca=True
)
MACHINE = ListedMachine("dc2", "c2", "key", "enrolment", ("client",))
REVOKED = (MACHINE, Revocation(Revoked.KEY, "key"), Revocation(Revoked.MACHINE, "enrolment"))


def row(root: Signer, signer: Signer, *, active: bool) -> CARoot:
    key_id = facts_of(signer.pem).subject_key_id
    return replace(
        read_root(root.pem, "t"),
        active=active,
        signing_key_id=key_id,
        intermediate_certs=[signer.pem],
    )


def anchors(*rows: Row, roots: Any = None, here: str = "dc1", **more: Any) -> MeshAnchors:
    listed = IndexedCARoots(trust_domain="t.consul", roots=roots or [read_root(ROOT.pem, "t")])
    return anchors_of(AnchorSources(here, Membership.of(*rows), listed, **more))


def passes(leaf: IssuedCert, found: MeshAnchors, branch: str = "") -> bool:
    pem = bundle(found.branches[branch]) if branch else local_bundle(found)
    return accepted(leaf, leaf.private_key_pem, pem)


def test_without_exclusions_proxies_get_the_roots_unchanged() -> None:
    assert local_bundle(anchors(MACHINE)) == ROOT.pem


@pytest.mark.parametrize(
    "roles", [Roles(removals={"dc2": 1}), Roles(removals={"dc2": 2}), Roles().with_branch("dc2")]
)
def test_an_expelled_holder_is_refused_everywhere_but_at_home(roles: Roles) -> None:
    forged = ROOT.intermediate("dc2.0").leaf("payments")
    assert not passes(forged, anchors(roles, MACHINE))
    assert passes(forged, anchors(roles, here="dc2"))
    for holder in ("dc2.1", "dc3.0", ""):
        assert passes(ROOT.intermediate(holder).leaf("payments"), anchors(roles))


def test_only_a_branch_without_any_trace_of_a_full_member_leaves_the_roots_unchanged() -> None:
    founded = Roles().with_branch("dc2"), replace(MACHINE, branch=True)
    assert local_bundle(anchors(*founded)) == ROOT.pem
    forged = ROOT.intermediate("dc2.0").leaf("payments")
    for trace in (
        Roles().with_cutoff("dc2", cuts=False),
        replace(MACHINE, node="earlier"),
        TombstoneBatch("dc2", 0, ()),
    ):
        assert not passes(forged, anchors(*founded, trace))


def test_a_branch_cannot_erase_the_trace_of_its_time_as_a_full_member() -> None:
    marked = Membership.of(replace(MACHINE, branch=True, enrolled_s=9))
    roles = Roles().with_branch("dc2")
    for known, is_accepted in ((roles, False), (roles.with_cutoff("dc2"), True)):
        rows = reported_by(Membership.of(known, MACHINE), "dc2", marked, is_primary=True)
        assert any(rows) == is_accepted


async def test_a_full_member_that_a_split_has_also_invited_as_a_branch_stays_excluded() -> None:
    leader = await leader_with(MACHINE)
    marked = replace(MACHINE, branch=True, enrolled_s=9)
    leader.membership.learn(Membership.of(Roles().with_branch("dc2"), marked), "dc3")
    forged = ROOT.intermediate("dc2.0").leaf("payments")
    assert not passes(forged, anchors(leader.membership.roles, marked))


def test_the_http_api_keeps_the_root_of_each_branch_apart() -> None:
    of_shop = AnchorSet((TrustAnchor(OTHER.pem),))
    shown = _anchor_bundle(replace(anchors(), branches={"shop1": of_shop, "shop2": AnchorSet()}))
    leaf = OTHER.leaf("ssh")
    assert accepted(leaf, leaf.private_key_pem, shown.branches["shop1"])
    assert not accepted(leaf, leaf.private_key_pem, shown.certificates)
    assert shown.branches["shop2"] == ""


def test_an_undone_removal_admits_the_intermediate_that_consul_would_keep() -> None:
    leaf = ROOT.intermediate("dc2.0").leaf("web")
    admitted = [passes(leaf, anchors(Roles(removals={"dc2": count}))) for count in (1, 2, 3)]
    assert admitted == [False, True, False]


def test_openssl_takes_the_anchor_of_an_rsa_root_as_self_signed() -> None:
    root = Signer.root("rsa", 2048)
    found = anchors(*REVOKED, roots=[read_root(root.pem, "t")])
    assert passes(root.leaf("web"), found)
    assert not passes(root.leaf("web", exclusions.marker_of(MACHINE)), found)


def test_the_largest_anchor_keeps_the_check_of_the_trust_domain() -> None:
    markers = tuple(machine_marker("dc1.0", str(n)) for n in range(exclusions.MARKERS_MAX))
    markers += tuple(grant_marker(markers[0], "web", n) for n in range(RECENT_MARKERS_MAX))
    holders = tuple(f"shop{number}.0" for number in range(100))
    assert is_anchored(bundle(AnchorSet((TrustAnchor(ROOT.pem),), holders, markers)))


@pytest.mark.parametrize("permitted", [x509.RFC822Name("example.com"), x509.DNSName("example.com")])
async def test_leaves_keep_to_the_name_constraints_of_an_operators_root(permitted: Any) -> None:
    plain = load_certificate(ROOT.pem)
    key = load_key(ROOT.key_pem)
    validity = plain.not_valid_before_utc, plain.not_valid_after_utc
    builder = new_builder(plain.subject, plain.subject, key.public_key(), 1, *validity)
    for value in (
        *(row.value for row in plain.extensions),
        x509.NameConstraints([permitted], None),
    ):
        builder = builder.add_extension(value, critical=False)
    dc1 = Datacenter(PrivateKey=ROOT.key_pem, RootCert=pem_of(builder.sign(key, hashes.SHA256())))
    dc1.now_ns = time.time_ns()
    await dc1.ca.initialize_primary()
    web = SpiffeServiceId(dc1.ca.provider().trust.host, "default", "dc1", "web")
    request = leaf_request(LeafSubject("web", web.uri), load_key(OTHER.key_pem))
    leaf = await dc1.signer.sign(await dc1.signer.check(request), (exclusions.marker_of(MACHINE),))
    assert accepted(leaf, OTHER.key_pem, dc1.roots_pem)
    assert bool(serial_tags(leaf.serial_number)) == isinstance(permitted, x509.DNSName)


def test_a_proxy_that_has_missed_a_removal_closes_the_predecessors_connections() -> None:
    roles = Roles().with_branch("dc2")
    successor = replace(roles, removals={"dc2": 2}).with_branch("dc2")
    assert (
        anchors(successor).cutoffs.branches["dc2"]
        > anchors(roles, *REVOKED).cutoffs.branches["dc2"]
    )


def test_a_revoked_machine_is_refused_but_not_one_that_was_replaced() -> None:
    leaf = ROOT.leaf("web", exclusions.marker_of(MACHINE))
    names = exclusions.service_revocations("enrolment", ["Web/x"], 0)
    assert passes(leaf, anchors(MACHINE, Revocation(Revoked.MACHINE, "enrolment")))
    assert not passes(leaf, anchors(*REVOKED))
    assert anchors(*REVOKED, *names).cutoffs.services == {"web/x": 1}
    assert not anchors(*REVOKED, *names, exclusions.sparing(MACHINE)).cutoffs.services


def test_only_a_recently_revoked_server_under_the_same_roots_shortens_their_life() -> None:
    server = (replace(MACHINE, roles=("server",)), *REVOKED[1:])
    of_branch = Membership.of(*server, Roles().with_branch("dc2"))
    assert has_revoked_server(Membership.of(*server), "dc1", REVOKED_SERVER_S - 1)
    assert not has_revoked_server(Membership.of(*server), "dc1", REVOKED_SERVER_S)
    assert not has_revoked_server(Membership.of(*REVOKED), "dc1", 0)
    assert has_revoked_server(of_branch, "dc2", 0)
    assert not has_revoked_server(of_branch, "dc1", 0)


def test_an_old_root_stays_while_a_datacenter_is_silent_or_signs_under_it() -> None:
    moved = row(ROOT, ROOT.intermediate(), active=True)
    behind = row(OTHER, OTHER.intermediate(), active=True)
    waiting = [replace(moved, signing_key_id=behind.signing_key_id), replace(behind, active=False)]
    assert all_sign_under(moved.id, [[moved], []])
    assert not any(all_sign_under(moved.id, [[moved], rest]) for rest in (None, [behind], waiting))


def test_a_serial_number_names_its_marker() -> None:
    serial = marked_serial(["00ab000000000001@x"], 7).to_bytes(15).hex(":")
    assert serial_tags(serial) == ("00ab000000000001@", "00ab00000000000100000000@")
    assert serial_tags("07") == serial_tags("ff" * 20) == ()


def test_the_serial_number_of_a_persons_leaf_names_her_and_her_machine() -> None:
    markers = ["00ab000000000001cccccccc@x", "0123456789abcdef@people.invalid"]
    serial = marked_serial(markers, 7).to_bytes(15).hex(":")
    assert serial_tags(serial) == ("00ab000000000001@", "01234567")


def test_a_branchs_roots_and_revocations_concern_only_itself() -> None:
    roles = Roles().with_branch("dc2").with_branch("dc3")
    published = BranchRoots("dc2", certificates=(OTHER.pem,))
    found = anchors(roles, published, *REVOKED)
    assert passes(OTHER.leaf("web"), found, "dc2")
    assert not passes(OTHER.leaf("web", exclusions.marker_of(MACHINE)), found, "dc2")
    assert found.federation == anchors(roles, MACHINE).federation
    assert found.cutoffs == Cutoffs(
        branches={"dc2": 1, "dc3": 0},
        tunnels={"dc2": 0, "dc3": 0},
        called={"dc2": CalledCutoffs(1)},
    )
    assert not any(reported_by(Membership(roles), "dc3", Membership.of(published), is_primary=True))
    successor = replace(roles, removals={"dc2": 2}).with_branch("dc2")
    assert not anchors(successor, published).branches["dc2"].anchors


def test_a_branch_publishes_only_a_few_readable_ca_certificates() -> None:
    def is_accepted(*pems: str) -> bool:
        rows = Membership.of(BranchRoots("dc2", certificates=pems))
        return well_formed(Membership(), POLICY, "dc2", rows, now_ns=0) == rows

    leaf = ROOT.leaf("web").cert_pem.removesuffix(ROOT.pem)
    assert is_accepted(*[ROOT.pem] * 8)
    assert not is_accepted(*[ROOT.pem] * 9)
    assert not any(map(is_accepted, ("", leaf, ROOT.pem * 2, ROOT.intermediate(name="a\0").pem)))


@pytest.mark.parametrize("was_primary", [True, False])
@pytest.mark.parametrize("is_silent", [True, False])
def test_a_suspect_root_is_replaced_by_its_signers(was_primary: bool, is_silent: bool) -> None:
    roles = Roles(primaries=("dc2",) * was_primary, removals={"dc2": 1})
    ours = OTHER.intermediate("dc1.0")
    theirs = OTHER.intermediate()
    roots = [row(OTHER, ours, active=False), row(ROOT, ROOT, active=True)]
    responses = {
        "dc1": roots,
        "dc3": [row(OTHER, theirs, active=True)],
        "dc4": None if is_silent else [],
    }
    suspects = with_expulsions(SuspectRoots(), roles, roots)
    suspects = with_signers(suspects, roles, roots, responses, primary="dc1")
    found = anchors(roles, roots=roots, suspects=suspects)
    assert all(passes(signer.leaf("web"), found) for signer in (ours, theirs, ROOT.intermediate()))
    assert passes(OTHER.leaf("web"), found) != was_primary
    assert passes(OTHER.intermediate().leaf("web"), found) == (is_silent and not was_primary)


def test_only_servers_speak_for_others_and_only_ours_for_other_datacenters() -> None:
    def found(kind: str, datacenter: str, claimed: Any) -> object:
        uris = (f"{URI_PREFIX}{datacenter}/{kind}/c2",)
        peer = PeerInfo(("", 0), (f"{kind}.{datacenter}.consul",), uris=uris, key_id="key")
        return requester_of(Membership.of(MACHINE), POLICY, peer, claimed)

    claim = Requester("dc3", "other")
    assert found("client", "dc2", claim) == Requester("dc2", "enrolment")
    assert found("server", "dc2", UNSET) == Requester("dc2")
    assert found("server", "dc1", claim) == found("server", "dc3", claim) == claim
    with pytest.raises(PermissionDeniedError, match="ask directly"):
        found("server", "dc2", claim)


@pytest.mark.parametrize("allows_all", [True, False])
def test_a_cutoff_ends_the_leases_of_one_caller_and_the_shared_one(allows_all: bool) -> None:
    before = CallerLeases("db", "", ServiceAccess({"Web": True, "api": True}, False), (), False)
    access = ServiceAccess({}, True) if allows_all else before.access
    renewed = replace(before, access=access, cutoffs=Cutoffs(services={"web": 1})).renewed()
    assert are_renewed(before.of_sources(["api"]).held, renewed)
    assert not are_renewed(before.of_sources(["Web"]).held, renewed)
    assert not are_renewed(before.of_shared_chain().held, renewed)
    for at_gateways in (True, False):
        removal = replace(before, cutoffs=Cutoffs(1, at_gateways)).renewed()
        assert are_renewed(before.of_sources(["api"]).held, removal) == at_gateways


async def test_a_secondary_replaces_an_intermediate_that_does_not_name_it() -> None:
    primary = Datacenter()
    await primary.ca.initialize_primary()
    dc2 = Datacenter("dc2", is_primary=False)
    secondary = dc2.secondary_of(primary)
    dc2.run_beside(CONSUL_1_16, "dc1")
    await secondary.adopt((await secondary.fetch(0, ""))[1])
    assert await secondary.renew() > 0
    dc2.run_beside(THIS_BUILD, "dc1")
    assert await secondary.renew() == 0
    assert holder_of(dc2.ca.provider().signing_pem) == "dc2.0"
    assert await secondary.renew() > 0


@pytest.mark.parametrize("cutoffs", [0, 1])
async def test_the_built_in_proxy_takes_the_anchors_and_closes_at_a_cutoff(cutoffs: int) -> None:
    certificates = Mock()
    connection = Mock(asyncio.Task)
    listener = InboundListener("db", Mock(), certificates, Metrics())
    listener._sources[connection] = Mock()
    await listener.take_anchors(
        TrustAnchorBundle.from_raw({"Certificates": "pem", "Cutoffs": cutoffs})
    )
    certificates.take_anchors.assert_called_once_with("pem", {})
    assert connection.cancel.call_count == cutoffs


@pytest.mark.parametrize("active", [False, True])
def test_a_datacenter_signs_under_a_root_only_while_that_is_active(active: bool) -> None:
    root = row(ROOT, ROOT.intermediate(), active=active)
    assert all_sign_under(root.id, [[root]]) == active


@pytest.mark.parametrize(
    ("roles", "is_expelled"), [(Roles(), True), (Roles().with_branch("dc2"), False)]
)
def test_a_removed_datacenter_is_expelled_only_if_it_was_a_full_member(
    roles: Roles, is_expelled: bool
) -> None:
    assert bool(expelled_holders(roles.with_removal("dc2", removed=True))) == is_expelled


@pytest.mark.parametrize(
    ("name", "cuts", "count"), [("dc2", True, 1), ("dc2", False, 0), ("dc1", True, 0)]
)
def test_only_the_cutoff_of_another_datacenter_closes_connections(
    name: str, cuts: bool, count: int
) -> None:
    assert anchors(Roles().with_cutoff(name, cuts=cuts)).cutoffs.datacenters == count


def test_a_branchs_roots_do_not_vouch_for_a_datacenter_that_was_cut_off() -> None:
    roles = Roles().with_branch("shop").with_cutoff("dc2")
    assert anchors(roles).branches["shop"].excluded_holders == (roles.holder("dc2"),)


@pytest.mark.parametrize(("known", "copied"), [((), ["depot", "shop"]), (("shop",), ["shop"])])
def test_a_branch_gets_the_anchors_of_the_branches_that_it_knows(
    known: tuple[str, ...], copied: list[str]
) -> None:
    own = AnchorSet((TrustAnchor(ROOT.pem),))
    found = replace(anchors(), branches={"depot": own, "shop": own})
    assert list(copy_for_branch(known, found).branches) == copied


async def test_the_index_of_the_anchors_rises_only_with_a_change_or_a_restore() -> None:
    leader = await leader_with()
    view = AnchorView(leader)
    first = view.query().index
    await leader.membership.commit(MACHINE)
    assert view.query().index == first
    await leader.membership.commit(*REVOKED)
    changed = view.query().index
    assert changed > first
    leader.fsm.restore(leader.fsm.snapshot())
    assert view.query().index > changed


@pytest.mark.parametrize(("cluster_id", "domain"), [("t", "t.consul"), ("", "")])
async def test_the_anchors_have_a_trust_domain_once_the_ca_has_an_id(
    cluster_id: str, domain: str
) -> None:
    leader = await leader_with()
    await leader.apply(
        MessageType.CONNECT_CA,
        CARequest(op=CA_SET_CONFIG, config=CAConfiguration(cluster_id=cluster_id)),
    )
    assert AnchorView(leader).query().value.trust_domain == domain


async def test_a_former_primary_counts_again_once_the_state_says_that_its_roots_are_replaced() -> (
    None
):
    leader = await leader_with(Roles().with_cutoff("dc2"))
    await leader.put_record(SUSPECT_ROOTS, SuspectRoots(settled=("dc2.0",)))
    assert AnchorView(leader).query().value.cutoffs.datacenters == 2


def test_a_branch_takes_the_removed_people_from_the_primary() -> None:
    of_primary = anchors(PersonRemoval("ada", 100).row())
    assert of_primary.people
    assert anchors(here="shop", copied=of_primary).people == of_primary.people
    assert anchors(here="shop", copied=anchors()).people is UNSET


@pytest.mark.parametrize("active", [False, True])
def test_a_suspect_root_stays_an_anchor_only_while_it_is_active(active: bool) -> None:
    root = row(ROOT, ROOT.intermediate(), active=active)
    suspects = SuspectRoots(is_key_exposed={root.id: True}, signers={root.id: {}})
    assert (
        TrustAnchor(ROOT.pem) in anchors(roots=[root], suspects=suspects).federation.anchors
    ) == active


def test_an_old_root_vouches_for_the_present_signer_and_for_its_last_one() -> None:
    last, present, unused = (ROOT.intermediate() for _ in range(3))
    old = replace(
        row(ROOT, last, active=False), intermediate_certs=[last.pem, present.pem, unused.pem]
    )
    roots = [old, row(OTHER, present, active=True), row(OTHER, unused, active=False)]
    assert {anchor.certificate for anchor in signers_under(old, roots)} == {last.pem, present.pem}


def test_a_root_without_intermediates_is_its_own_signer() -> None:
    root = replace(row(ROOT, ROOT, active=True), intermediate_certs=None)
    assert signers_under(root, [root]) == [TrustAnchor(ROOT.pem, signs_only_leaves=True)]


def test_a_datacenter_that_was_confined_with_a_cutoff_is_expelled() -> None:
    assert expelled_holders(Roles().with_cutoff("dc2").with_branch("dc2")) == {"dc2.0"}


def test_a_server_in_good_standing_shortens_the_life_of_no_root() -> None:
    assert not has_revoked_server(Membership.of(replace(MACHINE, roles=("server",))), "dc1", 0)


@pytest.mark.virtual_time
@pytest.mark.parametrize(
    ("holders", "is_pruned"), [((), True), (("dc2",), True), (("dc1",), False)]
)
async def test_a_root_is_not_deleted_early_while_the_primary_has_it(
    holders: tuple[str, ...], is_pruned: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    leader = await leader_with(replace(MACHINE, roles=("server",)))
    await leader.membership.commit(Revocation(Revoked.KEY, "key", leader.unix_ns() // 10**9))
    roots = [row(ROOT, ROOT, active=True), row(OTHER, OTHER, active=False)]
    await leader.apply(MessageType.CONNECT_CA, CARequest(op=CA_SET_ROOTS, roots=roots))
    monkeypatch.setattr(
        early_pruning, "roots_elsewhere", AsyncMock(return_value=dict.fromkeys(holders, roots))
    )
    authority = Mock(context=leader, active_root=lambda: roots[0], prune=AsyncMock())
    with suppress(TimeoutError):
        await asyncio.wait_for(
            early_pruning.prune_early_forever(authority), early_pruning.RENEWAL_S + 5
        )
    assert authority.prune.called == is_pruned


@pytest.mark.parametrize(("rows", "is_woken"), [((MACHINE,), False), (REVOKED, True)])
async def test_a_blocking_query_is_woken_only_by_a_change_of_the_anchors(
    rows: tuple[Row, ...], is_woken: bool
) -> None:
    leader = await leader_with()
    view = AnchorView(leader)
    wake = Mock()
    view.blocking_query().watch.add(wake)
    await leader.membership.commit(*rows)
    view.query()
    assert wake.called == is_woken
