"""`acl role create`, `read`, `update`, `delete` and `list` (command/acl/role)."""

from __future__ import annotations

from proconsul.cli.acl import support as s
from proconsul.cli.acl import templated_policy
from proconsul.cli.command import FORMAT_FLAG, NAMESPACED_FLAGS, command, connect
from proconsul.config.goflags import Parsed, string_flag
from proconsul.util.command_errors import CommandError, UsageError
from proconsul.util.goquote import go_quote

_FIELDS = (
    "ID", "Name", "Description", "Policies", "ServiceIdentities", "NodeIdentities", "TemplatedPolicies",
    "Hash!", "CreateIndex", "ModifyIndex", "Namespace",
)  # fmt: skip
_LIST = "/v1/acl/roles"
_PATH = "/v1/acl/role"
_ID = s.id_flag("role", "ID")
_NAME = string_flag("name", "The name of the role.")
_DESCRIPTION = string_flag("description", "A description of the role")
_SHOWN = (s.meta_flag("role"), FORMAT_FLAG, *NAMESPACED_FLAGS)
_CONTENT = (_NAME, _DESCRIPTION, *s.link_flags("role", roles=False), *_SHOWN)


def _pretty(row: s.AclRow, *, meta: bool, indent: str = "") -> str:
    text = s.named_lines(row, indent) + (s.meta_lines(row, 14, indent) if meta else "")
    return text + s.grant_lines(row, indent)


def _show(parsed: Parsed, row: s.AclRow) -> None:
    s.show(parsed, s.in_order(row, _FIELDS), _pretty(row, meta=parsed["meta"]))


@command(
    *templated_policy.flags(), templated_policy.VAR_FLAG, *_CONTENT, usage="-name NAME [options]"
)
def create(parsed: Parsed) -> None:
    """Creates a role: a set of policies and identities that tokens can be linked to.

    $ proconsul acl role create -name on-call -policy-name operators -policy-name web-config

    A service identity allows what an instance of the service and its proxy need:

    $ proconsul acl role create -name shop -service-identity web -service-identity db:dc1,dc2
    """
    if not parsed["name"]:
        raise UsageError("Missing require '-name' flag")
    templated = templated_policy.given(parsed)
    if not templated and not any(
        parsed[flag] for flag in ("policy-name", "policy-id", "service-identity", "node-identity")
    ):
        raise CommandError(
            "Cannot create a role without specifying -policy-name, -policy-id, -service-identity,"
            " or -node-identity at least once"
        )
    client = connect(parsed)
    role = {
        "Name": parsed["name"],
        "Description": parsed["description"],
        "Policies": s.links(client, parsed, "policy"),
        "ServiceIdentities": s.service_identities(parsed),
        "NodeIdentities": s.node_identities(parsed),
    }
    templated_policy.attach(role, templated)
    _show(parsed, s.write(client, _PATH, role, "Failed to create new role"))


@command(_ID, _NAME, *_SHOWN, usage="[options] ROLE")
def read(parsed: Parsed) -> None:
    """Shows a role. It is found by its ID, of which the beginning is enough, or by its
    name.

    $ proconsul acl role read -name on-call
    """
    client = connect(parsed)
    if parsed["id"]:
        role_id = s.selected_id(client, parsed, "role", _LIST)
        shown = go_quote(role_id)
        path = f"{_PATH}/{role_id}"
        how = "ID"
    elif parsed["name"]:
        shown = go_quote(parsed["name"])
        path = f"{_PATH}/name/{parsed['name']}"
        how = "name"
    else:
        raise CommandError("Must specify either the -id or -name parameters")
    row = s.attempt(f"Error reading role {shown}", lambda: client.get_or_none(path))
    if row is None:
        raise CommandError(f"Role not found with {how} {shown}")
    _show(parsed, row)


@command(_ID, s.no_merge_flag("role"), *templated_policy.UPDATE_FLAGS, *_CONTENT)
def update(parsed: Parsed) -> None:
    """Changes a role. What is given is added to its policies and identities, unless
    -no-merge is set: then it replaces them.

    $ proconsul acl role update -id 57147d87 -policy-name backup
    $ proconsul acl role update -id 57147d87 -no-merge -name on-call -policy-name backup
    """
    if not parsed["id"]:
        raise CommandError("Cannot update a role without specifying the -id parameter")
    client = connect(parsed)
    role_id = s.selected_id(client, parsed, "role", _LIST)
    services = s.service_identities(parsed)
    nodes = s.node_identities(parsed)
    path = f"{_PATH}/{role_id}"
    shown = go_quote(role_id)
    old = s.attempt("Error when retrieving current role", lambda: client.get_or_none(path))
    if old is None:
        raise CommandError(f"Role not found with ID {shown}")
    role = {
        "ID": role_id,
        "Name": parsed["name"],
        "Description": parsed["description"],
        "Policies": s.links(client, parsed, "policy"),
        "ServiceIdentities": services,
        "NodeIdentities": nodes,
    }
    if not parsed["no-merge"]:
        role |= {
            "Name": parsed["name"] or old["Name"],
            "Description": parsed["description"] or old["Description"],
            "Policies": s.merged_links(old.get("Policies"), role["Policies"]),
            "ServiceIdentities": s.merged_services(old.get("ServiceIdentities"), services),
            "NodeIdentities": s.merged_nodes(old.get("NodeIdentities"), nodes),
        }
    templated_policy.attach(
        role, templated_policy.updated(parsed, {} if parsed["no-merge"] else old)
    )
    _show(parsed, s.write(client, path, role, f"Error updating role {shown}"))


@command(_ID, _NAME, *NAMESPACED_FLAGS, usage="[options] -id ROLE")
def delete(parsed: Parsed) -> None:
    """Deletes a role. Tokens that are linked to it lose what it allowed.

    $ proconsul acl role delete -name on-call
    """
    if not parsed["id"] and not parsed["name"]:
        raise CommandError("Must specify the -id or -name parameters")
    client = connect(parsed)
    s.delete(client, "role", s.selected_id(client, parsed, "role", _LIST))


@command(*_SHOWN)
def list_all(parsed: Parsed) -> None:
    """Lists the roles.

    $ proconsul acl role list
    """
    rows = s.list_rows(parsed, "role", _LIST)
    shown = "".join(_pretty(row, meta=parsed["meta"], indent="   ") for row in rows)
    s.show(parsed, [s.in_order(row, _FIELDS) for row in rows], shown)
