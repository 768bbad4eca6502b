"""`acl binding-rule create`, `read`, `update`, `delete` and `list`."""

from __future__ import annotations

import json

from proconsul.cli.acl import support as s
from proconsul.cli.command import FORMAT_FLAG, NAMESPACED_FLAGS, command, connect, pairs
from proconsul.config.goflags import Parsed, string_flag, strings_flag
from proconsul.util.command_errors import CommandError, error_prefix
from proconsul.util.goquote import go_quote

_PATH = "/v1/acl/binding-rule"
_SETTINGS = {
    "description": "Description",
    "selector": "Selector",
    "bind-type": "BindType",
    "bind-name": "BindName",
}
_ID = s.id_flag("binding rule", "ID")
_METHOD = string_flag("method", "The name of the auth method")
_SHOWN = (s.meta_flag("binding rule"), FORMAT_FLAG, *NAMESPACED_FLAGS)
_CONTENT = (
    string_flag("description", "A description of the binding rule"),
    string_flag("selector", "An expression that an identity must match. Without it, all match"),
    string_flag(
        "bind-type", "What is granted {service|node|role|policy|templated-policy}", "service"
    ),
    string_flag("bind-name", "The name of what is granted. It may contain ${variables}"),
    strings_flag("bind-vars", "A variable of the templated policy, as name=VALUE"),
    *_SHOWN,
)


def _rule_lines(row: s.AclRow, indent: str, *, meta: bool) -> str:
    text = "".join(
        f"{indent}{field}:".ljust(14 + len(indent)) + f"{row[field]}\n"
        for field in ("AuthMethod", "Description", "BindType", "BindName", "Selector")
    )
    if row.get("BindVars"):
        text += f"{indent}BindVars:     name={s.template_name(row['BindVars'])}\n"
    return text + (s.meta_lines(row, 14, indent, digest=False) if meta else "")


@command(_METHOD, *_SHOWN)
def list_all(parsed: Parsed) -> None:
    """Lists the rules that say which roles and services a login gets.

    $ proconsul acl binding-rule list
    $ proconsul acl binding-rule list -method minikube
    """
    query = {"authmethod": parsed["method"]} if parsed["method"] else None
    rows = s.list_rows(parsed, "binding rule", "/v1/acl/binding-rules", query)
    shown = "".join(
        f"{row['ID']}:\n" + _rule_lines(row, "   ", meta=parsed["meta"]) for row in rows
    )
    s.show(parsed, rows, shown)


def _show(parsed: Parsed, row: s.AclRow) -> None:
    pretty = f"ID:           {row['ID']}\n" + _rule_lines(row, "", meta=parsed["meta"])
    s.show(parsed, row, pretty)


def _id(parsed: Parsed) -> str:
    if not parsed["id"]:
        raise CommandError("Must specify the -id parameter.")
    with error_prefix("Error determining binding rule ID"):
        return s.rule_id(connect(parsed), parsed["id"])


def _stored(parsed: Parsed) -> s.AclRow:
    rule_id = _id(parsed)
    with error_prefix(f"Error reading binding rule {go_quote(rule_id)}"):
        row: s.AclRow | None = connect(parsed).get_or_none(f"{_PATH}/{rule_id}")
    if row is None:
        raise CommandError(f"Binding rule not found with ID {go_quote(rule_id)}")
    return row


def _write(parsed: Parsed, path: str, base: s.AclRow, failure: str) -> None:
    rule: s.AclRow = {"BindType": "service"} | base | s.given_fields(parsed, _SETTINGS)
    if parsed["bind-vars"]:
        rule["BindVars"] = pairs(parsed["bind-vars"], "bind-vars")
    elif rule["BindType"] != "templated-policy":
        rule.pop("BindVars", None)
    _show(parsed, json.loads(s.attempt(failure, lambda: connect(parsed).put_json(path, rule))))


@command(_METHOD, *_CONTENT)
def create(parsed: Parsed) -> None:
    r"""Grants an identity, a role or a policy to the logins that match a selector.

    $ proconsul acl binding-rule create -method minikube -bind-type service \
        -bind-name '${serviceaccount.name}' -selector 'serviceaccount.namespace == shop'
    """
    s.require_flags(parsed, "method", "bind-name")
    _write(parsed, _PATH, {"AuthMethod": parsed["method"]}, "Failed to create new binding rule")


@command(_ID, *_SHOWN, usage="-id ID [options]")
def read(parsed: Parsed) -> None:
    """Shows a binding rule. The beginning of its ID is enough if no other has the same.

    $ proconsul acl binding-rule read -id 43cb72df
    """
    _show(parsed, _stored(parsed))


@command(_ID, s.no_merge_flag("binding rule"), *_CONTENT)
def update(parsed: Parsed) -> None:
    """Changes a binding rule for later logins. What is not given stays as it is, unless
    -no-merge is set.

    $ proconsul acl binding-rule update -id 43cb72df -bind-type role -bind-name shop
    """
    old = _stored(parsed)
    failure = f"Error updating binding rule {go_quote(old['ID'])}"
    _write(parsed, f"{_PATH}/{old['ID']}", {} if parsed["no-merge"] else old, failure)


@command(_ID, *NAMESPACED_FLAGS)
def delete(parsed: Parsed) -> None:
    """Deletes a binding rule. Tokens of earlier logins keep their permissions.

    $ proconsul acl binding-rule delete -id 43cb72df
    """
    s.delete(connect(parsed), "binding rule", _id(parsed))
