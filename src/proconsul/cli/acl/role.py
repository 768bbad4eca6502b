"""`acl role create`, `read`, `update`, `delete` and `list` (command/acl/role)."""

from proconsul.cli import arrival
from proconsul.cli.acl import formats, templated_policy
from proconsul.cli.acl import support as s
from proconsul.cli.check_and_set import check_and_set
from proconsul.cli.command import FORMAT_FLAG, NAMESPACED_FLAGS, command, connect
from proconsul.cli.mesh.primary import in_primary
from proconsul.client import ApiCall, Client, calls
from proconsul.client.models import (
    ACLRole,
)
from proconsul.config.goflags import Parsed, string_flag
from proconsul.util.command_errors import CommandError, UsageError
from proconsul.util.goquote import go_quote

_FIELDS = (
    "ID", "Name", "Description", "Policies", "ServiceIdentities", "NodeIdentities", "TemplatedPolicies",
    "Hash!", "CreateIndex", "ModifyIndex", "Namespace",
)  # fmt: skip
_ID = s.id_flag("role", "ID")
_NAME = string_flag("name", "The name of the role.")
_DESCRIPTION = string_flag("description", "A description of the role")
_SHOWN = (s.meta_flag("role"), FORMAT_FLAG, *NAMESPACED_FLAGS)
_CONTENT = (_NAME, _DESCRIPTION, *s.link_flags("role", roles=False), arrival.WAIT_FLAG, *_SHOWN)


def _pretty(role: ACLRole, *, meta: bool, indent: str = "") -> str:
    text = formats.named_lines(role, indent) + (
        formats.meta_lines(role, 14, indent) if meta else ""
    )
    return text + formats.grant_lines(role, indent)


def _show(parsed: Parsed, role: ACLRole) -> None:
    formats.show(parsed, formats.in_order(role, _FIELDS), _pretty(role, meta=parsed["meta"]))


def _from_flags(client: Client, parsed: Parsed) -> ACLRole:
    return ACLRole(
        name=parsed["name"],
        description=parsed["description"],
        policies=s.links(client, parsed, "policy"),
        service_identities=s.service_identities(parsed),
        node_identities=s.node_identities(parsed),
    )


@command(
    *templated_policy.flags(), templated_policy.VAR_FLAG, *_CONTENT, usage="-name NAME [options]"
)
def create(parsed: Parsed) -> int:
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
    role = _from_flags(client, parsed)
    templated_policy.attach(role, templated)
    _show(parsed, s.attempt(client, calls.acl.create_role(body=role), "Failed to create new role"))
    return arrival.await_on_request(parsed, client, arrival.ROLES)


@command(_ID, _NAME, *_SHOWN, usage="[options] ROLE")
def read(parsed: Parsed) -> None:
    """Shows a role. It is found by its ID, of which the beginning is enough, or by its
    name.

    $ proconsul acl role read -name on-call
    """
    client = connect(parsed)
    if parsed["id"]:
        role_id = s.selected_id(client, parsed, "role")
        shown = go_quote(role_id)
        call = calls.acl.role(role_id)
        how = "ID"
    elif parsed["name"]:
        shown = go_quote(parsed["name"])
        call = calls.acl.role_by_name(parsed["name"])
        how = "name"
    else:
        raise CommandError("Must specify either the -id or -name parameters")
    role = s.attempt(client, call, f"Error reading role {shown}")
    if role is None:
        raise CommandError(f"Role not found with {how} {shown}")
    _show(parsed, role)


@command(_ID, s.no_merge_flag("role"), *templated_policy.UPDATE_FLAGS, *_CONTENT)
def update(parsed: Parsed) -> int:
    """Changes a role. What is given is added to its policies and identities, unless
    -no-merge is set: then it replaces them.

    $ proconsul acl role update -id 57147d87 -policy-name backup
    $ proconsul acl role update -id 57147d87 -no-merge -name on-call -policy-name backup
    """
    if not parsed["id"]:
        raise CommandError("Cannot update a role without specifying the -id parameter")
    client = connect(parsed)
    primary = in_primary(client)
    role_id = s.selected_id(primary, parsed, "role")
    shown = go_quote(role_id)

    def prepare() -> ApiCall[ACLRole]:
        role = _from_flags(primary, parsed)
        old = s.attempt(primary, calls.acl.role(role_id), "Error when retrieving current role")
        if old is None:
            raise CommandError(f"Role not found with ID {shown}")
        if not parsed["no-merge"]:
            _merge(old, role)
        templated = [] if parsed["no-merge"] else old.templated_policies
        templated_policy.attach(role, templated_policy.updated(parsed, templated))
        return calls.acl.update_role(role_id, cas=old.modify_index, id=role_id, body=role)

    _show(parsed, check_and_set(client, prepare, f"Error updating role {shown}"))
    return arrival.await_on_request(parsed, client, arrival.ROLES)


def _merge(old: ACLRole, role: ACLRole) -> None:
    role.name = role.name or old.name
    role.description = role.description or old.description
    role.policies = s.merged_links(old.policies, role.policies)
    role.service_identities = s.merged_services(old.service_identities, role.service_identities)
    role.node_identities = s.merged_nodes(old.node_identities, role.node_identities)


@command(_ID, _NAME, arrival.WAIT_FLAG, *NAMESPACED_FLAGS, usage="[options] -id ROLE")
def delete(parsed: Parsed) -> int:
    """Deletes a role. Tokens that are linked to it lose what it allowed.

    $ proconsul acl role delete -name on-call
    """
    if not parsed["id"] and not parsed["name"]:
        raise CommandError("Must specify the -id or -name parameters")
    client = connect(parsed)
    s.delete(client.acl.delete_role, "role", s.selected_id(client, parsed, "role"))
    return arrival.await_on_request(parsed, client, arrival.ROLES)


@command(*_SHOWN)
def list_all(parsed: Parsed) -> None:
    """Lists the roles.

    $ proconsul acl role list
    """
    roles = s.attempt(connect(parsed), calls.acl.roles(), "Failed to retrieve the role list")
    shown = "".join(_pretty(role, meta=parsed["meta"], indent="   ") for role in roles)
    formats.show(parsed, [formats.in_order(role, _FIELDS) for role in roles], shown)
