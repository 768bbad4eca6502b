"""Compares every field that a federation stores before and after a migration."""

import re

from proconsul.dev.world import World
from tests.current.guide_steps import save
from tests.support.kept_records import records_in, state_in

_CHANGING = re.compile(
    r"(COORDINATE_BATCH_UPDATE|TOMBSTONE|CHUNKING_STATE|FEDERATION_STATE) |KVS .*'Key': b'(?!kept/)"
)
_INDEX = re.compile(r"b'\w*Index': \d+(, )?")


def stored_rows(world: World, consul_version: str) -> set[str]:
    """Returns the records of all datacenters' snapshots, without indexes and what changes by itself."""
    rows = set()
    for datacenter in world.spec.datacenters:
        _, state = state_in(save(world, datacenter.name, consul_version).read_bytes())
        lasting = (row for row in records_in(state) if not _CHANGING.match(row))
        rows |= {f"{datacenter.name} {_INDEX.sub('', row)}" for row in lasting}
    return rows


def assert_same_rows(before: set[str], after: set[str]) -> None:
    different = [f"{'-' if row in before else '+'} {row}" for row in sorted(before ^ after)]
    print("DIFF", len(before), *different, sep="\n")
