"""Functions for all `acl` commands: they find rows by parts of their ids, and print rows."""

from __future__ import annotations

import base64
import json
from collections.abc import Callable, Iterator, Sequence
from datetime import UTC, datetime
from functools import partial
from typing import Any

from proconsul.cli.command import connect, load_data, out, wants_json
from proconsul.client import Client
from proconsul.client.sync import Query
from proconsul.config.goflags import Flag, Parsed, bool_flag, string_flag, strings_flag
from proconsul.util import defaults
from proconsul.util.command_errors import CommandError, UsageError, error_prefix
from proconsul.util.goquote import go_quote

AclRow = dict[str, Any]

POLICY_MANAGEMENT_ID = "00000000-0000-0000-0000-000000000001"
_ID_LENGTH = 36


def meta_flag(noun: str) -> Flag:
    return bool_flag(
        "meta",
        f"Indicates that {noun} metadata such as the content hash and raft indices should be shown"
        " for each entry",
    )


def link_flags(noun: str, *, roles: bool) -> tuple[Flag, ...]:
    """Returns the flags for policies, roles and identities of a token or role."""
    repeatable = "May be specified multiple times"
    kinds = ("policy", "role") if roles else ("policy",)
    links = [
        flag
        for kind in kinds
        for flag in (
            strings_flag(f"{kind}-id", f"ID of a {kind} to use for this {noun}. {repeatable}"),
            strings_flag(f"{kind}-name", f"Name of a {kind} to use for this {noun}. {repeatable}"),
        )
    ]
    return (
        *links,
        strings_flag(
            "service-identity",
            f"Name of a service identity to use for this {noun}. {repeatable}. Format is the SERVICENAME"
            " or SERVICENAME:DATACENTER1,DATACENTER2,...",
        ),
        strings_flag(
            "node-identity",
            f"Name of a node identity to use for this {noun}. {repeatable}. Format is"
            " NODENAME:DATACENTER",
        ),
    )


def id_flag(noun: str, name: str) -> Flag:
    """Returns the flag that selects a row by its ID, which errors call `name`."""
    return string_flag(
        "id",
        f"The {name} of the {noun}. It may be specified as a unique ID prefix but will error if the"
        f" prefix matches multiple {noun} {name}s",
    )


def no_merge_flag(noun: str) -> Flag:
    return bool_flag(
        "no-merge",
        f"Do not merge the current {noun} information with what is provided to the command:"
        " overwrite all fields but the ID",
    )


def require_flags(parsed: Parsed, *names: str) -> None:
    """Raises `UsageError` for the first of these flags that has no value."""
    for name in names:
        if not parsed[name]:
            raise UsageError(f"Missing required '-{name}' flag")


def given_fields(parsed: Parsed, field_of_flag: dict[str, str]) -> AclRow:
    """Returns the fields whose flags are on the command line, even with an empty value."""
    return {field: parsed[flag] for flag, field in field_of_flag.items() if flag in parsed.given}


def attempt(what: str, work: Callable[[], Any]) -> Any:
    """Returns the result of `work`. If it fails, `what` comes first in the error's text."""
    with error_prefix(what):
        return work()


def data_source(argument: str) -> str:
    """Returns the file of `@file`, standard input for `-`, or the text itself. Raises CommandError."""
    return load_data(argument, prefix="").decode("utf-8", "surrogateescape")


# --- finding rows


def _of_part(client: Client, path: str, part: str, field: str, noun: str) -> str:
    if len(part) == _ID_LENGTH:
        return part
    found = [row[field] for row in client.get(path) or () if row[field].startswith(part)]
    if len(found) > 1:
        raise CommandError(f"Partial {noun} ID is not unique")
    if not found:
        raise CommandError(f"No such {noun} ID with prefix: {part}")
    return str(found[0])


def token_id(client: Client, part: str) -> str:
    """Returns the only accessor that begins with `part`. Raises CommandError."""
    if part == "anonymous":
        return defaults.TOKEN_ANONYMOUS_ID
    return _of_part(client, "/v1/acl/tokens", part, "AccessorID", "token")


def policy_id(client: Client, part: str) -> str:
    """Returns the only policy id that begins with `part`. Raises CommandError."""
    if part == "global-management":
        return POLICY_MANAGEMENT_ID
    if part == "builtin/global-read-only":
        return id_by_name(client, "/v1/acl/policies", part, "policy")
    return _of_part(client, "/v1/acl/policies", part, "ID", "policy")


def role_id(client: Client, part: str) -> str:
    """Returns the only role id that begins with `part`. Raises CommandError."""
    return _of_part(client, "/v1/acl/roles", part, "ID", "role")


def rule_id(client: Client, part: str) -> str:
    """Returns the only binding rule's id that begins with `part`. Raises CommandError."""
    return _of_part(client, "/v1/acl/binding-rules", part, "ID", "rule")


def selected_id(client: Client, parsed: Parsed, noun: str, list_path: str) -> str:
    """Returns the id of the policy or role that -id or -name selects. Raises CommandError."""
    with error_prefix(f"Error determining {noun} ID"):
        if parsed["id"]:
            return (policy_id if noun == "policy" else role_id)(client, parsed["id"])
        return id_by_name(client, list_path, parsed["name"], noun)


def id_by_name(client: Client, path: str, name: str, noun: str) -> str:
    """Returns the id of the row with exactly this name. Raises CommandError."""
    for row in client.get(path) or ():
        if row["Name"] == name:
            return str(row["ID"])
    raise CommandError(f"No such {noun} with name {name}")


def links(client: Client, parsed: Parsed, kind: str) -> list[AclRow]:
    """Returns the links that the flags give by name or by part of an id. Raises CommandError."""
    find = policy_id if kind == "policy" else role_id
    by_id = [
        {"ID": attempt(f"Error resolving {kind} ID {part}", partial(find, client, part))}
        for part in parsed[f"{kind}-id"]
    ]
    return [*({"Name": name} for name in parsed[f"{kind}-name"]), *by_id]


def merged_links(have: Sequence[AclRow] | None, more: Sequence[AclRow]) -> list[AclRow]:
    """Returns the links of `have`, and those of `more` that it lacks."""
    rows = list(have or ())
    for link in more:
        key = "ID" if "ID" in link else "Name"
        if all(row.get(key) != link[key] for row in rows):
            rows.append(link)
    return rows


def service_identities(parsed: Parsed) -> list[AclRow]:
    """Returns the service identities that the flags give. Raises CommandError."""
    found: list[AclRow] = []
    for text in parsed["service-identity"]:
        name, colon, where = text.partition(":")
        if ":" in where:
            raise CommandError(f"Malformed -service-identity argument: {json.dumps(text)}")
        found.append({"ServiceName": name} | ({"Datacenters": where.split(",")} if colon else {}))
    return found


def node_identities(parsed: Parsed) -> list[AclRow]:
    """Returns the node identities that the flags give. Raises CommandError."""
    found: list[AclRow] = []
    for text in parsed["node-identity"]:
        name, colon, where = text.partition(":")
        if not colon or ":" in where:
            raise CommandError(f"Malformed -node-identity argument: {json.dumps(text)}")
        found.append({"NodeName": name, "Datacenter": where})
    return found


def merged_services(have: Sequence[AclRow] | None, more: Sequence[AclRow]) -> list[AclRow]:
    """Returns all service identities. Those of `more` replace others with the same name."""
    rows = {row["ServiceName"]: row for row in (*(have or ()), *more)}
    return list(rows.values())


def merged_nodes(have: Sequence[AclRow] | None, more: Sequence[AclRow]) -> list[AclRow]:
    rows = {(row["NodeName"], row["Datacenter"]): row for row in (*(have or ()), *more)}
    return list(rows.values())


def list_rows(parsed: Parsed, noun: str, path: str, query: Query | None = None) -> list[AclRow]:
    """Returns all rows of a kind. Raises CommandError."""
    client = connect(parsed)
    with error_prefix(f"Failed to retrieve the {noun} list"):
        return client.get(path, query) or []


def write(client: Client, path: str, row: AclRow, failure: str) -> AclRow:
    """Writes a row and returns it as stored. The text of a CommandError begins with `failure`."""
    with error_prefix(failure):
        return dict(json.loads(client.put_json(path, row)))


def delete(client: Client, noun: str, row_id: str) -> None:
    """Deletes a row of any kind. Raises CommandError."""
    shown = go_quote(row_id)
    path = f"/v1/acl/{noun.replace(' ', '-')}/{row_id}"
    attempt(f"Error deleting {noun} {shown}", lambda: client.delete(path))
    out(f"{noun.capitalize()} {shown} deleted successfully")


# --- showing rows


def show(parsed: Parsed, value: Any, pretty: str) -> None:
    """Prints the value as JSON or `pretty`, as -format says. Empty text is not printed."""
    if text := as_json(value) if wants_json(parsed) else pretty:
        out(text)


def as_json(value: Any) -> str:
    """Returns JSON with the indentation and the escapes of Go."""
    text = json.dumps(value, indent=4, ensure_ascii=False)
    for plain, escaped in (("<", "\\u003c"), (">", "\\u003e"), ("&", "\\u0026")):
        text = text.replace(plain, escaped)
    return text


def in_order(row: AclRow, fields: Sequence[str]) -> AclRow:
    """Returns the fields of a row in Go's order. Fields marked with `!` are added if they are missing."""
    ordered: AclRow = {}
    for field in fields:
        name = field.removesuffix("!")
        if field.endswith("!") or name in row:
            ordered[name] = row.get(name)
    return ordered


def named_lines(row: AclRow, indent: str) -> str:
    """Returns the first lines of a policy or role. In lists, which are indented, the name is the title."""
    if indent:
        text = f"{row['Name']}:\n{indent}ID:           {row['ID']}\n"
    else:
        text = f"ID:           {row['ID']}\nName:         {row['Name']}\n"
    if row.get("Namespace"):
        text += f"{indent}Namespace:    {row['Namespace']}\n"
    return f"{text}{indent}Description:  {row['Description']}\n"


def meta_lines(row: AclRow, width: int, indent: str = "", *, digest: bool = True) -> str:
    """Returns the lines of hash and indexes. Their names fill `width` characters."""
    lines = ""
    if digest:
        raw = base64.b64decode(row.get("Hash") or "")
        lines += indent + "Hash:".ljust(width) + raw.hex() + "\n"
    lines += indent + "Create Index:".ljust(width) + f"{row['CreateIndex']}\n"
    return lines + indent + "Modify Index:".ljust(width) + f"{row['ModifyIndex']}\n"


def grant_lines(row: AclRow, indent: str = "") -> str:
    """Returns the lines of the policies, roles, and service and node identities of a token or role."""
    sections = {
        field: [f"{link['ID']} - {link['Name']}" for link in row.get(field) or ()]
        for field in ("Policies", "Roles")
    }
    sections["Service Identities"] = [
        f"{identity['ServiceName']} (Datacenters: {_datacenters(identity)})"
        for identity in row.get("ServiceIdentities") or ()
    ]
    sections["Node Identities"] = [
        f"{identity['NodeName']} (Datacenter: {identity['Datacenter']})"
        for identity in row.get("NodeIdentities") or ()
    ]
    sections["Templated Policies"] = list(_template_lines(row))
    return "".join(
        f"{indent}{title}:\n" + "".join(f"{indent}   {line}\n" for line in lines)
        for title, lines in sections.items()
        if lines
    )


def template_name(variables: AclRow | None) -> str:
    """Returns the variable `name` of a templated policy, in any spelling, or ""."""
    return next((value for key, value in (variables or {}).items() if key.lower() == "name"), "")


def _template_lines(row: AclRow) -> Iterator[str]:
    for policy in row.get("TemplatedPolicies") or ():
        yield policy["TemplateName"]
        if name := template_name(policy.get("TemplateVariables")):
            yield f"   Name: {name}"
        yield f"   Datacenters: {_datacenters(policy)}"


def _datacenters(row: AclRow) -> str:
    return ", ".join(row.get("Datacenters") or ()) or "all"


def go_time(text: str) -> str:
    """Returns an RFC 3339 time as Go prints it: `2006-01-02 15:04:05.999 +0000 UTC`."""
    whole, dot, rest = text.partition(".")
    digits = rest[: len(rest) - len(rest.lstrip("0123456789"))] if dot else ""
    zone = rest[len(digits) :] if dot else ""
    moment = datetime.fromisoformat(whole + zone)
    fraction = f".{digits.rstrip('0')}" if digits.rstrip("0") else ""
    name = "UTC" if moment.utcoffset() == UTC.utcoffset(None) else moment.strftime("%z")
    return f"{moment.strftime('%Y-%m-%d %H:%M:%S')}{fraction} {moment.strftime('%z')} {name}"
