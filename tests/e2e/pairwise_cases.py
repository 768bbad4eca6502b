"""Generates calls through the mesh in which every possible pair of settings occurs (a covering array)."""

import itertools
import random
from collections import Counter
from collections.abc import Iterator
from typing import NamedTuple

MODES = ("none", "local", "remote")
SIDECARS = 6
"""The number of Envoys that each datacenter has for destinations."""


class Case(NamedTuple):
    """One call. The instance `wanted` has to answer it, and most cases also have a `decoy`."""

    upstream: str
    destination: str
    """`mixed` has a sidecar, and a critical decoy behind a terminating gateway."""
    route: str
    """The gateway mode, or `same-datacenter`."""
    mode_set_in: str
    protocol: str
    feature: str

    @property
    def mode(self) -> str:
        return self.route if self.route in MODES else "local"

    @property
    def datacenter(self) -> str:
        return "dc2" if self.route in MODES else "dc1"

    @property
    def decoy_datacenter(self) -> str:
        other = "dc1" if self.datacenter == "dc2" else "dc2"
        return other if self.feature == "failover-datacenter" else self.datacenter

    @property
    def has_sidecars(self) -> bool:
        return self.destination in ("sidecar", "native", "mixed")

    @property
    def fails_over(self) -> bool:
        return self.feature.startswith("failover")


_FAILOVERS = ("failover-datacenter", "failover-service", "failover-subset")
_VALUES = (
    ("service", "prepared_query", "ingress"),
    ("sidecar", "native", "external", "external-by-name", "mixed"),
    ("same-datacenter", *MODES),
    ("upstream", "proxy", "service-defaults", "proxy-defaults"),
    ("tcp", "http", "http2", "grpc"),
    ("plain", "redirect", "subset", "splitter", "router", *_FAILOVERS),
)


class Batch(NamedTuple):
    """Cases that run together, and the two gateway modes that they have to share."""

    cases: list[Case]
    global_mode: str
    proxy_mode: str


def _is_possible(case: Case) -> bool:
    if case.upstream == "prepared_query":
        # A query selects a terminating gateway by its own tags, and not the instances behind it.
        return case.feature in (
            "plain",
            "failover-datacenter",
            "subset" if case.has_sidecars else "",
        )
    if case.upstream == "ingress" and case.mode_set_in in ("upstream", "proxy"):
        return False
    return case.protocol != "tcp" or case.feature not in ("splitter", "router")


def _pairs(case: Case) -> set[object]:
    """The place of the mode counts only if ignoring it would change the route."""
    values = case._asdict()
    if case.route not in ("local", "remote"):
        del values["mode_set_in"]
    pairs: set[object] = {*itertools.combinations(values.items(), 2)}
    if case.route == "none":
        pairs.add((case.route, case.mode_set_in))
    if case.upstream == "prepared_query" and case.fails_over:  # the servers decide this failover
        pairs.add((case.upstream, case.feature, case.has_sidecars))
    return pairs


def covering_array(rng: random.Random) -> list[Case]:
    """Chooses greedily among all possible cases. Chance breaks the ties."""
    cases = list(filter(_is_possible, itertools.starmap(Case, itertools.product(*_VALUES))))
    rng.shuffle(cases)
    uncovered = {case: _pairs(case) for case in cases}
    chosen = []
    while covered := set(uncovered[best := max(cases, key=lambda case: len(uncovered[case]))]):
        chosen.append(best)
        for pairs in uncovered.values():
            pairs.difference_update(covered)
    return chosen


def batches(cases: list[Case]) -> Iterator[Batch]:
    """Packs the cases into few batches."""
    while cases:
        candidates = (_batch(cases, *modes) for modes in itertools.permutations((*MODES, ""), 2))
        batch = max(candidates, key=lambda batch: len(batch.cases))
        cases = [case for case in cases if case not in batch.cases]
        yield batch


def _batch(cases: list[Case], global_mode: str, proxy_mode: str) -> Batch:
    """`proxy-defaults` must contradict each case that sets its mode elsewhere, or it would hide a fault.

    The exception follows from Consul's precedence: agents merge `proxy-defaults` into their sidecars, so the
    destination's `service-defaults` decide only if there is no global mode.
    """
    batch = Batch([], global_mode, proxy_mode)
    used = Counter[str]()
    for case in cases:
        needed = Counter((case.datacenter, case.decoy_datacenter) * case.has_sidecars)
        is_last_choice = case.mode_set_in == "service-defaults" and case.upstream != "ingress"
        if (
            not (is_last_choice and global_mode)
            and (bool(global_mode) or is_last_choice or case.mode != "none")
            and (case.mode == global_mode) == (case.mode_set_in == "proxy-defaults")
            and (case.mode == proxy_mode or case.mode_set_in != "proxy")
            and all(count <= SIDECARS for count in (used + needed).values())
        ):
            batch.cases.append(case)
            used += needed
    return batch
