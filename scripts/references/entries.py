"""The pages of config entries, and of the definitions of services and checks."""

from collections.abc import Iterator

from proconsul.domain.catalog.definitions import CheckDefinition, CheckType, ServiceBody
from proconsul.domain.mesh.config_entries.kinds import ENTRY_TYPES
from proconsul.util import unsupported
from scripts.references import markdown as md
from scripts.references.structs import FieldTables

KINDS_FILE = "domain/reference/kinds.toml"


def render_kinds() -> Iterator[str]:
    """Yields the blocks of the page of config entries."""
    kinds = md.read(KINDS_FILE)
    tables = FieldTables()
    md.require_described(ENTRY_TYPES, kinds, KINDS_FILE)
    rows = (
        (
            f"[`{name}`](#{name})",
            md.permissions(kind["read"]),
            md.permissions(kind["write"]) if "write" in kind else "Only the leader writes it",
        )
        for name, kind in kinds.items()
    )
    yield md.table(("Kind", "Permissions to read", "Permissions to write"), rows)
    for name, kind in kinds.items():
        yield f"## {name}"
        yield kind["purpose"]
        if "example" in kind:
            yield md.fenced("hcl", kind["example"])
        yield from tables.render(ENTRY_TYPES[name], f"{name}: ")
    yield "## Unsupported kinds"
    refused = ((md.code(name), reason) for name, reason in unsupported.KINDS.items())
    yield md.table(("Kind", "Reason"), refused)


def render_services() -> Iterator[str]:
    """Yields the blocks of the page of services and checks."""
    tables = FieldTables(file_keys=True)
    tables.anchors[CheckType] = "#check"
    yield "## Service"
    yield from tables.render(ServiceBody, "service.")
    yield "## Check"
    yield "Set one of `http`, `tcp`, `udp`, `grpc`, `h2ping`, `args` and `ttl`, or an alias."
    yield from tables.render(CheckDefinition, "check.")
