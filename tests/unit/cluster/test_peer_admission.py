"""A certificate counts only with the key, the names and the role of a listed machine."""

from copy import replace

import pytest

from proconsul.cluster.peer_admission import PeerAdmission
from proconsul.domain.federation import membership as m
from proconsul.domain.federation.membership_rows import (
    UNLISTED_KEYS,
    ListedMachine,
    Revocation,
    Revoked,
)
from proconsul.domain.federation.roles import Roles
from proconsul.net.stream import PeerInfo
from proconsul.util.refusal import Refusal
from tests.support.server_support import identity

WEB = ListedMachine("dc2", "web", "key", "enrolment", ("client",))
URI = "proconsul://agent/dc2/client/Web"
PEER = PeerInfo(("10.0.0.1", 1), ("client.dc2.consul", "localhost"), uris=(URI,), key_id="key")


def refusal(peer: PeerInfo, *rows: m.Row, at: str = "dc1") -> Refusal | None:
    return PeerAdmission(m.Membership.of(WEB, *rows), identity("s1", datacenter=at)).refusal(peer)


@pytest.mark.parametrize(
    "forged",
    [
        {"key_id": "other"},
        {"key_id": ""},
        {"uris": ()},
        {"uris": (URI, URI.replace("client", "server"))},
        {"uris": (URI.replace("Web", "db"),)},
        {"uris": (URI.replace("client", "server"),), "dns_names": ("server.dc2.consul",)},
        {"uris": (URI.replace("dc2", "dc9"),), "dns_names": ()},
        {"dns_names": ("client.dc2.consul", "server.dc1.consul")},
        {"dns_names": ("*.dc1.consul",)},
    ],
)
def test_a_signer_gives_a_listed_key_no_other_name_or_role(forged: dict[str, object]) -> None:
    assert not refusal(PEER, UNLISTED_KEYS)
    assert refusal(replace(PEER, **forged), UNLISTED_KEYS)


def test_an_unlisted_key_is_refused_even_if_the_record_lacks_the_mark() -> None:
    revoked = Revocation(Revoked.KEY, "key")
    assert "is not listed" in str(refusal(replace(PEER, key_id="other")))
    for uri in (URI, URI.replace("Web", "db")):
        assert "is revoked" in str(refusal(replace(PEER, uris=(uri,)), revoked))


def test_the_machines_of_a_removed_datacenter_stay_out_when_its_name_returns() -> None:
    for count in (1, 2):
        assert refusal(PEER, UNLISTED_KEYS, Roles(removals={"dc2": count}))
    assert not refusal(PEER, UNLISTED_KEYS, Roles(removals={"dc2": 1}), at="dc2")


def test_a_managed_ca_refuses_unlisted_keys_before_any_machine_is_known() -> None:
    assert PeerAdmission(m.Membership.of(UNLISTED_KEYS), identity("s1")).refusal(PEER)


def test_an_old_key_of_a_branch_stays_confined_when_its_name_becomes_a_full_member() -> None:
    roles = (
        Roles()
        .with_branch("dc2")
        .with_removal("dc2", removed=True)
        .with_removal("dc2", removed=False)
    )
    new = replace(WEB, key_id="new", enrolment_id="new", incarnation=roles.incarnation("dc2"))
    admission = PeerAdmission(m.Membership.of(UNLISTED_KEYS, roles, WEB, new), identity("s1"))
    assert [admission.branch_of(replace(PEER, key_id=key)) for key in ("key", "new")] == ["dc2", ""]


def test_only_the_servers_of_a_branch_are_admitted_elsewhere() -> None:
    server = replace(WEB, node="s2", key_id="server", enrolment_id="server", roles=("server",))
    peer = PeerInfo(
        ("10.0.0.1", 1),
        ("server.dc2.consul",),
        uris=("proconsul://agent/dc2/server/s2",),
        key_id="server",
    )
    rows = UNLISTED_KEYS, Roles().with_branch("dc2"), server
    assert not refusal(peer, *rows)
    assert "is not one of its servers: node='web'" in str(refusal(PEER, *rows))
    assert "is not one of its servers" not in str(refusal(replace(PEER, key_id="unknown"), *rows))


@pytest.mark.parametrize(
    ("confined", "at", "peer", "branch"),
    [
        ("dc2", "dc1", PEER, "dc2"),
        ("dc2", "dc2", PEER, ""),
        ("dc3", "dc1", replace(PEER, key_id="unknown"), ""),
        ("dc2", "dc1", replace(PEER, uris=()), ""),
    ],
)
def test_a_peer_is_confined_only_if_it_belongs_to_another_branch(
    confined: str, at: str, peer: PeerInfo, branch: str
) -> None:
    record = m.Membership.of(UNLISTED_KEYS, WEB, Roles().with_branch(confined))
    assert PeerAdmission(record, identity("s1", datacenter=at)).branch_of(peer) == branch


@pytest.mark.parametrize(
    ("role", "as_server", "is_excluded"),
    [("client", False, False), ("client", True, True), ("server", True, False)],
)
def test_the_name_of_a_client_is_excluded_only_as_a_server(
    role: str, as_server: bool, is_excluded: bool
) -> None:
    admission = PeerAdmission(m.Membership.of(replace(WEB, roles=(role,))), identity("s1"))
    assert admission.is_excluded("dc2", "web", as_server=as_server) == is_excluded
