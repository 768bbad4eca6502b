"""Restores of snapshots: the state's own, and the same with forged records added.

Each scenario leaves the state as it was. Most forged snapshots are refused at their end, after all the work.
"""

from __future__ import annotations

import io
import time
from collections.abc import Callable, Iterable

import msgpack
from bench.hold.scenario import Scenario
from bench.hold.senders import Send, Target, exchange, http
from bench.hold.state import MANAGER
from msgspec.structs import replace

from proconsul.domain.messages import MessageType
from proconsul.raft.snapshot_archive import ArchiveError, read_archive, write_archive

_ITEMS = 60_000
_RESTORE_S_MAX = 180.0
"""The bystander must continue until the restore has ended, also with ten times the state."""
_UNKNOWN_TYPE = b"\x7f\x80"
_NODE = {"Node": "forged", "Address": "10.255.0.7"}


def _record(type_: MessageType, value: object) -> bytes:
    return bytes((type_,)) + bytes(msgpack.packb(value, use_bin_type=False))


def _entry(kind: str, **fields: object) -> bytes:
    request = msgpack.packb({"Entry": {"Kind": kind, "Name": "forged", **fields}})
    return _record(MessageType.CONFIG_ENTRY, msgpack.packb(kind) + request)


def _restore(records: Callable[[], Iterable[bytes]]) -> Send:
    """Saves a snapshot, appends the records, and restores it."""

    def send(target: Target) -> str:
        state, archive = io.BytesIO(), io.BytesIO()
        saved = target.cluster.fetch("GET", "/v1/snapshot", host=target.leader)
        try:
            meta = read_archive(io.BytesIO(saved), state)
        except ArchiveError as error:
            raise OSError(f"the saved snapshot is damaged: {error}") from error
        state.writelines(records())
        meta = replace(meta, size=state.tell())
        state.seek(0)
        write_archive(archive, meta, state, int(time.time()))
        token = target.token(MANAGER)
        request = http("PUT", "/v1/snapshot", archive.getvalue(), token=token, close=True)
        return exchange({target.leader: [request]}, seconds=_RESTORE_S_MAX)

    return send


def _refused(records: Callable[[], Iterable[bytes]]) -> Send:
    return _restore(lambda: (*records(), _UNKNOWN_TYPE))


def _many_links() -> list[bytes]:
    token = {"SecretID": "forged", "NodeIdentities": [{}] * _ITEMS, "Later": 1}
    return [_record(MessageType.ACL_TOKEN_SET, token)]


def _many_tags() -> list[bytes]:
    """The second record is tiny, but replaces the first."""
    service = {"ID": "forged", "Service": "forged"}
    tagged = service | {"Tags": [f"tag-{number}" for number in range(8000)]}
    return [_record(MessageType.REGISTER, _NODE | {"Service": row}) for row in (tagged, service)]


def _long_texts() -> list[bytes]:
    policy = {"ID": "forged", "Name": "Σ" * 250_000, "Rules": b"\xff" * 4_000_000}
    key = {"Key": "forged", "Value": bytes(31 << 20)}
    return [_record(MessageType.ACL_POLICY_SET, policy), _record(MessageType.KVS, key)]


def _large_entries() -> list[bytes]:
    listeners = [{"Port": port, "Services": [{"Name": "forged"}] * 8000} for port in range(1, 5)]
    return [
        _entry("ingress-gateway", Listeners=listeners),
        _entry("service-intentions", Sources=[{}] * 15_000),
        _entry("later", Items=[[[]] * _ITEMS] * 4),
    ]


def _small_costly_records() -> list[bytes]:
    token = {"SecretID": b"\xff", "Policies": [{}] * 4000, "Later": 1}
    return [_record(MessageType.ACL_TOKEN_SET, token)] * 100


def _oversized() -> list[bytes]:
    return [_record(MessageType.ACL_TOKEN_SET, {"Policies": [{}] * 9_000_000})]


SNAPSHOTS = (
    Scenario("restore: the state's own snapshot", MANAGER, _restore(list), administrative=True),
    Scenario("restore: a token with 60,000 identities", MANAGER, _refused(_many_links), short=True,
             administrative=True),
    Scenario("restore: a service with 8,000 tags", MANAGER, _refused(_many_tags), administrative=True),
    Scenario("restore: texts of 4 MB, and a value of 31 MB", MANAGER, _refused(_long_texts),
             administrative=True),
    Scenario("restore: large config entries", MANAGER, _refused(_large_entries), administrative=True),
    Scenario("restore: 100 tokens with 4,000 links", MANAGER, _refused(_small_costly_records),
             administrative=True),
    Scenario("restore: a token with 9 million links", MANAGER, _refused(_oversized), administrative=True),
)  # fmt: skip
