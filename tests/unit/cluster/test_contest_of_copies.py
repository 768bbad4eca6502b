"""Which of several processes with one identity yields, and whose claims count (docs/design/gossip.md)."""

import random
from copy import replace
from itertools import permutations
from pathlib import Path

import pytest

from proconsul.cluster.copies import files
from proconsul.cluster.copies.contest import Contest
from proconsul.domain.operator.copies import AgentAddress, IdentityClaim, SignedClaim


class Process:
    def __init__(
        self, run: str, secret: bytes = b"disk", *, is_enrolled: bool = False, **fields: object
    ) -> None:
        self.now = 0.0
        own = replace(IdentityClaim("s1", "id", AgentAddress(run, 8301, 8300), run), **fields)
        self.contest = Contest(own, secret, lambda: self.now, is_enrolled=is_enrolled)
        self.contest.mark_started()


def senior_claim(secret: bytes = b"disk", seen: str = "b", **fields: object) -> SignedClaim:
    senior = Process("a", secret, **fields)
    senior.now = 100
    return senior.contest.claim(seen)


def test_exactly_one_remains_whatever_the_delays_and_clocks() -> None:
    for seed in range(200):
        rng = random.Random(seed)
        processes = [Process(run) for run in "abc"]
        in_flight: list[SignedClaim] = []
        for _ in range(20):
            process = rng.choice(processes)
            process.now += rng.choice([0, 0.3, 5])
            if rng.random() < 0.1:
                process.contest.mark_ready(rng.randrange(2))
            in_flight.append(process.contest.claim("a", "b", "c"))
            rng.choice(processes).contest.respond(rng.choice(in_flight))
        for sender, receiver in permutations(processes, 2):
            receiver.contest.respond(sender.contest.claim("a", "b", "c"))
        assert sum(process.contest.winner is None for process in processes) == 1, seed


@pytest.mark.parametrize(
    ("claim", "is_from_server", "is_enrolled", "yields"),
    [
        pytest.param(senior_claim(), False, False, True, id="same disk"),
        pytest.param(senior_claim(node="x"), False, False, True, id="new name"),
        pytest.param(senior_claim(node_id="x"), False, False, True, id="new ID"),
        pytest.param(senior_claim(node="x", node_id="x"), True, False, False, id="both new"),
        pytest.param(senior_claim(node="x", node_id="x"), False, True, True, id="same key"),
        pytest.param(senior_claim(b"other"), False, False, False, id="forged"),
        pytest.param(senior_claim(b"other"), True, False, True, id="a server with the ID"),
        pytest.param(senior_claim(b"other"), True, True, False, id="a replaced key"),
        pytest.param(senior_claim(seen="earlier"), True, False, False, id="replayed"),
        pytest.param(
            senior_claim(address=AgentAddress("b", 8301, 8300)),
            True,
            False,
            False,
            id="same address",
        ),
    ],
)
def test_only_a_proven_and_concurrent_copy_fences(
    claim: SignedClaim, is_from_server: bool, is_enrolled: bool, yields: bool
) -> None:
    contest = Process("b", is_enrolled=is_enrolled).contest
    contest.receive(claim, is_from_server=is_from_server)
    assert (contest.winner is not None) is yields


def test_a_recovered_server_outranks_the_one_that_was_given_up() -> None:
    contest = Process("b").contest
    contest.mark_ready(generation=2)
    senior = Process("a")
    senior.contest.mark_ready(generation=1)
    senior.now = 100
    senior.contest.respond(contest.respond(senior.contest.claim("b")))
    assert (contest.winner, senior.contest.winner.run_id) == (None, "b")


def test_a_request_is_never_trusted_without_the_secret() -> None:
    contest = Process("b").contest
    contest.respond(senior_claim(b"other"))
    assert contest.winner is None


def test_a_client_does_not_trust_what_a_server_has_heard_at_a_gossip_port() -> None:
    contest = Process("b", address=AgentAddress("b", 8301)).contest
    contest.receive(senior_claim(b"other"), is_from_server=True)
    assert contest.winner is None


def test_the_secret_of_an_image_ends_once_both_name_and_id_have_changed(tmp_path: Path) -> None:
    secrets = []
    for node, node_id in (("image", "1"), ("web", "1"), ("web", "2")):
        record = files.load(tmp_path, IdentityClaim(node, node_id, AgentAddress("a"), "run"))
        files.save(tmp_path, record)
        secrets.append(record.secret)
    assert secrets[0] == secrets[1] != secrets[2]
