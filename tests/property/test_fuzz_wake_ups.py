"""A state machine over every blocking query in the method table, with management and restricted tokens.

If a result changes, its watch fires, its index rises, and the caches return what a fresh read does.

    FUZZ_SECONDS   how long to run with random seeds; without it the seed is fixed
    FUZZ_SEED      the first seed, to repeat a failure
"""

import asyncio
import logging
import os
import random
import time
from collections import Counter

import pytest
from hypothesis import HealthCheck, Phase, seed, settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, rule, run_state_machine_as_test

from proconsul.domain.log.messages import MessageType as Type
from tests.property.wake_commands import REQUESTS, RULES, Command, commands, of
from tests.property.wake_examples import FILLED, PEERED
from tests.property.wake_peers import IMPORTS, PEERING
from tests.property.wake_queries import BLOCKING, FIELDS
from tests.property.wake_watchers import RESTORE_S, WRITE_S, WatchedServer
from tests.support.virtual_time import VirtualTimeLoop

_SECONDS = float(os.environ.get("FUZZ_SECONDS", "0"))
_SETTINGS = settings(
    max_examples=30,
    stateful_step_count=40,
    phases=[Phase.generate],  # shrinking takes many minutes, and the message names the query
    suppress_health_check=list(HealthCheck),
)
_ROWS = commands(Type.REGISTER, Type.KVS, Type.CONFIG_ENTRY)


class BlockingQueries(RuleBasedStateMachine):
    def __init__(self, counts: Counter[str]) -> None:
        super().__init__()
        self.runner = asyncio.Runner(loop_factory=VirtualTimeLoop)
        self.counts = counts

    @initialize(
        rules=of(None, None, *RULES),
        history=st.lists(commands(Type.REGISTER) | _ROWS, max_size=12),
        is_filled=of(True, True, True, False),
    )
    def start(self, rules: str | None, history: list[Command], is_filled: bool) -> None:
        async def begin() -> None:
            self.server = WatchedServer(rules)
            for command in [*FILLED, *PEERED, *history] if is_filled else history:
                self.server.commit(command)
            await self.server.check(WRITE_S)

        self.runner.run(begin())
        self.save()

    def _write(self, command: Command) -> None:
        self.counts["writes"] += 1
        self.runner.run(self.server.write(command))

    @rule(command=commands(Type.REGISTER))
    def register(self, command: Command) -> None:
        self._write(command)

    @rule(command=commands(Type.DEREGISTER, Type.TXN, Type.CONFIG_ENTRY))
    def change_the_catalog(self, command: Command) -> None:
        self._write(command)

    @rule(command=IMPORTS | IMPORTS | PEERING)
    def change_a_peering(self, command: Command) -> None:
        self._write(command)

    @rule(command=commands(Type.KVS) | commands(Type.SESSION, Type.TOMBSTONE))
    def change_keys(self, command: Command) -> None:
        self._write(command)

    @rule(command=commands(*(type_ for type_ in REQUESTS if type_.name.startswith("ACL"))))
    def change_acls(self, command: Command) -> None:
        self._write(command)

    @rule(command=commands(*(type_ for type_ in REQUESTS if not type_.name.startswith("ACL"))))
    def change_any_rows(self, command: Command) -> None:
        self._write(command)

    @rule(command=commands(Type.REGISTER, Type.DEREGISTER))
    def lose_a_response_to_the_client(self, command: Command) -> None:
        self.server.client.loses_response = True
        self.server.commit(command)
        self.runner.run(self.server.check(RESTORE_S))

    def save(self) -> None:
        self.backup = self.server.save()

    @rule(action=of("save", "save", "restore", "wipe and restore"))
    def use_a_backup(self, action: str) -> None:
        if action == "save":
            self.save()
        else:
            self.counts["restores"] += 1
            self.runner.run(self.server.restore(self.backup, wipes=action != "restore"))

    def teardown(self) -> None:
        with self.runner:
            if hasattr(self, "server"):
                self.counts.update({"histories", *self.server.changed})
                self.runner.run(self.server.aclose())


def test_every_blocking_query_of_the_method_table_has_requests() -> None:
    assert {name for name, requests in FIELDS.items() if requests} == set(BLOCKING)


@pytest.mark.nightly
@pytest.mark.timeout(900 + 2 * _SECONDS)
def test_every_change_of_a_result_reaches_its_watchers_and_caches(
    caplog: pytest.LogCaptureFixture,
) -> None:
    caplog.set_level(logging.CRITICAL, "proconsul")
    first = random.SystemRandom().randrange(1 << 32) if _SECONDS else 1
    number = int(os.environ.get("FUZZ_SEED") or first)
    deadline = time.monotonic() + _SECONDS
    counts = Counter[str]()
    while not counts or time.monotonic() < deadline:
        print(f"FUZZ_SEED={number}")
        machine = seed(number)(lambda: BlockingQueries(counts))
        run_state_machine_as_test(machine, settings=_SETTINGS)  # type: ignore[no-untyped-call]
        number += 1
    print({name: counts[name] for name in ("histories", "writes", "restores")})
    print("results that never changed:", sorted(set(BLOCKING) - counts.keys(), key=str))
