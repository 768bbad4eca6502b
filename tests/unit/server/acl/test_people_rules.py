"""The role that dials gains no further access, and removals of people displace no machines.

See docs/design/certificates.md.
"""

from functools import partial
from typing import Any, get_args
from unittest import mock
from uuid import uuid4

import pytest

from proconsul.domain.acl import oidc
from proconsul.domain.acl.authorizer import NOBODY, Permission, authorizer
from proconsul.domain.acl.parsing import parse_rules
from proconsul.domain.acl.people import person_of
from proconsul.domain.acl.ready_roles import dialling_role
from proconsul.domain.acl.requests import ACLAuthMethodBatchSetRequest, ACLTokenBatchSetRequest
from proconsul.domain.acl.types import ACLAuthMethod, ACLToken
from proconsul.domain.base import raw_time
from proconsul.domain.errors import PermissionDeniedError
from proconsul.domain.federation import exclusions
from proconsul.domain.federation.membership import Membership
from proconsul.domain.federation.membership_rows import ListedMachine, Revocation, Revoked
from proconsul.domain.federation.removed_people import (
    PEOPLE_MAX,
    PersonRemoval,
    is_of_removed_person,
    removals_of,
    removed_name,
    unsettled_removals,
)
from proconsul.domain.federation.token_ledger import TokenLedger
from proconsul.domain.log.messages import MessageType
from proconsul.domain.mesh.ca.anchors import MeshAnchors
from proconsul.domain.mesh.ca.people import CERTIFIED_PEOPLE, CertifiedIdentities, CertifiedPerson
from proconsul.domain.mesh.ca.types import IndexedCARoots
from proconsul.mesh.ca import people
from proconsul.mesh.ca.anchors import AnchorSources, AnchorView, anchors_of
from proconsul.mesh.ca.requesters import NAME_CHARS_MAX, NAMES_MAX, with_certified_name
from proconsul.server.acl.people import note_token
from tests.support.listed_machines import leader_with
from tests.support.single_server import call, error_of, leading_server, new_token
from tests.unit.server.acl.test_method_permissions import NEEDS

RULES = dialling_role("people").rules or ""
NAMELESS = ("acl", "mesh", "operator", "peering")


def anchors(record: Membership) -> MeshAnchors:
    return anchors_of(AnchorSources("dc1", record, IndexedCARoots()))


def test_the_role_that_dials_writes_nothing_and_reads_no_secrets() -> None:
    granted = authorizer([parse_rules(RULES)], default_allow=False)
    allowed = {
        permission
        for permission in get_args(Permission)
        for names in [() if permission.startswith(NAMELESS) else ("people",)]
        if getattr(granted, permission.replace(":", "_"))(*names)
    }
    resources = "intention", "mesh", "node", "operator", "peering", "service"
    assert allowed == {f"{resource}:read" for resource in resources}
    assert not any([granted.writes_anything(), granted.keyring_read(), granted.secret_keys_read()])
    assert [granted.dial(name) for name in ("people", "people2", "*")] == [True, False, False]


def test_no_default_policy_lets_a_token_dial() -> None:
    assert not authorizer([], default_allow=True).dial("people")


async def test_the_role_that_dials_is_denied_every_method_that_needs_more_than_reading() -> None:
    async with leading_server() as server:
        token = await new_token(server, RULES)
        for permission, names in NEEDS.items():
            for name in names.split() if permission.endswith(("write", "acl:read")) else ():
                assert "Permission denied" in await error_of(server, name, token=token), name


async def test_a_removal_names_her_provider_as_long_as_its_auth_method_exists() -> None:
    method = ACLAuthMethod(name="sso", type="oidc")
    token = ACLToken(
        str(uuid4()),
        str(uuid4()),
        "person ada",
        auth_method="sso",
        raw_create_time=raw_time(10**18),
    )
    async with leading_server() as server:
        await server.context.apply(
            MessageType.ACL_AUTH_METHOD_SET, ACLAuthMethodBatchSetRequest([method])
        )
        await server.context.apply(
            MessageType.ACL_TOKEN_SET, ACLTokenBatchSetRequest([token.hashed()])
        )
        await call(server, "ACL.TokenSet", acl_token=ACLToken(description="person bob"))
        for name in "bob", "ada", "unknown":  # Bob has never signed in, but may have an account.
            assert (await call(server, "People.Remove", name=name)).providers == ("sso",)
        assert not (await call(server, "People.List")).people


async def test_a_site_confirms_a_removal_only_once_it_knows_of_it() -> None:
    async with leading_server() as server:
        await server.context.put_record(CERTIFIED_PEOPLE, CertifiedPerson("ada", ("db",)), "ada")
        await server.context.put_record(CERTIFIED_PEOPLE, CertifiedPerson("bob", ("web",)), "bob")
        confirm = partial(call, server, "People.Certified", name="ada", at_ns=200)
        await server.context.membership.commit(PersonRemoval("ada", 100).row())
        assert not (await confirm()).is_final
        await server.context.membership.commit(PersonRemoval("ada", 200).row())
        assert await confirm() == CertifiedIdentities(("db",), is_final=True)


@pytest.mark.parametrize(("created_ns", "is_revoked"), [(50, True), (200, True), (201, False)])
def test_a_removal_ends_the_tokens_that_were_created_until_then(
    created_ns: int, is_revoked: bool
) -> None:
    ledger = TokenLedger(
        Membership.of(*(PersonRemoval("ada", at_ns).row() for at_ns in (100, 200)))
    )
    created = raw_time(created_ns)
    assert (
        ledger.is_revoked(ACLToken(description="person ada", raw_create_time=created)) == is_revoked
    )
    assert not ledger.is_revoked(ACLToken(description="person bob", raw_create_time=created))


def test_each_removal_excludes_the_markers_that_any_site_may_have_used_before() -> None:
    record = Membership()
    used = set()
    for at_ns in 100, 200, 300:
        used.add(removals_of(record, "ada").marker)
        record = record.merged(Membership.of(PersonRemoval("ada", at_ns).row()))
        assert set(anchors(record).federation.excluded_markers) == used
    assert removals_of(record, "ada").marker not in used


def test_a_cutoff_counts_only_together_with_its_removal() -> None:
    removal = PersonRemoval("ada@example.com", 100)
    cutoff = removal.cutoff_of_service("a/b")
    assert anchors(Membership.of(cutoff)).cutoffs.services == {}
    assert anchors(Membership.of(cutoff, removal.row())).cutoffs.services == {"a/b": 1}


def test_any_number_of_people_displaces_no_revoked_machine() -> None:
    machine = ListedMachine("dc1", "web7", "key", "enrolment", ("client",))
    revocations = Revocation(Revoked.KEY, "key", 1), Revocation(Revoked.MACHINE, "enrolment", 1)
    people = (
        PersonRemoval(f"p{n}", (2 + n) * 10**9).row() for n in range(2 * exclusions.MARKERS_MAX)
    )
    markers = anchors(Membership.of(machine, *revocations, *people)).federation.excluded_markers
    assert exclusions.marker_of(machine) in markers
    assert len(markers) == 1 + PEOPLE_MAX


def _names(count: int) -> tuple[str, ...]:
    return tuple(f"name-{number}" for number in range(count))


@pytest.mark.parametrize(
    ("name", "earlier", "fits"),
    [
        ("web", _names(NAMES_MAX - 1), True),
        ("web", _names(NAMES_MAX), False),
        ("w" * NAME_CHARS_MAX, (), True),
        ("w" * (NAME_CHARS_MAX + 1), (), False),
        ("web", ("*",), False),
    ],
    ids=["most names", "too many", "longest name", "too long", "after a wildcard"],
)
def test_certified_names_beyond_the_limits_become_a_wildcard(
    name: str, earlier: tuple[str, ...], fits: bool
) -> None:
    assert set(with_certified_name(name, earlier)) == ({name, *earlier} if fits else {"*"})


@pytest.mark.parametrize(("signed_in_ns", "is_kept"), [(4, False), (5, False), (6, True)])
def test_the_note_of_a_removed_person_stays_only_after_a_later_sign_in(
    signed_in_ns: int, is_kept: bool
) -> None:
    assert (
        bool(people._after_closing(5, CertifiedPerson("ada", signed_in_ns=signed_in_ns))) == is_kept
    )
    assert people._after_closing(5, None) is None


@pytest.mark.parametrize(("secret", "has_acls"), [("", True), ("secret", False)])
async def test_nobody_is_a_person_without_a_secret_or_without_acls(
    secret: str, has_acls: bool
) -> None:
    resolver = mock.Mock(enabled=has_acls, **{"peek.return_value": (True, None)})
    unused: Any = None
    assert await people.PersonalLeaves(unused, resolver, unused).token_of(secret, NOBODY) is None


@pytest.mark.parametrize(
    ("description", "is_local", "person"),
    [
        ("person ada", False, "ada"),
        ("person ada", True, ""),
        ("person in charge", False, ""),
        ("ada", False, ""),
    ],
)
def test_only_a_global_token_with_a_valid_name_is_a_persons(
    description: str, is_local: bool, person: str
) -> None:
    assert person_of(ACLToken(description=description, local=is_local)) == person


@pytest.mark.parametrize(("given_ns", "stored_ns"), [(0, oidc.TOKEN_TTL_NS), (10**11, 10**11)])
def test_the_tokens_of_people_always_expire(given_ns: int, stored_ns: int) -> None:
    method = ACLAuthMethod("m", "oidc", max_token_ttl_ns=given_ns)
    assert oidc.with_defaults(method).max_token_ttl_ns == stored_ns


async def test_a_person_gets_leaves_only_with_a_token_from_after_her_removal_and_no_longer_than_that() -> (
    None
):
    leader = await leader_with(PersonRemoval("ada", 100).row())
    leaves = people.PersonalLeaves(leader, mock.Mock(), AnchorView(leader))
    ends_ns = leader.unix_ns() + 10**9

    def token(created_ns: int) -> ACLToken:
        times = {"raw_create_time": raw_time(created_ns), "raw_expiration_time": raw_time(ends_ns)}
        return ACLToken(description="person ada", **times)

    with pytest.raises(PermissionDeniedError, match="ada was removed"):
        await leaves.record(token(100), "web")
    for identity in ("web", "db"):
        assert (await leaves.record(token(101), identity)).ends_ns == ends_ns
    assert leader.store.metadata.get(CERTIFIED_PEOPLE, "ada").value.identities == ("db", "web")


def test_a_branchs_cutoff_is_no_removal() -> None:
    removal = PersonRemoval("ada", 100)
    assert [removed_name(row) for row in (removal.row(), removal.cutoff_of_branch("shop", 0))] == [
        "ada",
        "",
    ]


def test_a_token_without_a_time_is_valid_until_its_person_is_removed() -> None:
    token = ACLToken(description="person ada")
    assert not is_of_removed_person(Membership(), token)
    assert is_of_removed_person(Membership.of(PersonRemoval("ada", 100).row()), token)


def test_a_removal_that_closes_connections_is_unsettled_until_its_last_row() -> None:
    waiting, settled, spared = (PersonRemoval(name, 100) for name in ("ada", "bob", "eve"))
    record = Membership.of(
        waiting.row(), settled.row(), settled.settlement(), spared.row(closes=False)
    )
    assert unsettled_removals(record) == [waiting]


@pytest.mark.parametrize(
    ("description", "has_managed_ca", "noted"),
    [("person ada", True, ["ada"]), ("person ada", False, []), ("a service", True, [])],
)
async def test_only_the_token_of_a_person_is_noted_and_only_with_the_managed_ca(
    description: str, has_managed_ca: bool, noted: list[str]
) -> None:
    leader = await leader_with(agent_ca_enabled=has_managed_ca)
    await note_token(leader, ACLToken(description=description))
    assert [note.name for note in leader.store.metadata.all(CERTIFIED_PEOPLE).value] == noted


async def test_a_new_token_adds_to_the_note_of_a_person() -> None:
    leader = await leader_with()
    await leader.put_record(CERTIFIED_PEOPLE, CertifiedPerson("ada", ("db",)), "ada")
    await note_token(leader, ACLToken(description="person ada", raw_create_time=raw_time(7)))
    note = leader.store.metadata.get(CERTIFIED_PEOPLE, "ada").value
    assert note == CertifiedPerson("ada", ("db",), signed_in_ns=7)


async def test_a_removal_covers_a_noted_sign_in_that_a_fast_clock_has_dated() -> None:
    async with leading_server() as server:
        future_ns = server.context.unix_ns() + 3600 * 10**9
        note = CertifiedPerson("ada", ("db",), signed_in_ns=future_ns)
        await server.context.put_record(CERTIFIED_PEOPLE, note, "ada")
        (listed,) = (await call(server, "People.List")).people
        assert listed.identities == ("db",)
        await call(server, "People.Remove", name="ada")
        assert removals_of(server.context.membership.current, "ada").latest_ns == future_ns
        assert not (await call(server, "People.List")).people
