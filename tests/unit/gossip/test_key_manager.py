"""Key operations on pools in memory: what is counted, what is refused, what is kept."""

import asyncio
import threading
from base64 import b64encode
from collections.abc import Sequence

import pytest

from proconsul.gossip.core.memberlist import Keyring, MemberlistConfig
from proconsul.gossip.core.serf import QueryEvent, SerfConfig
from proconsul.gossip.key_manager import KeyManager, KeyOutcome
from proconsul.gossip.key_saver import KeySaver
from proconsul.gossip.keyring_file import KeyringFileError
from proconsul.gossip.pool import GossipPool
from proconsul.gossip.targets import JoinError
from proconsul.runtime.scope import TaskScope
from tests.support.gossip_in_memory import MemoryNetwork, MemoryTransport

pytestmark = pytest.mark.virtual_time


OLD = b"o" * 16
NEW = b"n" * 32


def encoded_key(key: bytes) -> str:
    return b64encode(key).decode()


class Pair:
    """Two nodes with the same key; what each keeps of its keys."""

    def __init__(self, *, encrypted: bool = True, query_timeout_mult: int = 16) -> None:
        self.network = MemoryNetwork()
        self.kept: dict[str, list[bytes]] = {}
        self.proven: dict[str, list[bytes]] = {}
        self.full: set[str] = set()
        self._encrypted = encrypted
        self._mult = query_timeout_mult

    def pool(self, name: str, key: bytes = OLD, newer: bytes | None = None) -> GossipPool:
        def prove(keys: Sequence[bytes]) -> None:
            self.proven[name] = list(keys)

        def save(keys: Sequence[bytes]) -> None:
            if name in self.full:
                raise KeyringFileError("Failed to write keyring file: disk full")
            self.kept[name] = list(keys)

        memberlist = MemberlistConfig(
            name=name,
            advertise=("10.0.0.1", 0),
            gossip_interval_s=0.01,
            keyring=Keyring(key) if self._encrypted else None,
        )
        config = SerfConfig(
            node_name=name,
            memberlist=memberlist,
            save_keyring=save,
            query_timeout_mult=self._mult,
        )
        return GossipPool(
            config, MemoryTransport(self.network), keep_keyring=prove, newer_key=newer
        )

    async def run(self, *operations: tuple[str, str], cut: str = "") -> list[KeyOutcome]:
        """The outcomes of operations that the first node begins; `cut` names one off the net."""
        a = self.pool("a")
        b = self.pool("b")
        try:
            await a.start()
            await b.start()
            host, port = a.local().address
            await b.join([f"{host}:{port}"])
            async with asyncio.timeout(30):
                while a.alive_count() < 2:  # noqa: ASYNC110 - there is no event for it
                    await asyncio.sleep(0.01)
            self.network.cut.update(p.local().address for p in (a, b) if p.local().name == cut)
            manager = KeyManager(a)
            return [await manager.operate(name, key, 0) for name, key in operations]
        finally:
            await a.shutdown()
            await b.shutdown()


async def test_a_rotation_reaches_all_and_is_kept() -> None:
    pair = Pair()
    outcomes = await pair.run(
            ("install", encoded_key(NEW)), ("list", ""), ("use", encoded_key(NEW)),
            ("remove", encoded_key(OLD)), ("list", "")
        )  # fmt: skip
    assert [outcome.error for outcome in outcomes] == [""] * 5
    assert outcomes[1].keys == {encoded_key(OLD): 2, encoded_key(NEW): 2}
    assert outcomes[1].primary_keys == {encoded_key(OLD): 2}
    assert (outcomes[4].keys, outcomes[4].nodes) == ({encoded_key(NEW): 2}, 2)
    assert pair.kept == {"a": [NEW], "b": [NEW]}


async def test_keys_are_kept_once_another_member_understood_them() -> None:
    pair = Pair()
    pools = [pair.pool("a"), pair.pool("mistyped", NEW), pair.pool("right")]
    first, mistyped, right = pools
    try:
        for pool in pools:
            await pool.start()
        host, port = first.local().address
        with pytest.raises(JoinError):
            await mistyped.join([f"{host}:{port}"])
        assert pair.proven == {}
        await right.join([f"{host}:{port}"])
        async with asyncio.timeout(30):
            while len(pair.proven) < 2:  # noqa: ASYNC110 - there is no event for it
                await asyncio.sleep(0.01)
    finally:
        for pool in pools:
            await pool.shutdown()
    assert pair.proven == {"a": [OLD], "right": [OLD]}


@pytest.mark.parametrize("newer", [OLD, b"x" * 16], ids=["right", "wrong"])
async def test_a_newer_key_takes_the_place_of_those_that_nobody_understands(newer: bytes) -> None:
    pair = Pair()
    first = pair.pool("a")
    away = pair.pool("away", NEW, newer)
    try:
        await first.start()
        await away.start()
        host, port = first.local().address
        if newer == OLD:
            assert await away.join([f"{host}:{port}"]) == 1
        else:
            with pytest.raises(JoinError, match="The gossip keys here differ from theirs"):
                await away.join([f"{host}:{port}"])
        assert away.keyring is not None
        keys = away.keyring.keys
    finally:
        await first.shutdown()
        await away.shutdown()
    assert keys == [OLD if newer == OLD else NEW]
    assert pair.kept.get("away") == ([OLD] if newer == OLD else None)


async def test_refusals_are_reported_by_member() -> None:
    outcomes = await Pair().run(
        ("use", encoded_key(NEW)), ("remove", encoded_key(OLD)), ("install", "!!")
    )
    unknown, primary, nonsense = outcomes
    assert unknown.error == primary.error == "2/2 nodes reported failure"
    assert unknown.messages == dict.fromkeys("ab", "Requested key is not in the keyring")
    assert primary.messages == dict.fromkeys("ab", "Removing the primary key is not allowed")
    assert nonsense.error == "illegal base64 data at input byte 0"


async def test_a_key_that_cannot_be_kept_is_a_failure() -> None:
    pair = Pair()
    pair.full = {"b"}
    (outcome,) = await pair.run(("install", encoded_key(NEW)))
    assert outcome.error == "1/2 nodes reported failure"
    assert outcome.messages == {"b": "Failed to write keyring file: disk full"}


async def test_keys_are_saved_on_a_thread_and_waiting_queries_share_one_write() -> None:
    writes: list[tuple[bool, list[bytes]]] = []
    responded: list[int] = []

    def save(keys: Sequence[bytes]) -> None:
        writes.append((threading.current_thread() is threading.main_thread(), list(keys)))

    async with TaskScope("test") as scope:
        saver = KeySaver(scope, lambda query, _: responded.append(query.id))
        keyring = Keyring(OLD)
        for number in range(20):
            if number == 19:
                keyring.add(NEW)
            saver.save(save, keyring, QueryEvent(1, number, "", b"", "", ("", 0), 0, 0.0))
        assert responded == []
        await saver.saved()
    assert writes == [(False, [OLD, NEW])]
    assert responded == list(range(20))


async def test_a_silent_member_is_missed() -> None:
    pair = Pair(query_timeout_mult=8)
    (outcome,) = await pair.run(("list", ""), cut="b")
    assert outcome.error == "1/2 nodes reported success"


async def test_without_encryption_there_is_nothing_to_change() -> None:
    listed, installed = await Pair(encrypted=False).run(("list", ""), ("install", encoded_key(NEW)))
    assert set(listed.messages.values()) == {"Keyring is empty (encryption not enabled)"}
    assert set(installed.messages.values()) == {"No keyring to modify (encryption not enabled)"}
