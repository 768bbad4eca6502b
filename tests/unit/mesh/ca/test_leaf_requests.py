"""Who gets which leaf, and what the CA notes about its requester.

See docs/design/envoy.md, docs/design/certificates.md.
"""

import asyncio
from contextlib import nullcontext, suppress
from copy import replace
from types import SimpleNamespace
from typing import Any
from unittest import mock

import pytest
from msgspec import UNSET

from proconsul.domain.acl.authorizer import NOBODY, AllowAll, Authorizer
from proconsul.domain.acl.ready_roles import dialling_role
from proconsul.domain.acl.requests import ACLTokenBatchSetRequest
from proconsul.domain.acl.types import ACLToken
from proconsul.domain.enrolment.grants import Grant
from proconsul.domain.errors import AclNotFoundError, PermissionDeniedError
from proconsul.domain.federation.exclusions import gateway_leaf_note, marker_of
from proconsul.domain.federation.membership import Membership
from proconsul.domain.federation.membership_rows import ListedMachine
from proconsul.domain.federation.removed_people import PersonRemoval, service_cutoffs
from proconsul.domain.federation.roles import Roles
from proconsul.domain.federation.token_ledger import token_row
from proconsul.domain.log.messages import MessageType
from proconsul.domain.mesh.ca.anchors import CERTIFIED_NAMES, GATEWAY_NAME, role_marker
from proconsul.domain.mesh.ca.people import CERTIFIED_PEOPLE, CertifiedPerson, CertifiedRequest
from proconsul.domain.mesh.ca.spiffe import NAMES_MAX, AgentId, ServerId, SpiffeServiceId
from proconsul.domain.mesh.ca.types import CASignRequest, Requester
from proconsul.domain.mesh.config_entries.forms import from_map
from proconsul.domain.mesh.config_entries.messages import ConfigEntryRequest
from proconsul.mesh.ca.anchors import AnchorView
from proconsul.mesh.ca.endpoints import ConnectCa
from proconsul.mesh.ca.people import LEAF_LIFE_NS, PersonalLeaves
from proconsul.mesh.ca.provider import CaError, UninitializedCaError, read_root
from proconsul.mesh.ca.requesters import (
    attribute,
    publish_gateway_leaves,
    record_leaf,
    requester_of,
)
from proconsul.mesh.ca.signing import PersonalLimits
from proconsul.net.stream import PeerInfo
from proconsul.pki.ca import LeafSubject, SignedLeaf, leaf_request
from proconsul.pki.certificates import load_certificate
from proconsul.pki.mesh_keys import generate
from proconsul.rpc.table import Call
from tests.support.authority_support import CLUSTER, made_primary
from tests.support.endpoint_support import authorizer_for
from tests.support.listed_machines import leader_with
from tests.support.mesh_signers import Signer
from tests.support.trust_values import UNMANAGED, machine

DOMAIN = f"{CLUSTER}.consul"
PEOPLE = SpiffeServiceId(DOMAIN, "default", "dc1", "people")
AGENT = AgentId(DOMAIN, "dc1", "laptop")
ADA = ACLToken(description="person ada")
DIALS = dialling_role("people").rules or ""
APP = machine("app", "dc1", "client")
ACCESSOR = "aaaaaaaa-0000-4000-8000-000000000001"
BRANCH = Roles().with_branch("dc1")


def csr(uri: str, *dns_names: str) -> str:
    return leaf_request(LeafSubject("any", uri, dns_names), generate())


def resolver_of(token: ACLToken | None) -> Any:
    return SimpleNamespace(enabled=True, peek=lambda _secret: (True, token))


def personal_leaves(leader: Any, resolver: Any = None) -> PersonalLeaves:
    return PersonalLeaves(leader, resolver, AnchorView(leader))


async def sign(uri: str, authorizer: Authorizer, token: ACLToken, secret: str = "secret") -> Any:
    """Returns the leader after it has signed."""
    primary = await made_primary()
    leader = await leader_with(connect_enabled=True)
    leader.unix_ns = primary.unix_ns
    endpoints = ConnectCa(leader, primary.ca, primary.signer, resolver_of(token))
    await endpoints.sign(CASignRequest(csr=csr(uri), token=secret), Call(authorizer, None))
    return leader


@pytest.mark.parametrize(
    ("token", "service", "is_signed"),
    [(ADA, "people", True), (ADA, "db", False), (ACLToken(), "people", False)],
)
async def test_the_permission_to_dial_gives_only_a_person_only_that_leaf(
    token: ACLToken, service: str, is_signed: bool
) -> None:
    with nullcontext() if is_signed else pytest.raises(PermissionDeniedError):
        await sign(replace(PEOPLE, service=service).uri, authorizer_for(DIALS), token)


@pytest.mark.parametrize(("uri", "is_noted"), [(PEOPLE.uri, True), (AGENT.uri, False)])
async def test_only_the_leaf_of_a_service_is_noted_for_a_person(uri: str, is_noted: bool) -> None:
    leader = await sign(uri, authorizer_for(f'{DIALS}\nnode "laptop" {{ policy = "write" }}'), ADA)
    assert bool(leader.store.metadata.get(CERTIFIED_PEOPLE, "ada").value) == is_noted


async def test_nobody_gets_the_leaf_of_the_servers_before_they_have_a_token() -> None:
    with pytest.raises(PermissionDeniedError):
        await sign(ServerId(DOMAIN, "dc1").uri, AllowAll(), ACLToken(), secret="")


async def test_a_name_that_would_change_the_identity_is_not_signed() -> None:
    primary = await made_primary()
    with pytest.raises(CaError, match="must be a service or agent ID"):
        await primary.signer.check(csr(f"{PEOPLE.uri}%2Fsvc%2Fdb"))


@pytest.mark.parametrize("count", [NAMES_MAX, NAMES_MAX + 1])
async def test_a_leaf_has_a_limited_number_of_names(count: int) -> None:
    primary = await made_primary()
    request = csr(AGENT.uri, *(f"host{number}.example.com" for number in range(count)))
    with pytest.raises(CaError, match="asks for more than") if count > NAMES_MAX else nullcontext():
        await primary.signer.check(request)


async def test_an_ingress_gateway_without_hosts_gets_its_default_name() -> None:
    primary = await made_primary()
    listener = {"Port": 443, "Protocol": "tcp", "Services": [{"Name": "db"}]}
    entry = {
        "Kind": "ingress-gateway",
        "Name": "in",
        "TLS": {"Enabled": True},
        "Listeners": [listener],
    }
    await primary.apply(
        MessageType.CONFIG_ENTRY, ConfigEntryRequest("upsert", "dc1", from_map(entry))
    )
    gateway = replace(PEOPLE, service="in")
    assert (await primary.signer.check(csr(gateway.uri, "*.ingress.consul"))).identity == gateway


@pytest.mark.parametrize(
    ("has_root", "is_previous", "is_signed"),
    [(True, True, True), (False, False, True), (False, True, False)],
)
async def test_a_previous_key_signs_only_while_its_root_is_listed(
    has_root: bool, is_previous: bool, is_signed: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    primary = await made_primary()
    if not has_root:
        await primary.ca.set_roots([replace(read_root(Signer.root().pem, CLUSTER), active=True)])
    if is_previous:
        monkeypatch.setattr(primary.ca, "previous_signer", primary.ca.signer)
    with nullcontext() if is_signed else pytest.raises(UninitializedCaError):
        await primary.leaf()


@pytest.mark.parametrize(("limit_ns", "is_issued"), [(0, True), (-1, False)])
async def test_a_person_gets_no_leaf_that_outlasts_her_limit(
    limit_ns: int, is_issued: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    primary = await made_primary()
    leaf, _ = await primary.leaf()
    monkeypatch.setattr(
        type(primary.ca.provider()),
        "sign_leaf",
        mock.AsyncMock(return_value=SignedLeaf.of(load_certificate(leaf.cert_pem))),
    )
    limits = PersonalLimits(marker_of(APP), int(leaf.validity.ends_s) * 10**9 + limit_ns)
    with nullcontext() if is_issued else pytest.raises(CaError, match="longer than requested"):
        await primary.signer.sign(await primary.signer.check(csr(PEOPLE.uri)), person=limits)


async def test_the_leaf_of_a_person_is_shortened_to_her_limit() -> None:
    primary = await made_primary()
    limits = PersonalLimits(marker_of(APP), primary.now_ns + 600 * 10**9)
    leaf = await primary.signer.sign(await primary.signer.check(csr(PEOPLE.uri)), person=limits)
    assert 0 <= limits.ends_ns / 10**9 - leaf.validity.ends_s < 5


async def test_a_token_without_times_gets_a_leaf_for_the_longest_time() -> None:
    leader = await leader_with()
    assert (
        await personal_leaves(leader).record(ADA, "web")
    ).ends_ns == leader.unix_ns() + LEAF_LIFE_NS


async def test_a_token_that_has_vanished_since_it_was_resolved_gets_no_leaf() -> None:
    with pytest.raises(AclNotFoundError):
        await personal_leaves(await leader_with(), resolver_of(None)).token_of("secret", NOBODY)


@pytest.mark.parametrize("token", [ADA, None])
async def test_the_token_of_a_person_is_fetched_if_it_is_not_cached(token: ACLToken | None) -> None:
    resolver = SimpleNamespace(
        enabled=True,
        peek=lambda _: (False, None),
        is_down_policy=lambda _: False,
        roles_of=mock.AsyncMock(return_value=(token, [])),
    )
    assert await personal_leaves(await leader_with(), resolver).token_of("secret", NOBODY) == token


@pytest.mark.parametrize(
    ("closed_ns", "identities"), [(None, ("db",)), (99, ("db", "web")), (100, ("db",))]
)
async def test_a_site_reports_the_identities_from_before_a_removal(
    closed_ns: int | None, identities: tuple[str, ...]
) -> None:
    removal = PersonRemoval("ada", 100)
    others = PersonRemoval("ada", 99), PersonRemoval("bob", 100)
    leader = await leader_with(
        *(each.row() for each in (removal, *others)),
        *(each.cutoff_of_service("other") for each in others),
        removal.cutoff_of_service("db"),
        removal.cutoff_of_branch("shop", 0),
    )
    if closed_ns is not None:
        await leader.put_record(
            CERTIFIED_PEOPLE, CertifiedPerson("ada", ("web",), closed_ns=closed_ns), "ada"
        )
    response = await personal_leaves(leader).certified(
        CertifiedRequest(name="ada", at_ns=100), Call(NOBODY, None)
    )
    assert (response.identities, response.is_final) == (identities, True)


@pytest.mark.virtual_time
@pytest.mark.parametrize(("closed_ns", "cutoffs"), [(0, {"web": 1}), (100, {})])
async def test_a_removal_closes_the_connections_of_a_person_once(
    closed_ns: int, cutoffs: dict[str, int]
) -> None:
    leader = await leader_with(PersonRemoval("ada", 100).row())
    await leader.put_record(
        CERTIFIED_PEOPLE, CertifiedPerson("ada", ("web",), closed_ns=closed_ns), "ada"
    )
    with suppress(TimeoutError):
        await asyncio.wait_for(personal_leaves(leader).close_removed_forever(), 60)
    assert service_cutoffs(leader.membership.refresh(), "dc1") == cutoffs


@pytest.mark.parametrize(
    ("enrolments", "requester"), [("", UNSET), ("a", Requester("dc1", "a")), ("ab", UNSET)]
)
async def test_a_server_is_its_own_requester_if_its_name_has_one_enrolment(
    enrolments: str, requester: Any
) -> None:
    leader = await leader_with(
        *(machine("s1", "dc1", key_id=each, enrolment_id=each) for each in enrolments)
    )
    assert attribute(leader, CASignRequest(), None).requester == requester


def test_without_the_managed_ca_a_detour_counts_for_the_datacenter_that_asks() -> None:
    peer = PeerInfo(("", 0), ("server.dc3.consul",))
    assert requester_of(Membership(), UNMANAGED, peer, Requester("dc4")) == Requester("dc3")


async def test_the_leaf_of_a_role_names_the_role_and_the_machine_whatever_the_token_says() -> None:
    listed = token_row(APP, "edge", "secret", ACCESSOR)
    withdrawn = Grant(APP.enrolment_id, "web", 2)
    leader = await leader_with(APP, listed, withdrawn)
    token = ACLToken(ACCESSOR, "secret", "service:web token of enrolled node app in dc1")
    await leader.apply(MessageType.ACL_TOKEN_SET, ACLTokenBatchSetRequest([token]))
    request = CASignRequest(token="secret", requester=Requester("dc1", APP.enrolment_id))
    assert await record_leaf(leader, request, "edge") == (
        role_marker(marker_of(APP), "edge"),
        marker_of(APP),
    )


@pytest.mark.parametrize(
    ("roles", "is_outbound_only", "holder", "names", "is_noted"),
    [
        (BRANCH, True, APP, (GATEWAY_NAME,), True),
        (BRANCH, True, APP, ("web",), False),
        (BRANCH, True, APP, None, False),
        (BRANCH, True, replace(APP, roles=("gateway",)), (GATEWAY_NAME,), False),
        (BRANCH, True, replace(APP, datacenter="dc2"), (GATEWAY_NAME,), False),
        (BRANCH, False, APP, (GATEWAY_NAME,), False),
        (Roles(), True, APP, (GATEWAY_NAME,), False),
    ],
)
async def test_only_an_outbound_only_branch_notes_its_clients_that_had_a_gateways_leaf(
    roles: Roles,
    is_outbound_only: bool,
    holder: ListedMachine,
    names: tuple[str, ...] | None,
    is_noted: bool,
) -> None:
    leader = await leader_with(
        roles.with_reachability("dc1", 1, outbound_only=is_outbound_only, often_offline=False),
        holder,
    )
    await leader.put_record(CERTIFIED_NAMES, names, holder.enrolment_id)
    await publish_gateway_leaves(leader)
    assert (gateway_leaf_note(holder).id in leader.membership.refresh().revocations) == is_noted
