"""The flags that the `acl` commands share, and how they select and link tokens, policies and roles."""

import json
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Literal

from proconsul.cli import arrival
from proconsul.cli.command import out
from proconsul.client import ApiCall, Client
from proconsul.client.models import (
    ACLLink,
    ACLNodeIdentity,
    ACLServiceIdentity,
    ACLToken,
)
from proconsul.config.goflags import Flag, Parsed, bool_flag, string_flag, strings_flag
from proconsul.util import defaults
from proconsul.util.command_errors import CommandError, UsageError, error_prefix
from proconsul.util.goquote import go_quote
lazy from proconsul.domain.errors import AclNotFoundError

type LinkKind = Literal["policy", "role"]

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


def _complete_id(prefix: str, noun: str, list_ids: Callable[[], list[str]]) -> str:
    if len(prefix) == _ID_LENGTH:
        return prefix
    found = [whole for whole in list_ids() if whole.startswith(prefix)]
    if len(found) > 1:
        raise CommandError(f"Partial {noun} ID is not unique")
    if not found:
        raise CommandError(f"No such {noun} ID with prefix: {prefix}")
    return found[0]


def token_id(client: Client, prefix: str) -> str:
    """Returns the only accessor that begins with `prefix`. Raises CommandError."""
    if prefix == "anonymous":
        return defaults.TOKEN_ANONYMOUS_ID
    return _complete_id(
        prefix, "token", lambda: [token.accessor_id for token in client.acl.tokens()]
    )


def policy_id(client: Client, prefix: str) -> str:
    """Returns the only policy ID that begins with `prefix`. Raises CommandError."""
    if prefix == "global-management":
        return POLICY_MANAGEMENT_ID
    if prefix == "builtin/global-read-only":
        return id_by_name(client, prefix, "policy")
    return _complete_id(prefix, "policy", lambda: [policy.id for policy in client.acl.policies()])


def role_id(client: Client, prefix: str) -> str:
    """Returns the only role ID that begins with `prefix`. Raises CommandError."""
    return _complete_id(prefix, "role", lambda: [role.id for role in client.acl.roles()])


def rule_id(client: Client, prefix: str) -> str:
    """Returns the only binding rule's ID that begins with `prefix`. Raises CommandError."""
    return _complete_id(prefix, "rule", lambda: [rule.id for rule in client.acl.binding_rules()])


def selected_id(client: Client, parsed: Parsed, kind: LinkKind) -> str:
    """Returns the ID of the policy or role that -id or -name selects. Raises CommandError."""
    with error_prefix(f"Error determining {kind} ID"):
        if parsed["id"]:
            return (policy_id if kind == "policy" else role_id)(client, parsed["id"])
        return id_by_name(client, parsed["name"], kind)


def id_by_name(client: Client, name: str, kind: LinkKind) -> str:
    """Returns the ID of the policy or role with exactly this name. Raises CommandError."""
    for candidate in client.acl.policies() if kind == "policy" else client.acl.roles():
        if candidate.name == name:
            return candidate.id
    raise CommandError(f"No such {kind} with name {name}")


def links(client: Client, parsed: Parsed, kind: LinkKind) -> list[ACLLink]:
    """Returns the links that the flags give by name or by the prefix of an ID. Raises CommandError."""
    complete = policy_id if kind == "policy" else role_id
    found = [ACLLink(name=name) for name in parsed[f"{kind}-name"]]
    for prefix in parsed[f"{kind}-id"]:
        with error_prefix(f"Error resolving {kind} ID {prefix}"):
            found.append(ACLLink(id=complete(client, prefix)))
    return found


def merged_links(present: Sequence[ACLLink], added: Sequence[ACLLink]) -> list[ACLLink]:
    """Returns the present links, and the added ones that are not among them."""
    merged = list(present)
    for link in added:
        if not any(known.id == link.id if link.id else known.name == link.name for known in merged):
            merged.append(link)
    return merged


def service_identities(parsed: Parsed) -> list[ACLServiceIdentity]:
    """Returns the service identities that the flags give. Raises CommandError."""
    found = []
    for text in parsed["service-identity"]:
        name, colon, datacenters = text.partition(":")
        if ":" in datacenters:
            raise CommandError(f"Malformed -service-identity argument: {json.dumps(text)}")
        identity = ACLServiceIdentity(service_name=name)
        if colon:
            identity.datacenters = datacenters.split(",")
        found.append(identity)
    return found


def node_identities(parsed: Parsed) -> list[ACLNodeIdentity]:
    """Returns the node identities that the flags give. Raises CommandError."""
    found = []
    for text in parsed["node-identity"]:
        name, colon, datacenter = text.partition(":")
        if not colon or ":" in datacenter:
            raise CommandError(f"Malformed -node-identity argument: {json.dumps(text)}")
        found.append(ACLNodeIdentity(node_name=name, datacenter=datacenter))
    return found


def merged_services(
    present: Sequence[ACLServiceIdentity], added: Sequence[ACLServiceIdentity]
) -> list[ACLServiceIdentity]:
    """Returns all service identities. An added one replaces a present one with the same name."""
    return list({identity.service_name: identity for identity in (*present, *added)}.values())


def merged_nodes(
    present: Sequence[ACLNodeIdentity], added: Sequence[ACLNodeIdentity]
) -> list[ACLNodeIdentity]:
    """Returns all node identities, each once."""
    return list({(node.node_name, node.datacenter): node for node in (*present, *added)}.values())


def attempt[T](client: Client, call: ApiCall[T], failure: str) -> T:
    """Returns the result of the call. Raises a CommandError whose message begins with `failure`."""
    with error_prefix(failure):
        return client.execute(call)


def kind_of_token(parsed: Parsed, client: Client, read: ApiCall[ACLToken]) -> str | None:
    """Returns what `-wait` has to wait for after a token's deletion, or None for a local token."""
    if arrival.is_demanded(parsed):
        with suppress(AclNotFoundError):  # A global token may not have reached this datacenter.
            if client.execute(read).local:
                return None
    return arrival.TOKENS


def delete(method: Callable[[str], bool], noun: str, identifier: str) -> None:
    """Deletes an object with a method of the client, and reports that. Raises CommandError."""
    shown = go_quote(identifier)
    with error_prefix(f"Error deleting {noun} {shown}"):
        method(identifier)
    out(f"{noun.capitalize()} {shown} deleted successfully")
