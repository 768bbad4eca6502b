"""Which callers get rules, filter chains and leases, and what ends them.

See docs/design/envoy.md, docs/design/branches.md.
"""

from copy import replace
from typing import Any

import pytest

from proconsul.domain.mesh.config_entries.disconnects import Disconnect
from proconsul.domain.mesh.config_entries.intention_permissions import (
    IntentionHTTPPermission,
    IntentionJWTProvider,
    IntentionJWTRequirement,
    IntentionPermission,
)
from proconsul.domain.mesh.intentions.types import Intention, completed
from proconsul.mesh.envoy import rbac
from proconsul.mesh.envoy.access import ServiceAccess
from proconsul.mesh.envoy.assembly import Assembly
from proconsul.mesh.envoy.branch_callers import add_branches, fit_branches, without_branches
from proconsul.mesh.envoy.caller_leases import CallerLeases
from proconsul.mesh.envoy.inbound import Inbound, add_inbound
from proconsul.mesh.envoy.leases import are_renewed
from proconsul.mesh.envoy.peer_callers import add_local
from proconsul.mesh.envoy.resources import RESOURCE_BYTES_MAX
from proconsul.mesh.envoy.tls import PeerTrust, ProxyTrust
from tests.support.access import envoy_access
from tests.support.simulation import envoy_rules

NOBODY = ServiceAccess({}, False)
WEB = ServiceAccess({"web": True}, False)
GETS = (IntentionPermission("allow", IntentionHTTPPermission(methods=["GET"])),)
PUBLIC = (IntentionPermission("allow", IntentionHTTPPermission(path_prefix="/public")),)
LONG = "a" * rbac.DENIED_NAME_MAX


def inbound(access: ServiceAccess, protocol: str = "tcp", **fields: Any) -> Inbound:
    return Inbound("db", "db", protocol, access, "local_app", **fields)


def of_shop(access: ServiceAccess, roots_pem: str = "pem", **fields: Any) -> list[list[bytes]]:
    """Returns the filter chains for the branch `shop`."""
    trust = ProxyTrust("t.consul", "pem", branches={"shop": roots_pem})
    return list(
        add_branches(
            Assembly(), inbound(replace(NOBODY, branches={"shop": access}), **fields), trust
        )
    )


def leases(access: ServiceAccess, peer: str = "") -> CallerLeases:
    return CallerLeases("db", peer, access, (), is_http=True)


@pytest.mark.parametrize(
    ("grant", "depends"),
    [
        (True, False),
        (False, False),
        (GETS, False),
        ((IntentionPermission("allow"),), False),
        (PUBLIC, True),
    ],
)
def test_access_depends_on_paths_only_if_a_permission_names_one(grant: Any, depends: bool) -> None:
    assert ServiceAccess({"web": grant}, False).depends_on_paths == depends


@pytest.mark.parametrize(
    ("access", "domain", "service", "is_admitted"),
    [
        (replace(WEB, origin="spiffe://acme"), "acme", "web", True),
        (replace(WEB, origin="spiffe://acme"), "other", "web", False),
        (replace(WEB, datacenter="dc1"), "acme", "WEB", False),
        (ServiceAccess({"web": False}, True), "acme", "WEB", False),
        (ServiceAccess({LONG: False}, True), "acme", LONG, False),
    ],
    ids=[
        "peer",
        "another domain",
        "allowed in another case",
        "denied in another case",
        "longest name",
    ],
)
def test_the_handshake_admits_only_the_allowed_identities(
    access: ServiceAccess, domain: str, service: str, is_admitted: bool
) -> None:
    uri = f"spiffe://{domain}/ns/default/dc/dc1/svc/{service}"
    assert (
        any(envoy_rules.matches(each, uri) for each in rbac.allowed_identities(access))
        == is_admitted
    )


def test_no_token_lifts_a_denial() -> None:
    denial = replace(PUBLIC[0], action="deny")
    with_jwt = replace(denial, jwt=IntentionJWTRequirement([IntentionJWTProvider("login")]))
    plain, other = (
        rbac.rules(ServiceAccess({"web": (rule, IntentionPermission("allow"))}, False))
        for rule in (denial, with_jwt)
    )
    assert plain == other


@pytest.mark.parametrize(
    ("access", "roots_pem", "has_chains"),
    [(WEB, "pem", True), (WEB, "", False), (NOBODY, "pem", False)],
)
def test_a_branch_gets_chains_only_if_it_has_roots_and_may_call(
    access: ServiceAccess, roots_pem: str, has_chains: bool
) -> None:
    assert bool(of_shop(access, roots_pem)) == has_chains


@pytest.mark.parametrize(
    ("place", "of_branch", "of_members"),
    [
        ("", True, True),
        ("dc:shop/", True, False),
        ("branches:", True, False),
        ("dc:dc2/", False, True),
        ("dc:gone/", False, False),
        ("acme", False, False),
    ],
)
def test_a_disconnect_reaches_only_the_chains_that_its_callers_use(
    place: str, of_branch: bool, of_members: bool
) -> None:
    disconnects = (Disconnect(7, place, "web", "db"),)
    assert (of_shop(WEB, disconnects=disconnects) != of_shop(WEB)) == of_branch
    access = replace(WEB, branches={"shop": WEB}, removed_datacenters=("gone",))
    kept = without_branches(inbound(access, disconnects=disconnects)).disconnects
    assert any(not row.peer for row in kept) == of_members


def test_the_other_callers_do_not_depend_on_any_branch() -> None:
    assert without_branches(inbound(replace(WEB, branches={"shop": WEB}))) == inbound(WEB)


@pytest.mark.parametrize(
    ("groups", "free_bytes", "kept", "problems"),
    [
        ([[b"a", b"b"]], 2, [b"a", b"b"], 0),
        ([[b"a", b"b"]], 1, [b"a"], 1),
        ([[b"a", b"b"]], 0, [], 2),
        ([], -1, [], 0),
    ],
)
def test_branches_get_the_space_that_the_other_callers_leave(
    groups: list[list[bytes]], free_bytes: int, kept: list[bytes], problems: int
) -> None:
    assembly = Assembly()
    assert fit_branches(assembly, groups, [bytes(RESOURCE_BYTES_MAX - free_bytes)]) == kept
    assert len(assembly.problems) == problems


@pytest.mark.parametrize(("protocol", "is_forwarded"), [("tcp", False), ("http", True)])
def test_our_gateways_get_chains_only_for_the_http_requests_of_peers(
    protocol: str, is_forwarded: bool
) -> None:
    calls = inbound(replace(WEB, peers={"acme": WEB}), protocol)
    chains = add_local(Assembly(), calls, [PeerTrust("acme", "acme.consul", "pem")], "dc1")
    assert (chains != add_inbound(Assembly(), calls)) == is_forwarded


def test_a_service_whose_chains_cannot_be_built_gets_none_for_peers() -> None:
    calls = inbound(
        replace(WEB, peers={"acme": WEB}), "http", server_names=("a" * RESOURCE_BYTES_MAX,)
    )
    assert not add_local(Assembly(), calls, [], "dc1")


@pytest.mark.parametrize(
    ("before", "after", "lasts"), [(WEB, WEB, True), (NOBODY, WEB, True), (WEB, NOBODY, False)]
)
def test_the_shared_chain_ends_only_when_its_last_caller_is_denied(
    before: ServiceAccess, after: ServiceAccess, lasts: bool
) -> None:
    assert are_renewed(leases(before).of_shared_chain().held, leases(after).renewed()) == lasts


@pytest.mark.parametrize(("grant", "lasts"), [(True, True), (False, False)])
def test_only_a_restriction_ends_the_leases_of_other_spellings(grant: bool, lasts: bool) -> None:
    held = leases(ServiceAccess({"WEB": True}, False)).of_sources(["WEB"]).held
    assert are_renewed(held, leases(ServiceAccess({"web": grant}, GETS)).renewed()) == lasts


@pytest.mark.parametrize("other", [leases(WEB, "acme"), leases(replace(WEB, datacenter="shop"))])
def test_our_own_callers_do_not_renew_the_leases_of_a_peer_or_a_branch(other: CallerLeases) -> None:
    held = other.of_sources(["web"]).held
    assert are_renewed(held, other.renewed())
    assert not are_renewed(held, leases(WEB).renewed())


def test_the_chain_of_a_caller_keeps_the_datacenters_that_differ_for_it() -> None:
    access = replace(WEB, datacenters={"same": ServiceAccess({}, True), "denied": NOBODY})
    assert access.only(["web"]).datacenters == {"denied": NOBODY}


@pytest.mark.parametrize(("here", "is_kept"), [("shop", True), ("dc1", False)])
def test_a_disconnect_of_all_branches_reaches_the_local_callers_only_in_a_branch(
    here: str, is_kept: bool
) -> None:
    access = envoy_access(
        [completed(Intention(source_name="web", destination_name="db", action="allow"))],
        here=here,
        branches={"shop"},
        default_allows=False,
    )
    calls = inbound(access, disconnects=(Disconnect(7, "branches:", "web", "db"),))
    assert bool(without_branches(calls).disconnects) == is_kept
