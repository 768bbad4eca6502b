"""Compares every field that a federation stores before and after a migration."""

import ast
import re
from collections.abc import Iterator
from typing import Any

from proconsul.dev.world import World
from tests.current.guide_steps import save
from tests.e2e.e2e_support import settles
from tests.support.kept_records import records_in, state_in

_IGNORED_ROWS = re.compile(
    "|".join(
        (
            # These change without a migration, too.
            r"\w+ (COORDINATE_BATCH_UPDATE|TOMBSTONE|CHUNKING_STATE|FEDERATION_STATE)",
            r"\w+ SYSTEM_METADATA server-management-token",
            # The test itself changes these.
            r"\w+ (KVS (app|proof)/|FREE_VIRTUAL_IP)",
            # Servers describe their program, and a single one is replaced by another machine.
            r"\w+ REGISTER dc\d-s\d",
            # A secondary's new leader may get a new intermediate.
            r"dc2 CONNECT_CA_PROVIDER_STATE",
            r"\w+ CONNECT_CA_PROVIDER_STATE proconsul:",  # our own records, which Consul only keeps
        )
    )
)
_IGNORED_FIELDS = re.compile(
    "|".join(
        (
            r"Index$",
            r"CONFIG_ENTRY .*\.Hash$",  # Consul's secondaries compare entries by it, if it is set.
            r"^dc2 .*\.TemplateID$",  # Our secondaries do not copy it, and Consul goes by the name.
            r"REGISTER .* \.TaggedAddresses\.",  # A new agent of Consul may take minutes to send them.
            r"-sidecar-proxy:\d \.Check\.Name$",  # A restarted Consul 1.16.4 uses its default checks.
            r"\.NodeMeta\.consul-version$",
            r"\.Service\.Meta\.revision$",  # for the test's watchers
            r"\.Check\.(Interval|Timeout|Output)$",  # see docs/reference/divergence.md
            r"^dc2 CONNECT_CA .*\.(IntermediateCerts\.\d+|SigningKeyID)$",
            r"CONNECT_CA_PROVIDER_STATE .*\.ID$",  # Each program renames the row, as in an upgrade.
        )
    )
)


def stored_fields(world: World, consul_version: str) -> set[str]:
    """Returns a line for each field in the snapshots of all datacenters, once all checks pass."""
    lines = set()
    for datacenter in world.spec.datacenters:
        api = world.api(world.servers(datacenter.name)[0])

        def checks_pass() -> None:
            assert api.get("/v1/health/state/critical") == []  # noqa: B023 - it is called immediately

        settles(checks_pass)
        _, state = state_in(save(world, datacenter.name, consul_version).read_bytes())
        for record in records_in(state):
            lines.update(_lines(datacenter.name, record))
    return lines


def assert_same_fields(before: set[str], after: set[str]) -> None:
    different = [
        f"{'-' if line in before else '+'} {line[:300]}" for line in sorted(before ^ after)
    ]
    assert any("service-intentions" in line for line in before)
    assert not different, "\n".join(different)


def _lines(datacenter: str, record: str) -> Iterator[str]:
    type_, _, text = record.partition(" ")
    row = ast.literal_eval(text)
    if type_ == "REGISTER" and b"Ports" in row.get(b"Service", ()):
        row[b"Service"].pop(b"Port", None)  # We also store the default among them.
    fields = dict(_flatten(row))
    keys = ".Node", ".Service.ID", ".Check.CheckID", ".Key", ".Kind", ".Name", ".AccessorID"
    keys += (".Service.ServiceName.Name",)
    names = [fields[key] for key in keys if key in fields] or [fields.get(".ID", "")]
    if not _IGNORED_ROWS.match(name := " ".join([datacenter, type_, *names])):
        name = f"{datacenter} {type_} " if type_ == "CONNECT_CA_PROVIDER_STATE" else name
        for path, value in fields.items():
            if not _IGNORED_FIELDS.search(f"{name} {path}"):
                yield f"{name} {path} = {value}"


def _flatten(tree: Any, path: str = "") -> Iterator[tuple[str, str]]:
    if isinstance(tree, dict):
        for key, value in tree.items():
            yield from _flatten(value, f"{path}.{key.decode()}")
    elif isinstance(tree, list):
        for number, value in enumerate(tree):
            yield from _flatten(value, f"{path}.{number}")
    else:
        yield path, repr(tree)[2:-1] if isinstance(tree, bytes) else str(tree)
