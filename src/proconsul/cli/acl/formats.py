"""Prints the objects of the ACL system as Consul's commands do."""

import json
from collections.abc import Iterator, Sequence
from datetime import datetime
from typing import Any

from proconsul.cli.command import out, wants_json
from proconsul.client.model import Model, to_json
from proconsul.client.models import (
    ACLAuthMethod,
    ACLAuthMethodListStub,
    ACLBindingRule,
    ACLLink,
    ACLPolicy,
    ACLPolicyListStub,
    ACLRole,
    ACLTemplatedPolicy,
    ACLTemplateVariables,
    ACLToken,
    ACLTokenListStub,
    BootstrapToken,
    ExpandedToken,
)
from proconsul.config.goflags import Parsed

type AnyToken = ACLToken | ACLTokenListStub | BootstrapToken | ExpandedToken
type AnyPolicy = ACLPolicy | ACLPolicyListStub


def show(parsed: Parsed, value: Any, pretty: str) -> None:
    """Prints the value as JSON or `pretty`, as -format says. Empty text is not printed."""
    if text := as_json(value) if wants_json(parsed) else pretty:
        out(text)


def as_json(value: Any) -> str:
    """Returns JSON with the indentation and the escapes of Go."""
    text = json.dumps(to_json(value), indent=4, ensure_ascii=False)
    for plain, escaped in (("<", "\\u003c"), (">", "\\u003e"), ("&", "\\u0026")):
        text = text.replace(plain, escaped)
    return text


def in_order(model: Model, fields: Sequence[str]) -> dict[str, Any]:
    """Returns these fields of the JSON, in their order. Those marked with `!` are added if missing."""
    document = model.raw
    ordered = {}
    for field in fields:
        name = field.removesuffix("!")
        if field.endswith("!") or name in document:
            ordered[name] = document.get(name)
    return ordered


def namespace_of(model: Model) -> str:
    """Returns the namespace, which only Consul Enterprise reports."""
    return model.raw.get("Namespace") or ""


def named_lines(named: AnyPolicy | ACLRole, indent: str) -> str:
    """Returns the first lines of a policy or role. In lists, which are indented, the name is the title."""
    if indent:
        text = f"{named.name}:\n{indent}ID:           {named.id}\n"
    else:
        text = f"ID:           {named.id}\nName:         {named.name}\n"
    if namespace := namespace_of(named):
        text += f"{indent}Namespace:    {namespace}\n"
    return f"{text}{indent}Description:  {named.description}\n"


def meta_lines(stored: AnyToken | AnyPolicy | ACLRole, width: int, indent: str = "") -> str:
    """Returns the lines of the hash and the indexes. Their names fill `width` characters."""
    return f"{indent}{'Hash:':{width}}{stored.hash.hex()}\n" + index_lines(stored, width, indent)


def index_lines(
    stored: AnyToken | AnyPolicy | ACLRole | ACLAuthMethod | ACLAuthMethodListStub | ACLBindingRule,
    width: int,
    indent: str = "",
) -> str:
    """Returns the lines of the indexes. Their names fill `width` characters."""
    return (
        f"{indent}{'Create Index:':{width}}{stored.create_index}\n"
        f"{indent}{'Modify Index:':{width}}{stored.modify_index}\n"
    )


def grant_lines(owner: AnyToken | ACLRole, indent: str = "", roles: Sequence[ACLLink] = ()) -> str:
    """Returns the lines of the policies and identities of a token or role, and of a token's `roles`."""
    sections = {
        "Policies": [f"{link.id} - {link.name}" for link in owner.policies],
        "Roles": [f"{link.id} - {link.name}" for link in roles],
        "Service Identities": [
            f"{identity.service_name} (Datacenters: {', '.join(identity.datacenters) or 'all'})"
            for identity in owner.service_identities
        ],
        "Node Identities": [
            f"{identity.node_name} (Datacenter: {identity.datacenter})"
            for identity in owner.node_identities
        ],
        "Templated Policies": list(_template_lines(owner.templated_policies)),
    }
    return "".join(
        f"{indent}{title}:\n" + "".join(f"{indent}   {line}\n" for line in lines)
        for title, lines in sections.items()
        if lines
    )


def template_name(variables: ACLTemplateVariables | None) -> str:
    """Returns the variable `name` of a templated policy, in any spelling, or ""."""
    given = variables.raw if variables else {}
    return next((value for key, value in given.items() if key.lower() == "name"), "")


def _template_lines(policies: Sequence[ACLTemplatedPolicy]) -> Iterator[str]:
    for policy in policies:
        yield policy.template_name
        if name := template_name(policy.template_variables):
            yield f"   Name: {name}"
        yield f"   Datacenters: {', '.join(policy.datacenters) or 'all'}"


def go_time(text: str) -> str:
    """Returns an RFC 3339 time as Go prints it: `2006-01-02 15:04:05.999 +0000 UTC`."""
    whole, dot, rest = text.partition(".")
    digits = rest[: len(rest) - len(rest.lstrip("0123456789"))] if dot else ""
    zone = rest[len(digits) :] if dot else ""
    moment = datetime.fromisoformat(whole + zone)
    fraction = f".{digits.rstrip('0')}" if digits.rstrip("0") else ""
    shown = moment.isoformat(" ")
    offset = shown[19:].replace(":", "")
    return f"{shown[:19]}{fraction} {offset} {offset if moment.utcoffset() else 'UTC'}"
