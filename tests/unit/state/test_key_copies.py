"""Only the command for copies changes the copies of shared keys (docs/design/replication.md)."""

from copy import replace
from itertools import count, product

import pytest

from proconsul.compat.capabilities import Capability
from proconsul.compat.releases import CONSUL_1_16, OUTDATED
from proconsul.domain.kv import sharing as s
from proconsul.domain.kv.txn import TxnKVOp, TxnOp, TxnRequest
from proconsul.domain.kv.types import DirEntry, KVSRequest
from proconsul.domain.log.guard import encode_guard
from proconsul.domain.log.messages import MessageType, encode_command
from proconsul.state.fsm import Fsm
from proconsul.state.portability import unshareable
from proconsul.state.shared_keys import stamp_of
from proconsul.util.steps import run_to_completion

COPY = s.SharedPrefix("prices/", "id", version=s.KeysVersion("hub", epoch=1, index=50))
WRITES = ("set", "cas", "delete", "delete-cas", "delete-tree", "lock", "unlock")


class Site:
    def __init__(self) -> None:
        self.fsm = Fsm()
        self._indexes = count(1)

    def apply(self, type_: MessageType, request: object, term: int = 1) -> object:
        command = encode_guard(Capability.SHARED_KEYS, encode_command(type_, request))
        return self.fsm.apply(next(self._indexes), command, term=term)

    def copy(self, *keys: str, record: s.SharedPrefix = COPY, term: int = 1, **part: int) -> object:
        change = s.PrefixChange(record.prefix, s.SHARED_PREFIXES.encode(record))
        rows = list(map(s.SharedRow, keys))
        request = s.KeyCopyRequest(prefixes=[change], rows=rows, **part)
        return self.apply(MessageType.KEY_COPY, request, term)

    def put(self, key: str) -> object:
        return self.apply(MessageType.KVS, KVSRequest(op="set", dir_ent=DirEntry.of(key, b"local")))

    def reload(self) -> None:
        snapshot = list(self.fsm.snapshot())
        self.fsm = Fsm()
        self.fsm.restore(snapshot)

    @property
    def keys(self) -> list[str]:
        return list(self.fsm.store.tables.kvs)


@pytest.mark.parametrize("is_original", [False, True])
def test_exactly_the_writes_that_could_change_a_copy_are_refused(is_original: bool) -> None:
    site = Site()
    site.copy("prices/a", record=replace(COPY, is_original=is_original))
    site.reload()
    for verb, key in product(WRITES, ("prices/a", "prices/", "prices", "p", "", "Prices/a", "q")):
        is_above = verb == "delete-tree" and "prices/".startswith(key)
        is_refused = not is_original and (key.startswith("prices/") or is_above)
        entry = DirEntry.of(key, b"local")
        single = site.apply(MessageType.KVS, KVSRequest(op=verb, dir_ent=entry))
        txn = site.apply(MessageType.TXN, TxnRequest(ops=[TxnOp(TxnKVOp(verb, entry))]))
        for result in (single, txn):
            assert ("read-only copy of those in hub" in str(result)) == is_refused, (verb, key)


def test_a_command_of_several_parts_appears_with_its_last_one_even_after_a_snapshot() -> None:
    site = Site()
    assert site.copy("prices/abandoned", operation=1, sequence=0, count=2) is None
    assert site.copy("prices/a", operation=2, sequence=0, count=2) is None
    site.reload()
    assert (site.keys, site.fsm.store.tables.shared_prefixes) == ([], {})
    assert site.copy("prices/b", operation=2, sequence=1, count=2) is True
    assert site.keys == ["prices/a", "prices/b"]
    assert site.copy("prices/c", operation=3, sequence=0, count=2) is None
    assert site.copy("prices/d", operation=3, sequence=1, count=2, term=2) is None
    assert site.keys == ["prices/a", "prices/b"]


@pytest.mark.parametrize("key", ["prices/a", "prices/b"])
def test_a_first_copy_does_not_overwrite_a_write_that_the_leader_has_not_seen(key: str) -> None:
    site = Site()
    site.copy("prices/a", record=replace(COPY, is_original=True))
    seen = stamp_of(site.fsm.store.tables, COPY.prefix)
    site.put(key)
    change = s.PrefixChange(COPY.prefix, s.SHARED_PREFIXES.encode(COPY), seen)
    request = s.KeyCopyRequest(prefixes=[change], deleted=[key])
    assert site.apply(MessageType.KEY_COPY, request) is False
    assert key in site.keys


def test_no_older_server_shares_a_state_with_a_copy() -> None:
    site = Site()
    site.copy("prices/a")
    site.reload()
    assert Capability.SHARED_KEYS in site.fsm.store.tables.needed
    for release in (OUTDATED, CONSUL_1_16):
        assert "shared keys" in str(run_to_completion(unshareable(site.fsm.store.tables, release)))
    site.apply(MessageType.KEY_COPY, s.KeyCopyRequest(prefixes=[s.PrefixChange(COPY.prefix)]))
    site.reload()
    assert not run_to_completion(unshareable(site.fsm.store.tables, OUTDATED))
    assert (site.keys, site.fsm.store.tables.needed) == (["prices/a"], Capability.NONE)


@pytest.mark.parametrize(
    ("start", "follows"),
    [
        ({"index": 51}, True),
        ({"index": 49, "digest": "ours"}, True),
        ({"index": 1, "generation": 1}, True),
        ({"index": 50}, False),
        ({"index": 49}, False),
        ({"index": 51, "epoch": 0}, False),
        ({"index": 51, "primary": "rival"}, False),
    ],
)
def test_a_copy_follows_a_promoted_primary_only_if_it_is_not_newer(
    start: dict[str, object], follows: bool
) -> None:
    ours = replace(COPY.version, digest="ours")
    assert ours.precedes(replace(COPY.version, **{"digest": "theirs"} | start)) == follows


def test_the_provenance_of_a_part_has_no_digest_of_other_keys() -> None:
    version = replace(COPY.version, digest="all")
    rows = [s.Provenance(prefix, version, 7) for prefix in ("prices/", "prices/eu/de/", "stock/")]
    assert s.within("prices/eu/", rows) == [s.Provenance("prices/eu/", COPY.version, 7), rows[1]]
    assert version.precedes(COPY.version)
