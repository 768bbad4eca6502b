"""Encodes instances for SRV answers, once per change. `srv_pool` draws answers from them."""

from collections.abc import Sequence
from typing import NamedTuple

from proconsul.interfaces.dns.instances import InstanceRecords
from proconsul.util.steps import Steps
from proconsul.wire import dns


class SrvEntry(NamedTuple):
    """One instance: its SRV record, the position of the target in it, and its additional records.

    The additional records are stored without their names.
    """

    record: bytes
    target_at: int
    additional: tuple[bytes, ...]
    size: int
    """The size with only the first additional record, as in answers from which some were removed."""
    whole: int
    """The size with all additional records."""
    plain: int
    """Like `size`, but without compression and without the question's name."""


class SrvEntries(NamedTuple):
    """All instances of a service, and figures about them that do not depend on the question."""

    all: Sequence[SrvEntry]
    whole: int
    """The sum of `SrvEntry.whole`."""
    size_min: int
    plain_max: int


def entries_of(instances: Sequence[InstanceRecords]) -> Steps[SrvEntries | None]:
    """Returns the encoded instances, or None if they are too complex for `srv_pool`."""
    found: list[SrvEntry] = []
    targets: set[dns.Name | bytes] = set()
    for instance in instances:
        entry = _entry(instance)
        if entry is None:
            return None
        found.append(entry)
        targets.add(instance.answer[0].data[-1])
        if len(targets) < len(found):
            return None  # two instances on one node share its address records
        yield
    if not found:
        return None
    return SrvEntries(
        found,
        sum(entry.whole for entry in found),
        min(entry.size for entry in found),
        max(entry.plain for entry in found),
    )


def _entry(instance: InstanceRecords) -> SrvEntry | None:
    record = instance.answer[0]
    head, target = record.data
    if instance.alias is not None or not isinstance(head, bytes) or isinstance(target, bytes):
        return None
    additional = []
    for part in instance.additional:
        if part.name != target:
            return None
        additional.append(dns.short_record(part)[dns.POINTER_BYTES :])
    packed = dns.srv_record(record.ttl, head, target)
    target_bytes = dns.name_bytes(target)
    whole = len(packed) + sum(map(len, additional)) + dns.POINTER_BYTES * len(additional)
    size = len(packed)
    plain = size - dns.POINTER_BYTES
    if additional:
        size += dns.POINTER_BYTES + len(additional[0])
        plain += target_bytes + len(additional[0])
    return SrvEntry(packed, len(packed) - target_bytes, tuple(additional), size, whole, plain)
