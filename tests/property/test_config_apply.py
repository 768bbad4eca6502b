"""Random states are applied over each other, and the command is interrupted after its writes (ADR 85).

`STATES=n` runs n further histories. An independent model decides which calls each state allows.
"""

from __future__ import annotations

import os
import re
import shutil
from pathlib import Path
from random import Random
from typing import Any

import pytest

from proconsul.domain.mesh.config_entries import kinds
from proconsul.gitops.flows import CallFlow
from tests.support.certs import TestAuthority
from tests.support.edge_entries import Json, inline_certificate
from tests.support.gitops.desk import Desk, PrimaryInMemory, State, lose_response
from tests.support.gitops.oracle import Calls, allowed_calls, leaks
from tests.support.gitops.states import CALLERS, SERVICES, EntryGenerator

ROUNDS = 5
FURTHER = int(os.environ.get("STATES", "0"))
_Write = tuple[tuple[str, str], Json | None]


@pytest.fixture(scope="module")
def pairs(tmp_path_factory: pytest.TempPathFactory) -> list[Json]:
    authority = TestAuthority(tmp_path_factory.mktemp("ca"))
    entries = (inline_certificate("site", authority.issue(name, ["a.test"])) for name in "ab")
    return [{key: entry[key] for key in ("Certificate", "PrivateKey")} for entry in entries]


def contents(value: Any) -> Any:
    """Leaves out what servers and `apply` add. Null equals an empty list."""
    if isinstance(value, dict):
        added = re.compile("CreateIndex|ModifyIndex|Meta|Legacy.*")
        return {key: contents(item) for key, item in value.items() if not added.fullmatch(str(key))}
    return (list(map(contents, value)) or None) if isinstance(value, list) else value


async def perform(server: PrimaryInMemory, key: tuple[str, str], entry: Json | None) -> bool:
    return await (server.write(entry) if entry else server.delete(*key))


class History:
    """An author writes entries one by one to a server of their own. The desk applies the results."""

    def __init__(self, seed: int, desk: Desk, pairs: list[Json]) -> None:
        self.random = Random(seed)
        self.policy = ("allow", "deny")[seed % 2]
        self.is_migrated = seed % 4 > 1
        self.generator = EntryGenerator(self.random, pairs)
        self.desk = desk
        self.files: State = {}
        self.log: list[_Write] = []
        """Writes that lead to the primary's present state."""
        self.applied = 0

    def allowed(self, state: State) -> Calls:
        return allowed_calls(state, default_allows=self.policy == "allow")

    async def replayed(self, log: list[_Write]) -> PrimaryInMemory:
        server = PrimaryInMemory(self.policy)
        if self.is_migrated:
            await server.follow_consul_1_16()
        for write in log:
            assert await perform(server, *write)
        return server

    async def play(self, rounds: int) -> None:
        """Begins with an export of intentions from `intention create`, which have a form of their own."""
        primary = self.desk.primary = await self.replayed([])
        for name in (*SERVICES, "*"):
            source = {
                "Name": self.random.choice((*CALLERS, "*")),
                "Action": self.random.choice(("allow", "deny")),
            }
            row = {
                "SourceName": source["Name"],
                "DestinationName": name,
                "Action": source["Action"],
            }
            assert (await primary.send("POST", "/v1/connect/intentions", row)).status == 200
            key = "service-intentions", name
            self.files[key] = {"Kind": key[0], "Name": name, "Sources": [source]}
        self.log = list(self.files.items())
        await self.check_export()
        for _ in range(rounds):
            await self.play_round()

    async def invent(self) -> tuple[list[_Write], State, State]:
        """Returns the writes, the files and the stored form of a similar or an unrelated state."""
        is_similar = len(self.files) > len(SERVICES) + 1 and self.random.random() < 0.7
        log = list(self.log) if is_similar else []
        files = dict(self.files) if is_similar else {}
        author = await self.replayed(log)
        for _ in range(self.random.randint(3, 12) if is_similar else 40):
            entry = self.generator.entry()
            key = entry["Kind"], entry.get("Name", "mesh")
            write = key, None if key in files and self.random.random() < 0.3 else entry
            if await perform(author, *write):
                log.append(write)
                files = {other: files[other] for other in files if other != key}
                files |= {key: entry} if write[1] else {}
        return log, files, author.state()

    async def play_round(self) -> None:
        desk = self.desk
        log, files, goal = await self.invent()
        desk.hold(files.values())
        states = [desk.primary.state()]
        loss = self.random.choice((0, 0.2, 1))

        def after_write() -> None:
            states.append(desk.primary.state())
            if self.random.random() < loss:
                lose_response()

        desk.primary.after_write = after_write
        while not (result := await desk.run("apply -prune -yes", None)):
            if "connection reset" not in result.output:
                assert states == [desk.primary.state()], result.output
                # Servers accept some writes that break other entries.
                assert re.search("would be invalid|changes is safe:\n  To ", result.output)
                return
            assert len(states) <= len(states[0] | goal) + 1
        assert contents(states[-1]) == contents(goal)
        ends = self.allowed(states[0]), self.allowed(states[-1])
        for state in states[1:-1]:
            leaked = leaks(self.allowed(state), *ends)
            assert not leaked, f"both ends deny {leaked[:5]}"
        self.applied += 1
        self.log = log
        self.files = files
        await self.check_export()

    async def check_export(self) -> None:
        desk = self.desk
        index = desk.primary.context.index
        await desk.run("diff -prune")
        shutil.rmtree(desk.root)
        await desk.run("export")
        assert not any("PRIVATE KEY" in path.read_text() for path in desk.root.glob("*/*"))
        assert (await desk.run("apply -prune")).output == "==> Nothing to change\n"
        assert desk.primary.context.index == index


@pytest.mark.deadline(280)
@pytest.mark.parametrize(
    ("seed", "rounds"),
    [
        (0, 2),
        *(pytest.param(seed, ROUNDS, marks=pytest.mark.slow) for seed in range(1, 9)),
        *(
            pytest.param(seed, ROUNDS, marks=pytest.mark.extended)
            for seed in range(9, 45 + FURTHER)
        ),
    ],
)
async def test_no_state_on_the_way_allows_a_call_that_both_ends_deny(
    seed: int, rounds: int, pairs: list[Json], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    history = History(seed, Desk(tmp_path, monkeypatch), pairs)
    await history.play(rounds)
    assert history.applied > rounds // 2


@pytest.mark.slow
async def test_the_model_notices_an_order_that_is_merely_valid(
    pairs: list[Json], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for check in ("leak", "outage"):
        monkeypatch.setattr(CallFlow, check, lambda *_: None)
    with pytest.raises(AssertionError, match="both ends deny"):
        await History(0, Desk(tmp_path, monkeypatch), pairs).play(4 * ROUNDS)


def test_the_generator_has_every_kind_that_users_write() -> None:
    assert set(EntryGenerator(Random(0), []).makers) == {*kinds.ENTRY_TYPES} - {"bound-api-gateway"}
