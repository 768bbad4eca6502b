"""`config write`, `config read`, `config list` and `config delete`: config entries."""

import json
from collections.abc import Iterable
from contextlib import suppress
from typing import Any

lazy import msgspec
lazy from msgspec import UNSET

from proconsul.cli import arrival
from proconsul.cli.command import NAMESPACED_FLAGS, command, connect, err, load_file, out
from proconsul.cli.mesh.primary import in_primary
from proconsul.cli.mesh.review import DRY_RUN, review
from proconsul.client import Client, calls
from proconsul.client.call import required
from proconsul.config.goflags import Parsed, bool_flag, string_flag, uint_flag
from proconsul.util.command_errors import CommandError, error_prefix
from proconsul.util.errors import ProconsulError
from proconsul.util.printable import printable
lazy from proconsul.config.entry_text import parse_entry_text
lazy from proconsul.config.errors import SettingError
lazy from proconsul.domain.codec.json_view import json_view
lazy from proconsul.domain.error_decoder import ProtocolConflictError
lazy from proconsul.domain.fields import declared_fields
lazy from proconsul.domain.golang.json import to_json
lazy from proconsul.domain.golang.weak_decode import WeakDecodeError, weak_decode
lazy from proconsul.domain.mesh.config_entries.entry import ConfigEntryError
lazy from proconsul.domain.mesh.config_entries.forms import from_map, make
lazy from proconsul.domain.mesh.config_entries.kinds import LOCAL_KINDS, ConfigEntry
lazy from proconsul.publishing.changes import StoredEntries
lazy from proconsul.publishing.side_effects import open_path_warnings

_OMITTED = frozenset({"Protocol", "Config", "Routes", "Splits", "Services"})
"""Fields that Consul's client omits if they are empty, although its servers return them."""
_PROTOCOL_REMEDY = (
    "Set the Protocol in service-defaults before you write routers, splitters and gateways. To change "
    "it, first remove the service from those entries: `config list -kind KIND` lists them."
)
_KIND = string_flag("kind", "The kind of config entry: service-defaults, proxy-defaults, ...")
_NAME = string_flag("name", "The name of the config entry.")


@command(
    bool_flag("cas", "Write only if the entry has not changed since -modify-index."),
    uint_flag(
        "modify-index",
        "The ModifyIndex that -cas compares with. 0 means that the entry must not exist.",
    ),
    DRY_RUN,
    arrival.WAIT_FLAG,
    *NAMESPACED_FLAGS,
    usage="[options] FILE",
)
def write(parsed: Parsed) -> int:
    """Creates or updates a config entry from a file in HCL or JSON, or from standard
    input if the file is -.

    $ proconsul config write web.service.hcl
    """
    if len(parsed.args) != 1:
        raise CommandError(
            "Must provide exactly one positional argument to specify the config entry to write"
        )
    entry = _load(parsed.args[0])
    named = f"{entry.kind}/{'global' if entry.kind == 'proxy-defaults' else entry.name}"
    cas = parsed["modify-index"] if parsed["cas"] else None
    with error_prefix(f"Error writing config entry {named}"):
        client = connect(parsed)
        body = to_json(_view(entry))
        reviewed = review(client, [{"Entry": json.loads(body)}])
    if parsed["dry-run"]:
        return reviewed.end_dry_run(parsed)
    with error_prefix(f"Error writing config entry {named}"):
        try:
            response = client.send(calls.config.put(body, cas=cas))
            is_written = response.result()
        except ProtocolConflictError as error:
            raise CommandError(f"{error}\n{_PROTOCOL_REMEDY}") from None
    if not is_written:
        raise CommandError(f"Config entry not updated: {named}")
    out(f"Config entry written: {named}")
    reviewed.show()
    if reviewed.missing and (warning := response.headers.get("x-proconsul-warning")):
        err(f"Warning: {printable(warning)}")
    if entry.kind in ("http-route", "route-policy"):
        warn_of_open_paths(client, [entry.name])
    return arrival.await_on_request(parsed, client, replicated_kind([entry.kind]))


def replicated_kind(kinds: Iterable[str]) -> str | None:
    """Returns what other datacenters copy after a change of such entries, or None if all are local."""
    return None if LOCAL_KINDS.issuperset(kinds) else arrival.ENTRIES


def warn_of_open_paths(client: Client, routes: list[str]) -> None:
    """Warns if one of these routes leaves a part of a protected path open, or has such a part."""
    # The write itself has succeeded, and `status` has the same warning.
    with suppress(CommandError, ProconsulError):
        for warning in open_path_warnings(StoredEntries(in_primary(client)), routes):
            err(f"Warning: {printable(warning)}")


def _view(entry: ConfigEntry) -> dict[str, Any]:
    """Returns the JSON without the empty objects of unset fields, which Consul 1.8 would refuse."""
    fields = declared_fields(type(entry))
    unset = {field.encode_name for field in fields if getattr(entry, field.name) is UNSET}
    return {key: value for key, value in json_view(entry).items() if key not in unset}


def _load(path: str) -> ConfigEntry:
    """Reads a file in HCL or JSON, which Consul treats as a dialect of HCL."""
    failed = "Failed to decode config entry input"
    with error_prefix(f"{failed}: {path}", SettingError):
        raw = parse_entry_text(load_file(path), "it")
    with error_prefix(failed, ConfigEntryError, WeakDecodeError):
        return from_map(raw)


def _named(parsed: Parsed) -> tuple[str, str]:
    for flag in ("kind", "name"):
        if not parsed[flag]:
            raise CommandError(f"Must specify the -{flag} parameter")
    return parsed["kind"], parsed["name"]


@command(_KIND, _NAME, *NAMESPACED_FLAGS, usage="[options] -kind KIND -name NAME")
def read(parsed: Parsed) -> None:
    """Prints a config entry as JSON.

    $ proconsul config read -kind proxy-defaults -name global
    """
    kind, name = _named(parsed)
    with error_prefix(f"Error reading config entry {kind}/{name}"):
        _empty(kind)
        response = connect(parsed).execute(required(calls.config.get(kind, name)))
        text = _shown(response)
    out(text)


def _empty(kind: str) -> ConfigEntry:
    try:
        return make(kind, "")
    except ConfigEntryError as error:
        raise CommandError(str(error)) from None


def _shown(response: dict[str, Any]) -> str:
    """Returns an entry as Consul's client writes it.

    It omits fields that it does not know, and some that are empty.
    """
    try:
        entry, _ = weak_decode(response, type(_empty(response.get("Kind", ""))))
    except WeakDecodeError as error:
        raise CommandError(str(error)) from None
    shown = _view(entry)
    for key in _OMITTED & shown.keys():
        if not shown[key]:
            del shown[key]
    shown |= {key: response[key] for key in ("CreateIndex", "ModifyIndex") if key in response}
    return msgspec.json.format(to_json(shown), indent=4).decode()


@command(
    _KIND,
    string_flag("filter", "List only the entries that match this expression."),
    *NAMESPACED_FLAGS,
    usage="[options] -kind KIND",
)
def list_all(parsed: Parsed) -> None:
    """Prints the names of all config entries of a kind.

    $ proconsul config list -kind service-defaults
    """
    kind = parsed["kind"]
    if not kind:
        raise CommandError("Must specify the -kind parameter")
    with error_prefix(f"Error listing config entries for kind {json.dumps(kind)}"):
        entries = connect(parsed).config.list(kind, filter=parsed["filter"])
    for entry in entries:
        out(entry.get("Name", kind))  # a kind with only one entry may omit its name


@command(
    _KIND,
    _NAME,
    string_flag("filename", "A file with the entry, instead of -kind and -name."),
    bool_flag("cas", "Delete only if the entry has not changed since -modify-index."),
    uint_flag("modify-index", "The ModifyIndex that -cas compares with."),
    DRY_RUN,
    arrival.WAIT_FLAG,
    *NAMESPACED_FLAGS,
    usage="[options] -kind KIND -name NAME",
)
def delete(parsed: Parsed) -> int:
    """Deletes a config entry.

    $ proconsul config delete -kind service-defaults -name web
    """
    if not parsed["filename"]:
        kind, name = _named(parsed)
    elif parsed["kind"] or parsed["name"]:
        raise CommandError("Cannot specify -filename with -kind or -name")
    else:
        entry = _load(parsed["filename"])
        kind = entry.kind
        name = entry.name
    if parsed["cas"] != bool(parsed["modify-index"]):
        raise CommandError("Must specify -cas and a -modify-index greater than 0 together")
    with error_prefix(f"Error deleting config entry {kind}/{name}"):
        client = connect(parsed)
        reviewed = review(client, [{"Op": "delete", "Entry": {"Kind": kind, "Name": name}}])
    if parsed["dry-run"]:
        return reviewed.end_dry_run(parsed)
    with error_prefix(f"Error deleting config entry {kind}/{name}"):
        is_deleted = True
        if parsed["cas"]:
            is_deleted = client.config.delete_with_cas(kind, name, parsed["modify-index"])
        else:
            client.config.delete(kind, name)
    if not is_deleted:
        raise CommandError(f"Config entry not deleted: {kind}/{name}")
    out(f"Config entry deleted: {kind}/{name}")
    reviewed.show()
    return arrival.await_on_request(parsed, client, replicated_kind([kind]))
