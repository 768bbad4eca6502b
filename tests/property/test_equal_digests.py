"""Replicas that reach an index in different ways have equal digests. A false alarm would stop a server."""

import os
import random
import subprocess
import sys
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

import msgpack
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from proconsul.compat.releases import CONSUL_1_8, CONSUL_1_16
from proconsul.domain.log.messages import MessageType as Type
from proconsul.domain.log.messages import encode_command
from proconsul.domain.mesh.virtual_ips import ENABLED, ENABLED_FOR_GATEWAYS
from proconsul.domain.system_metadata import UPSERT, SystemMetadataEntry, SystemMetadataRequest
from proconsul.state.fsm import Fsm
from tests.interop.command_mutations import mutated
from tests.interop.command_samples import CURRENT_SETUP, SETUP
from tests.interop.test_command_fuzzer import _SETUP_INDEXES, _fields, _imported, _proposed
from tests.property.wake_commands import REQUESTS, Command, commands
from tests.property.wake_examples import FILLED
from tests.property.wake_peers import CATALOG_COMMANDS, IMPORTS, PEERING
from tests.support.digest_support import digests, restored, without_derived_rows

pytestmark = pytest.mark.ci

HISTORIES = int(os.environ.get("DIGEST_HISTORIES", "20"))
"""For a longer search, raise it and pass `--timeout=0`."""
_FLAGS: list[Command] = [
    (Type.SYSTEM_METADATA, SystemMetadataRequest(op=UPSERT, entry=SystemMetadataEntry(key, "true")))
    for key in (ENABLED, ENABLED_FOR_GATEWAYS)
]
_HISTORY = st.one_of(
    st.lists(strategy, min_size=20, max_size=30)
    for strategy in (
        commands(*REQUESTS) | IMPORTS | PEERING,
        commands(*CATALOG_COMMANDS, Type.REGISTER, Type.CONFIG_ENTRY),
        IMPORTS | commands(Type.CONFIG_ENTRY),
    )
)


def _derived(fsm: Fsm) -> list[Any]:
    """Returns the data that later commands read, but which the digest leaves out."""
    t = fsm.store.tables
    copies = {key: list(map(_copies, sorted(rows.items()))) for key, rows in t.checks.items()}
    return [
        t.gateway_services,
        t.gateway_names,
        t.node_spellings,
        t.check_services,
        t.check_states,
        t.node_meta,
        t.service_upstreams,
        t.linked_tokens,
        t.config_kinds,
        t.peering_ids,
        t.session_checks,
        copies,
    ]


def _copies(item: tuple[str, Any]) -> tuple[Any, ...]:
    return item[1].service_name, item[1].service_tags, item[1].modify_index


def _assert_equal_replicas(log: Sequence[bytes], restarts_at: Callable[[int], bool]) -> None:
    replayed = Fsm()
    restarted = Fsm()
    for index, command in enumerate(log, 1):
        replayed.apply(index, command)
        restarted.apply(index, command)
        if restarts_at(index) or index == len(log):
            expected = digests(replayed)
            assert digests(restarted) == expected
            snapshot = b"".join(restarted.snapshot())
            assert digests(restored(without_derived_rows(snapshot))) == expected
            restarted = restored(snapshot)
            assert digests(restarted) == expected
            assert _derived(restarted) == _derived(replayed)


@settings(max_examples=HISTORIES, deadline=None)
@given(_HISTORY, st.sampled_from([0, 0, 10, 30]))
def test_restarts_between_commands_that_meet_each_other_change_no_digest(
    history: list[Command], new_rules_at: int
) -> None:
    log = [*FILLED, *history[:new_rules_at], *_FLAGS, *history[new_rules_at:]]
    encoded = [encode_command(*command) for command in log]
    _assert_equal_replicas(encoded, lambda index: index > len(FILLED) and index % 5 == 0)


def _odd_log(seed: int, is_current: bool, count: int) -> list[bytes]:
    """Returns the rows that the fuzzer's samples refer to, and up to `count` of its commands."""
    rng = random.Random(seed)
    log = [_proposed(sample, sample.body)[0] for sample in (CURRENT_SETUP if is_current else SETUP)]
    release = CONSUL_1_16 if is_current else CONSUL_1_8
    for fields in rng.choices(rng.sample(_fields(is_current), count // 3), k=count):
        proposed = _proposed(fields[0].sample, mutated(rng, fields, _SETUP_INDEXES), release)
        log += map(_imported, proposed) if rng.random() < 0.1 else proposed
    return log


@pytest.mark.parametrize("is_current", [False, True], ids=["rules of 1.8", "rules of 1.16"])
def test_restarts_between_commands_with_odd_values_change_no_digest(is_current: bool) -> None:
    for seed in range(HISTORIES):
        print(f"seed {seed}")
        _assert_equal_replicas(_odd_log(seed, is_current, 30), lambda index: index % 14 == 0)


_REPLAY = """
import sys, msgpack
from proconsul.state.fsm import Fsm
from tests.support.digest_support import digests
for log in msgpack.unpackb(sys.stdin.buffer.read()):
    fsm = Fsm()
    for index, command in enumerate(log, 1):
        fsm.apply(index, command)
    print(digests(fsm))
"""


def test_the_hash_seed_of_python_changes_no_digest() -> None:
    logs = [_odd_log(seed, is_current=seed % 2 == 0, count=90) for seed in range(HISTORIES // 4)]
    first, second = (
        subprocess.check_output(
            [sys.executable, "-c", _REPLAY],
            input=msgpack.packb(logs),
            env=os.environ | {"PYTHONHASHSEED": seed},
            cwd=Path(__file__).parents[2],
        ).splitlines()
        for seed in ("1", "2")
    )
    assert len(first) == len(logs)
    assert first == second
