"""Copies of the roles converge, whatever was promoted and removed in partitions."""

import random
from functools import reduce

from proconsul.domain.federation.roles import ROLES, Promotion, Roles

NAMES = ("dc1", "dc2", "dc3", "dc4")


def test_generated_histories_end_with_one_primary() -> None:
    for seed in range(100):
        rng = random.Random(seed)
        copies = dict.fromkeys(NAMES, Roles())
        for _ in range(30):
            name, other = rng.sample(NAMES, 2)
            own = copies[name]
            promotion = Promotion(own.latest.epoch + 1, rng.randrange(3), name, own.primary("dc1"))
            removal = own.with_removal(other, removed=rng.random() < 0.5)
            relays = own.with_topology(
                own.topology.changed([other], rng.sample(NAMES, 2), rng.randrange(9))
            )
            copies[name] = rng.choice(
                (own.promoted(promotion), own.merged(copies[other]), removal, relays)
            )
            assert copies[name].removed.isdisjoint(copies[name].topology.relays)
            assert copies[name].merged(own) == copies[name]
        ends = [
            reduce(Roles.merged, rng.sample([*copies.values()], 4), own) for own in copies.values()
        ]
        assert len(set(map(ROLES.encode, ends))) == 1
        assert ROLES.decode(ROLES.encode(ends[0])) == ends[0]


def test_only_an_unbroken_line_of_planned_promotions_is_lossless() -> None:
    forced = Promotion(1, 0, "dc2", "dc1", forced=True)
    planned = Promotion(2, 0, "dc3", "dc2")
    roles = Roles().promoted(forced).promoted(planned)
    assert roles.is_lossless_since(forced)
    assert not roles.is_lossless_since(Promotion())
    assert not roles.is_lossless_since(Promotion(1, 0, "dc4", "dc1"))
