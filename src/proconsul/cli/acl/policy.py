"""`acl policy create`, `read`, `update`, `delete` and `list` (command/acl/policy)."""

from __future__ import annotations

import json
from contextlib import suppress

from proconsul.cli.acl import support as s
from proconsul.cli.acl import usage
from proconsul.cli.client import Client
from proconsul.cli.command import NAMESPACED_FLAGS, Command, connect, err
from proconsul.cli.errors import CommandError, UsageError
from proconsul.config.goflags import Parsed, bool_flag, string_flag, strings_flag
from proconsul.domain.acl.parsing import parse_rules
from proconsul.domain.acl.rules import RulesError
from proconsul.util.goquote import go_quote

_FIELDS = (
    "ID", "Name", "Description", "Rules", "Datacenters!", "Hash!", "CreateIndex", "ModifyIndex",
    "Namespace",
)  # fmt: skip
_STUB_FIELDS = tuple(field for field in _FIELDS if field != "Rules")
_LIST, _PATH = "/v1/acl/policies", "/v1/acl/policy"
_EITHER = "Must specify either the -id or -name parameters"


def _pretty(row: s.AclRow, *, meta: bool, indent: str = "") -> str:
    text = s.named_lines(row, indent)
    text += f"{indent}Datacenters:  {', '.join(row.get('Datacenters') or ())}\n"
    return text + (s.meta_lines(row, 14, indent) if meta else "")


def _show(parsed: Parsed, row: s.AclRow) -> int:
    with suppress(RulesError):  # the servers have accepted the rules, and may run another version
        if warning := parse_rules(row["Rules"]).warning:
            err(f"Warning: {warning}")
    pretty = _pretty(row, meta=parsed["meta"]) + f"Rules:\n{row['Rules']}"
    return s.show(parsed, s.in_order(row, _FIELDS), pretty)


def _create(parsed: Parsed) -> int:
    if not parsed["name"]:
        raise UsageError("Missing require '-name' flag")
    client = connect(parsed)
    policy = {
        "Name": parsed["name"],
        "Description": parsed["description"],
        "Datacenters": parsed["valid-datacenter"] or None,
        "Rules": s.attempt("Error loading rules", lambda: _rules(client, parsed)),
    }
    what = "Failed to create new policy"
    return _show(parsed, json.loads(s.attempt(what, lambda: client.put_json(_PATH, policy))))


def _rules(client: Client, parsed: Parsed) -> str:
    if not parsed["from-token"]:
        return s.data_source(parsed["rules"])
    if parsed["rules"]:
        raise CommandError("Cannot specify both -rules and -from-token")
    from proconsul.cli.acl.misc import legacy_rules, translated

    token = s.attempt("Invalid -from-token value", lambda: s.data_source(parsed["from-token"]))
    return translated(legacy_rules(client, token, is_secret=parsed["token-secret"]))


def _found(client: Client, parsed: Parsed) -> str:
    if not parsed["id"] and not parsed["name"]:
        raise CommandError(_EITHER)
    return s.selected_id(client, parsed, "policy", _LIST)


def _read(parsed: Parsed) -> int:
    client = connect(parsed)
    policy_id = _found(client, parsed)
    what = f"Error reading policy {go_quote(policy_id)}"
    return _show(parsed, s.attempt(what, lambda: client.get(f"{_PATH}/{policy_id}")))


def _update(parsed: Parsed) -> int:
    client = connect(parsed)
    policy_id = _found(client, parsed)
    rules = s.attempt("Error loading data source", lambda: s.data_source(parsed["rules"]))
    path, shown = f"{_PATH}/{policy_id}", go_quote(policy_id)
    given = {
        "Name": parsed["name"],
        "Description": parsed["description"],
        "Rules": rules,
        "Datacenters": parsed["valid-datacenter"] or None,
    }
    if not parsed["no-merge"]:
        old = s.attempt(f"Error reading policy {shown}", lambda: client.get(path))
        flags = {"Name": "name", "Description": "description", "Rules": "rules"}
        flags["Datacenters"] = "valid-datacenter"
        given = {
            field: given[field] if flag in parsed.given else old.get(field)
            for field, flag in flags.items()
        }
    policy = {"ID": policy_id, **given}
    what = f"Error updating policy {shown}"
    return _show(parsed, json.loads(s.attempt(what, lambda: client.put_json(path, policy))))


def _delete(parsed: Parsed) -> int:
    client = connect(parsed)
    policy_id = _found(client, parsed)
    return s.delete(client, "policy", policy_id)


def _list(parsed: Parsed) -> int:
    client = connect(parsed)
    rows = s.attempt("Failed to retrieve the policy list", lambda: client.get(_LIST)) or []
    shown = "".join(_pretty(row, meta=parsed["meta"], indent="   ") for row in rows)
    return s.show(parsed, [s.in_order(row, _STUB_FIELDS) for row in rows], shown)


_ID = s.id_flag("policy", "ID")
_NAME = string_flag("name", "The name of the policy.")
_SHOWN = (s.meta_flag("policy"), s.FORMAT_FLAG, *NAMESPACED_FLAGS)
_CONTENT = (
    string_flag("description", "A description of the policy"),
    strings_flag(
        "valid-datacenter",
        "Datacenter that the policy should be valid within. This flag may be specified multiple"
        " times",
    ),
    string_flag(
        "rules",
        "The policy rules. May be prefixed with '@' to indicate that the value is a file path to"
        " load the rules from. '-' may also be given to indicate that the rules are available on"
        " stdin",
    ),
)
CREATE = Command(
    usage.POLICY_CREATE,
    _create,
    (
        _NAME,
        *_CONTENT,
        string_flag(
            "from-token",
            "The legacy token to retrieve the rules for when creating this policy, in place of"
            " -rules",
        ),
        bool_flag("token-secret", "The token of -from-token is a SecretID and not an AccessorID"),
        *_SHOWN,
    ),
)
READ = Command(usage.POLICY_READ, _read, (_ID, _NAME, *_SHOWN))
UPDATE = Command(
    usage.POLICY_UPDATE,
    _update,
    (
        _ID,
        _NAME,
        *_CONTENT,
        s.no_merge_flag("policy"),
        *_SHOWN,
    ),
)
DELETE = Command(usage.POLICY_DELETE, _delete, (_ID, _NAME, *NAMESPACED_FLAGS))
LIST = Command(usage.POLICY_LIST, _list, _SHOWN)
