"""A branch learns only its own view from any request to `Replication.Changes` (docs/design/branches.md)."""

from collections.abc import Iterator
from copy import replace
from typing import Any
from unittest import mock

import pytest

from proconsul.domain.base import decode, encode, raw_bytes
from proconsul.domain.errors import PermissionDeniedError
from proconsul.domain.federation.sync import ChangesResponse, KnownRows, UnitChangesRequest
from proconsul.federation.sync import publisher
from proconsul.federation.sync.tree import empty_tree
from proconsul.rpc import methods
from proconsul.state.sorted_rows import SortedRows
from proconsul.util.steps import run_to_completion
from tests.sim.federation.layouts import hub_and_branch, starts_from
from tests.support.simulation.branch_attacker import Attempt, BranchAttacker
from tests.support.simulation.federation import Federation
from tests.support.simulation.hostile_requests import UNITS, request_for_all
from tests.support.simulation.machine import Machine
from tests.support.simulation.replicas import server_of
from tests.support.simulation.secrets import held_by, plant
from tests.support.simulation.wiretap import occurring

pytestmark = pytest.mark.nightly

CHANGES = methods.REPLICATION_CHANGES


def hide_rows(primary: Machine, word: str) -> None:
    """Writes the word into rows and fields that dc2 does not get."""
    policy = {"Name": f"policy-{word}", "Datacenters": ["dc1", "dc3"]}
    links = {"Policies": [{"ID": primary.put("/v1/acl/policy", policy)["ID"]}]}
    primary.put("/v1/acl/role", {"Name": f"role-{word}", **links})
    primary.put("/v1/acl/token", {"Description": word, **links})
    primary.put("/v1/config", {"Kind": "service-defaults", "Name": "db", "Meta": {"key": word}})
    primary.put("/v1/config", {"Kind": "terminating-gateway", "Name": f"gateway-{word}"})


def response_for_member(primary: Machine, kinds: list[str]) -> ChangesResponse:
    def call(earlier: ChangesResponse | None) -> ChangesResponse:
        request = request_for_all("dc9", kinds, primary.token, earlier)
        return primary.wait(server_of(primary).context.call(CHANGES, request), unit="agent")

    return call(call(None))


def guessing_requests(primary: Machine, valid: UnitChangesRequest) -> Iterator[UnitChangesRequest]:
    """Yields variants of a request with the tag, the digests and the hashes that full members have now."""
    whole = response_for_member(primary, valid.kinds or [])
    own_digests = {row.prefix: row.base for row in valid.known or ()}
    yield from (valid, replace(valid, tag=whole.tag), replace(valid, target=whole.tag))
    for changes in whole.shares or ():
        tree = run_to_completion(empty_tree(SortedRows()).patched((), changes.rows or ()))
        hashes = raw_bytes(b"".join(row for bucket in tree.buckets for row in bucket.values()))
        known = KnownRows(
            changes.share.prefix, own_digests[changes.share.prefix], stored=tree.digest
        )
        every_bucket = raw_bytes(bytes(range(256)))
        for row in (
            replace(known, base=tree.digest),
            replace(known, raw_buckets=every_bucket, raw_hashes=hashes),
            replace(known, base=tree.digest, raw_buckets=every_bucket, raw_hashes=raw_bytes(b"x")),
        ):
            yield from (replace(valid, known=[row]), replace(valid, known=[row], target=whole.tag))


def send(attacker: BranchAttacker, server: Machine, requests: list[Any]) -> list[Attempt]:
    server.federation.sleep(5)  # for the branch's limit of calls
    return attacker.send(server, [(CHANGES.name, encode(request)) for request in requests])


def contents(attempt: Attempt) -> Any:
    assert attempt.error is None
    response = decode(attempt.received, ChangesResponse)
    return response.tag, response.shares


@pytest.mark.parametrize("kinds", UNITS, ids=lambda kinds: kinds[0])
@starts_from(hub_and_branch)
def test_right_and_wrong_guesses_get_the_same_responses(
    federation: Federation, kinds: list[str]
) -> None:
    s1 = federation["s1"]
    attacker = BranchAttacker(federation["t1"], federation.token)
    secrets = plant(s1) | held_by(s1) | {"word": b"hidden", "operator": federation.token.encode()}
    hide_rows(s1, "hidden1")
    assert "word" in occurring(secrets, encode(response_for_member(s1, kinds)))
    requests = list(guessing_requests(s1, attacker.request_for_rows(s1, kinds)))
    right = send(attacker, s1, requests)
    hide_rows(s1, "hidden2")
    wrong = send(attacker, s1, requests)
    assert list(map(contents, right)) == list(map(contents, wrong))
    assert any(changes.rows for changes in contents(right[0])[1])
    assert not occurring(secrets, b"\0".join(attempt.received for attempt in right))


@starts_from(hub_and_branch)
def test_forged_requests_are_refused(federation: Federation) -> None:
    s1 = federation["s1"]
    federation.add_branch("dc3", u1="server,gateway")
    attacker = BranchAttacker(federation["t1"], federation.token)
    valid = request_for_all("dc2", UNITS[0], federation.token)
    huge = replace(valid, known=[KnownRows("acl-tokens/", raw_hashes=raw_bytes(bytes(300_000)))])
    others = [replace(valid, site=site) for site in ("dc1", "dc3", "dc9", "DC2", "", "\0")]
    for attempt in send(attacker, s1, [*others, huge]):
        assert isinstance(attempt.error, PermissionDeniedError), attempt
    mixed = [[], ["live-tokens"], ["acl-tokens", "intentions"], ["kv"]]
    for attempt in send(attacker, s1, [replace(valid, kinds=kinds) for kinds in mixed]):
        assert b"Kinds must name" in attempt.received
    many = replace(valid, known=[KnownRows(str(number)) for number in range(3000)])
    assert send(attacker, s1, [many])[0].error is None


@starts_from(hub_and_branch)
def test_a_branch_cannot_report_a_change_for_another_site(federation: Federation) -> None:
    s1 = federation["s1"]
    (u1,) = federation.add_branch("dc3", u1="server,gateway")
    attacker = BranchAttacker(federation["t1"], federation.token)
    u1.power_off()
    s1.put("/v1/config", {"Kind": "service-defaults", "Name": "db"})
    own = request_for_all("dc2", UNITS[1])
    _, shares = contents(send(attacker, s1, [own])[0])
    known = [KnownRows(row.share.prefix, stored=row.share.version.digest) for row in shares]
    send(attacker, s1, [replace(own, site="dc3", known=known)])
    request = methods.FEDERATION_ARRIVAL.request(token=s1.token, kind="config-entries")
    report = s1.wait(server_of(s1).context.call(methods.FEDERATION_ARRIVAL, request), unit="agent")
    assert "dc3" in [site.datacenter for site in report.pending]


def test_a_transfer_from_before_the_confinement_does_not_continue(federation: Federation) -> None:
    with mock.patch.object(publisher, "RESPONSE_BYTES", 1):
        (s1,) = federation.add_datacenter("dc1", s1="server,gateway")
        (t1,) = federation.add_datacenter("dc2", t1="server,gateway")
    attacker = BranchAttacker(t1, federation.token)
    t1.power_off()
    request = request_for_all("dc2", ["acl-tokens"], federation.token)
    tag, _ = contents(send(attacker, s1, [request])[0])
    membership = server_of(s1).context.membership
    s1.wait(membership.commit(membership.roles.with_branch("dc2")), unit="agent")
    assert contents(send(attacker, s1, [replace(request, target=tag)])[0])[0] != tag
