"""Encodes profiles for `go tool pprof`: gzipped protobuf, `profile.proto` of google/pprof."""

from collections.abc import Iterable, Mapping
from typing import NamedTuple
lazy import gzip

from proconsul import proto
lazy from proconsul.proto import profile_pb2


class Frame(NamedTuple):
    """One level of a stack."""

    function: str
    file: str
    line: int


type Stack = tuple[Frame, ...]
"""The innermost frame is first."""


def encode_profile(
    kinds: Iterable[tuple[str, str]],
    samples: Mapping[Stack, tuple[int, ...]],
    *,
    unix_ns: int,
    duration_ns: int = 0,
    period: int = 1,
) -> bytes:
    """Returns an encoded profile.

    `kinds` are the (type, unit) of each sample's values; `period` has the last.
    """
    profile = profile_pb2.Profile(unix_ns=unix_ns, duration_ns=duration_ns, period=period)
    strings = _Ids[str]()
    functions = _Ids[tuple[int, int]]()
    locations = _Ids[Frame]()
    for kind, unit in kinds:
        profile.sample_types.add(type=strings[kind], unit=strings[unit])
    profile.period_type.CopyFrom(profile.sample_types[-1])
    for stack, values in samples.items():
        profile.samples.add(location_ids=[locations[frame] for frame in stack], values=values)
    for frame, location_id in locations.items():
        function_id = functions[strings[frame.function], strings[frame.file]]
        profile.locations.add(id=location_id).lines.add(function_id=function_id, line=frame.line)
    for (name, file), function_id in functions.items():
        profile.functions.add(id=function_id, name=name, system_name=name, file=file)
    profile.string_table.extend(["", *map(proto.valid_utf8, strings)])
    return gzip.compress(profile.SerializeToString(), compresslevel=1, mtime=0)


class _Ids[T](dict[T, int]):
    """Numbers its keys from 1, in the order of their first use."""

    def __missing__(self, key: T) -> int:
        return self.setdefault(key, len(self) + 1)
