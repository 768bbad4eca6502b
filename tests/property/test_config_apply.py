"""Random states are applied over each other. Single writes are the oracle for the transaction.

`STATES=n` runs n further histories.

The docstring of `gitops` has the design.
"""

import os
import re
from pathlib import Path
from random import Random
from typing import Any

import pytest

from proconsul.domain.mesh.config_entries import kinds
from proconsul.domain.mesh.config_entries.content import content
from proconsul.domain.mesh.config_entries.keys import key_of
from proconsul.federation.sync.lists import stand_ins
from tests.support.certs import TestAuthority
from tests.support.edge_entries import Json, inline_certificate
from tests.support.gitops.desk import Desk, PrimaryInMemory, State
from tests.support.gitops.states import CALLERS, SERVICES, EntryGenerator

ROUNDS = 6
FURTHER = int(os.environ.get("STATES", "0"))
type _Write = tuple[tuple[str, str], Json | None]


@pytest.fixture(scope="module")
def pairs(tmp_path_factory: pytest.TempPathFactory) -> list[Json]:
    authority = TestAuthority(tmp_path_factory.mktemp("ca"))
    entries = (inline_certificate("site", authority.issue(name, ["a.test"])) for name in "ab")
    return [{key: entry[key] for key in ("Certificate", "PrivateKey")} for entry in entries]


def contents(value: Any) -> Any:
    """Leaves out what servers add, and the order of sources. Null equals an empty list."""
    if isinstance(value, dict):
        added = re.compile("CreateIndex|ModifyIndex|Legacy.*")
        kept = {key: contents(item) for key, item in value.items() if not added.fullmatch(str(key))}
        return kept | ({"Sources": sorted(kept["Sources"], key=str)} if "Sources" in kept else {})
    return (list(map(contents, value)) or None) if isinstance(value, list) else value


async def perform(server: PrimaryInMemory, key: tuple[str, str], entry: Json | None) -> bool:
    return await (server.write(entry) if entry else server.delete(*key))


class History:
    """An author writes entries one by one to a server of their own. The desk applies the results."""

    def __init__(self, seed: int, desk: Desk, pairs: list[Json]) -> None:
        self.random = Random(seed)
        self.is_migrated = seed % 2 == 1
        self.generator = EntryGenerator(self.random, pairs)
        self.desk = desk
        self.files: State = {}
        self.log: list[_Write] = []
        """Writes that lead to the primary's present state."""
        self.applied = 0

    async def replayed(self, log: list[_Write]) -> PrimaryInMemory:
        server = PrimaryInMemory()
        if self.is_migrated:
            await server.follow_consul_1_16()
        for write in log:
            assert await perform(server, *write)
        return server

    async def play(self, rounds: int) -> None:
        """Begins with an export of intentions from `intention create`, which have a form of their own."""
        primary = self.desk.primary = await self.replayed([])
        for name in (*SERVICES, "*"):
            caller = self.random.choice((*CALLERS, "*"))
            action = self.random.choice(("allow", "deny"))
            row = {"SourceName": caller, "DestinationName": name, "Action": action}
            assert (await primary.send("POST", "/v1/connect/intentions", row)).status == 200
            sources = [{"Name": caller, "Action": action}]
            key = "service-intentions", name
            self.files[key] = {"Kind": key[0], "Name": name, "Sources": sources}
        self.log = list(self.files.items())
        await self.desk.run("export")
        for _ in range(rounds):
            await self.play_round()
            await self.check_one_change()

    async def invent(self) -> tuple[list[_Write], State, PrimaryInMemory]:
        """Returns the writes, the files and the server of a similar or an unrelated state."""
        is_similar = len(self.files) > len(SERVICES) + 1 and self.random.random() < 0.7
        log = list(self.log) if is_similar else []
        files = dict(self.files) if is_similar else {}
        author = await self.replayed(log)
        for _ in range(self.random.randint(3, 12) if is_similar else 40):
            write = self.some_write(files)
            if await perform(author, *write):
                log.append(write)
                files = after(files, write)
        return log, files, author

    def some_write(self, files: State) -> _Write:
        entry = self.generator.entry()
        key = entry["Kind"], entry.get("Name", "mesh")
        return key, None if key in files and self.random.random() < 0.3 else entry

    async def play_round(self) -> None:
        desk = self.desk
        log, files, author = await self.invent()
        desk.hold(files.values())
        before = desk.primary.state()
        copies = desk.primary.context.store.config_entries.replicated().entries
        result = await desk.run("apply -prune -yes", None)
        conflicts = re.findall(r"(?m)^  The .*", result.output)
        if conflicts and all("going back may give access" in line for line in conflicts):
            result = await desk.run("apply -prune -yes -force", None)  # Random versions recur.
        if not result:
            assert desk.primary.state() == before, result.output
            # Single writes can reach a state that is invalid as a whole, since each checks only a part.
            # These refusals concern only what is new, so they depend on the order of the writes.
            is_of_order = re.search("cannot introduce|the denial would not hold", result.output)
            assert is_of_order or not await can_rewrite(author, files), result.output
            return
        assert contents(desk.primary.state()) == contents(author.state())
        assert is_copied(copies, desk.primary)
        self.applied += 1
        self.log = log
        self.files = files
        index = desk.primary.context.index
        await desk.run("diff -prune")
        assert "Wrote" not in (await desk.run("export")).output
        assert (await desk.run("apply -prune")).output == "==> Nothing to change\n"
        assert desk.primary.context.index == index

    async def check_one_change(self) -> None:
        """A transaction of one change is refused if the same single write is."""
        for _ in range(20):
            write = self.some_write(self.files)
            if not await perform(await self.replayed(self.log), *write):
                self.desk.hold(after(self.files, write).values())
                await self.desk.refused("apply -prune -yes -force")
                return


def after(files: State, write: _Write) -> State:
    key, entry = write
    return {other: files[other] for other in files if other != key} | (
        {key: entry} if entry else {}
    )


async def can_rewrite(server: PrimaryInMemory, files: State) -> bool:
    """Returns True if the server accepts each entry beside all others, as if it were new."""
    for entry in files.values():
        fresh = entry | {"Meta": {"is": "new"}}
        mesh = files.get(("mesh", "mesh"), {})
        is_permissive = entry.get("MutualTLSMode") == "permissive"
        if is_permissive and not mesh.get("AllowEnablingPermissiveMutualTLS"):
            return False
        if not await server.write(fresh):
            return False
    return True


def is_copied(copies: tuple[kinds.ConfigEntry, ...], primary: PrimaryInMemory) -> bool:
    """Returns True if a secondary, which writes one entry at a time, finds a way to the primary's entries."""
    wanted = primary.context.store.config_entries.replicated().entries
    reached = {key_of(entry): content(entry) for entry in copies}
    for op, entry in stand_ins.plan(copies, wanted):
        reached[key_of(entry)] = entry
        if op == kinds.DELETE:
            del reached[key_of(entry)]
    return reached == {key_of(entry): content(entry) for entry in wanted}


@pytest.mark.deadline(280)
@pytest.mark.parametrize(
    ("seed", "rounds"),
    [
        (0, 2),
        pytest.param(1, ROUNDS, marks=pytest.mark.ci),
        *(pytest.param(seed, ROUNDS, marks=pytest.mark.explore) for seed in range(2, 45 + FURTHER)),
    ],
)
async def test_a_transaction_reaches_the_states_that_single_writes_do_and_no_others(
    seed: int, rounds: int, pairs: list[Json], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    history = History(seed, Desk(tmp_path, monkeypatch), pairs)
    await history.play(rounds)
    assert history.applied >= rounds // 2


def test_the_generator_has_every_kind_that_users_write() -> None:
    assert set(EntryGenerator(Random(0), []).makers) == {*kinds.ENTRY_TYPES} - {"bound-api-gateway"}
