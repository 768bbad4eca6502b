"""Pruning keeps the laws of the merge, and changes no decision of a record that is never pruned."""

import random
from collections import Counter
from copy import replace
from functools import reduce

import pytest

from proconsul.domain.enrolment.declarations import Declarations, ServiceDeclaration
from proconsul.domain.enrolment.grants import Grant
from proconsul.domain.enrolment.invitations import Invitation
from proconsul.domain.federation.exclusions import service_revocations, sparing
from proconsul.domain.federation.membership import Membership, Row
from proconsul.domain.federation.membership_rows import (
    PRUNED,
    UNLISTED_KEYS,
    Generation,
    ListedMachine,
    ListedToken,
    Revocation,
    Revoked,
)
from proconsul.domain.federation.pruning import prunable, tombstones_for
from proconsul.domain.federation.roles import Roles
from proconsul.domain.federation.token_ledger import TokenLedger, token_row
from proconsul.domain.federation.tombstones import TombstoneBatch, TombstoneGroup, fingerprint
from proconsul.domain.federation.trust_policy import TrustPolicy
from proconsul.domain.mesh.ca.types import IndexedCARoots
from proconsul.domain.operator.lineage import Lineage
from proconsul.enrolment.invitation_rules import users_of
from proconsul.enrolment.provisioning import is_key_revoked
from proconsul.mesh.ca.anchors import AnchorSources, anchors_of

SITES = "dc1", "dc2", "dc3"
EFFORTS = [1, pytest.param(20, marks=pytest.mark.nightly)]


def _any_row(rng: random.Random) -> Row:
    """There are few IDs, so that rows conflict in ways that only an intruder would cause."""
    key, enrolment = rng.choices("ab", k=2)
    number = rng.randrange(2)
    kind = rng.choice(list(Revoked))
    scope = rng.choice(("", "dc1@0:", "dc1@1:"))
    subject = rng.choice((key, key, f"{key}/{enrolment}", f"spared/{key}"))
    group = TombstoneGroup(fingerprint(kind, key))
    return rng.choice(
        (
            ListedMachine("dc1", "n", key, enrolment, (), number, "", rng.randrange(2)),
            ListedToken(key, enrolment, "dc1", number, "n", "", ""),
            Generation("dc1", "n", key, Lineage(), number),
            Declarations("dc1", "n", key, number, (ServiceDeclaration("web", enrolment),)),
            Grant(scope + key, "web", number, rng.randrange(2), rng.randrange(2)),
            Revocation(kind, scope + subject, number),
            Revocation(Revoked.MACHINE, key, number, rng.choice(("", PRUNED))),
            TombstoneBatch("dc1", number, (group,), is_scoped=bool(scope)),
        )
    )


@pytest.mark.parametrize("effort", EFFORTS)
def test_merging_with_tombstones_is_commutative_associative_and_idempotent(effort: int) -> None:
    rng = random.Random(effort)
    for _ in range(200 * effort):
        parts = [[_any_row(rng) for _ in range(12)] for _ in range(3)]
        a, b, c = (Membership.of(*rows) for rows in parts)
        whole = Membership.of(*parts[0], *parts[1], *parts[2])
        assert a.merged(b) == b.merged(a)
        assert a.merged(b).merged(c) == a.merged(b.merged(c)) == whole
        assert whole.merged(a) == whole == Membership.decode(whole.encode())


class _History:
    """Each copy has a twin that gets the same rows, but no tombstones. The twin is the model."""

    def __init__(self, seed: int) -> None:
        self.rng = random.Random(seed)
        empty = Membership.of(UNLISTED_KEYS)
        self.copies = dict.fromkeys(SITES, (empty, empty))
        self.backups = [(empty, empty)]

    def _add(self, site: str, *rows: Row) -> None:
        record, model = self.copies[site]
        self.copies[site] = record.merged(Membership.of(*rows)), model.merged(Membership.of(*rows))

    def enrol(self, site: str) -> None:
        """Any site enrols, as after a forced promotion."""
        name = self.rng.choice(SITES)
        key = self.rng.randbytes(4).hex()
        incarnation = self.copies[site][0].roles.incarnation(name)
        machine = ListedMachine(name, key[0], key, f"e{key}", ("client",), incarnation, "open")
        self._add(site, machine, token_row(machine, "agent", key, ""), Grant(f"e{key}", "web", 1))

    def revoke(self, site: str) -> None:
        if not (members := self.copies[site][0].members()):
            return
        machine = self.rng.choice(members)
        rows = (
            Revocation(Revoked.MACHINE, machine.enrolment_id, 1),
            Revocation(Revoked.KEY, machine.key_id, 1),
            *service_revocations(machine.enrolment_id, ["web"], 1),
            sparing(machine),
        )
        self._add(site, *rows[: self.rng.choice((1, 3, 4))])

    def remove_or_admit(self, site: str) -> None:
        count = self.copies[site][0].roles.removals.get("dc3", 0)
        self._add(site, Roles(removals={"dc3": count + 1}))

    def exchange(self, site: str) -> None:
        other = self.rng.choice([*self.copies.values(), self.rng.choice(self.backups)])
        record, model = self.copies[site]
        self.copies[site] = record.merged(other[0]), model.merged(other[1])

    def return_old_disk(self, site: str) -> None:
        self.copies[site] = self.rng.choice(self.backups)

    def prune(self, site: str) -> None:
        record, model = self.copies[site]
        policy = TrustPolicy(
            datacenter=site, primary_datacenter=site, domain="consul", has_managed_ca=True
        )
        batches = tombstones_for(record, policy, prunable(record, policy), 0)
        pruned = record.merged(Membership.of(*batches))
        assert _cutoffs(pruned) == _cutoffs(record)
        self.copies[site] = pruned, model


def _cutoffs(record: Membership) -> object:
    """A pruned withdrawal of a branch stays only in the total, which closes nothing by itself."""
    cutoffs = anchors_of(AnchorSources("dc1", record, IndexedCARoots())).cutoffs
    called = {
        name: replace(row, services={}) if record.roles.is_branch(name) else row
        for name, row in (cutoffs.called or {}).items()
    }
    return replace(cutoffs, called=called)


def _assert_same_decisions(record: Membership, model: Membership) -> None:
    assert record.members() == model.members()
    assert record.merged(model).members() == model.members(), "a replayed row counts"
    ledger = TokenLedger(record)
    for machine in model.machines.values():
        is_active = model.is_active(machine)
        assert is_key_revoked(record, machine.key_id, "dc2") != is_active
        assert ledger.is_valid(ledger.listed(machine.key_id)) == is_active
        assert record.grant(machine.enrolment_id, "web").is_active or not is_active
        assert not ledger.is_valid(ListedToken("unlisted", "", *machine.place, "agent", ""))
    invitation = Invitation("open", "dc2", (), 1, 0, 0, (), 0)
    assert len(users_of(record, invitation)) == len(users_of(model, invitation))


@pytest.mark.parametrize("effort", EFFORTS)
def test_no_ended_machine_returns_and_no_living_one_is_lost(effort: int) -> None:
    counts = Counter[str]()
    for seed in range(10 * effort):
        history = _History(seed)
        weights = {
            history.enrol: 8,
            history.revoke: 5,
            history.exchange: 10,
            history.prune: 5,
            history.return_old_disk: 1,
            history.remove_or_admit: 1,
        }
        for step in history.rng.choices(list(weights), list(weights.values()), k=60):
            site = history.rng.choice(SITES)
            step(site)
            _assert_same_decisions(*history.copies[site])
            history.backups.append(history.copies[site])

        record, model = (
            reduce(Membership.merged, side) for side in zip(*history.backups, strict=True)
        )
        for site in SITES:
            history.copies[site] = record, model
            history.prune(site)
            record = history.copies[site][0]
        _assert_same_decisions(record, model)
        living = len(model.members())
        assert len(record.machines) == len(record.tokens) == len(record.grants) == living
        assert list(record.revocations.values()) == [UNLISTED_KEYS]
        counts.update(living=living, pruned=len(model.machines) - living)
    assert min(counts.values()) > 20
