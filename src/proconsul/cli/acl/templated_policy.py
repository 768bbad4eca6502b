"""`acl templated-policy list`, `read` and `preview`, and the flags that give such policies."""

from typing import Any

from proconsul.cli.acl import formats
from proconsul.cli.acl import support as s
from proconsul.cli.command import FORMAT_FLAG, NAMESPACED_FLAGS, command, connect, load_file
from proconsul.client import calls
from proconsul.client.models import (
    ACLRole,
    ACLTemplatedPolicy,
    ACLTemplateVariables,
    ACLToken,
)
from proconsul.config.goflags import Flag, Parsed, bool_flag, string_flag, strings_flag
from proconsul.util.command_errors import CommandError, UsageError, error_prefix
from proconsul.util.goquote import go_quote
lazy from proconsul.config.errors import SettingError
lazy from proconsul.config.sources import parse_object

VAR_FLAG = strings_flag("var", "A variable of the templated policy, as name:VALUE")
_NAME = string_flag("name", "The name of the templated policy")
_SHOWN = (FORMAT_FLAG, *NAMESPACED_FLAGS)


def flags(prefix: str = "", purpose: str = "to use") -> tuple[Flag, Flag]:
    """Returns the flags that give templated policies by name and by file."""
    return (
        string_flag(f"{prefix}templated-policy", f"The name of a templated policy {purpose}"),
        string_flag(f"{prefix}templated-policy-file", f"A file with templated policies {purpose}"),
    )


UPDATE_FLAGS = (
    *flags("append-", "to add"),
    *flags("replace-", "to use instead of the present ones"),
    VAR_FLAG,
)


def given(parsed: Parsed, prefix: str = "") -> list[ACLTemplatedPolicy]:
    """Returns the templated policies that the `flags` with this prefix give. Raises CommandError."""
    flag = f"{prefix}templated-policy"
    if not prefix and parsed[flag] and parsed[f"{flag}-file"]:
        raise CommandError(f"Cannot combine -{flag} with -{flag}-file: put all of them in the file")
    return _policies(parsed[flag], parsed["var"], parsed[f"{flag}-file"])


def updated(parsed: Parsed, present: list[ACLTemplatedPolicy]) -> list[ACLTemplatedPolicy]:
    """Returns the templated policies of a token or role after `UPDATE_FLAGS`. Raises CommandError."""
    if not any(name.startswith("replace-templated") for name in parsed.given):
        return [*present, *given(parsed, "append-")]
    if any(name.startswith("append-templated") for name in parsed.given):
        raise CommandError("Cannot combine -append-templated-policy with -replace-templated-policy")
    return given(parsed, "replace-")


def attach(owner: ACLToken | ACLRole, policies: list[ACLTemplatedPolicy]) -> None:
    """Sets the field, unless it stays empty, because agents of Consul 1.8 refuse it."""
    if policies or owner.templated_policies:
        owner.templated_policies = policies


def _policies(name: str, variables: list[str], path: str) -> list[ACLTemplatedPolicy]:
    if variables and not name:
        raise CommandError("-var needs the name of a templated policy")
    if not all(":" in text for text in variables):
        raise CommandError("Malformed -var argument: write name:VALUE")
    found = [(name, dict(text.split(":", 1) for text in variables))] if name else []
    return [
        ACLTemplatedPolicy(
            template_name=template,
            template_variables=ACLTemplateVariables.from_raw(values) if values else None,
        )
        for template, values in found + (_read_file(path) if path else [])
    ]


def _read_file(path: str) -> list[tuple[str, Any]]:
    """Reads blocks such as `TemplatedPolicy "builtin/service" { Name = "web" }`, as HCL or JSON."""
    malformed = CommandError(
        f'{path} must have only blocks like TemplatedPolicy "builtin/dns" {{}}'
    )

    def blocks(value: Any) -> list[dict[str, Any]]:
        items = value if isinstance(value, list) else [value]
        if not all(isinstance(item, dict) for item in items):
            raise malformed
        return items or [{}]

    def refuse(key: str) -> None:
        raise CommandError(f'{path} has "{key}" twice in one object: make its values a list')

    text = load_file(path)
    with error_prefix("Failed to read the templated policies", SettingError):
        root = parse_object(text, "hcl", path, refuse)
    if [key.lower().replace("_", "") for key in root] != ["templatedpolicy"]:
        raise malformed
    found = [
        (name, variables)
        for block in blocks(*root.values())
        for name, uses in block.items()
        for variables in blocks(uses)
    ]
    if not found:
        raise malformed
    return found


@command(*_SHOWN)
def list_all(parsed: Parsed) -> None:
    """Lists the names of the templated policies.

    $ proconsul acl templated-policy list
    """
    with error_prefix("Failed to retrieve the templated policies list"):
        policies = connect(parsed).acl.templated_policies()
    formats.show(parsed, policies, "\n".join(sorted(policies)))


@command(_NAME, bool_flag("meta", "Show the schema and the rules"), *_SHOWN)
def read(parsed: Parsed) -> None:
    """Shows the purpose and the variables of a templated policy.

    $ proconsul acl templated-policy read -name builtin/dns -meta
    """
    s.require_flags(parsed, "name")
    with error_prefix(f"Error reading templated policy {go_quote(parsed['name'])}"):
        policy = connect(parsed).acl.templated_policy(parsed["name"])
    text = f"Name:            {policy.template_name}\nDescription:     {policy.description}\n"
    text += f"Input variables: {'name' if policy.schema else 'None'}\n"
    if parsed["meta"]:
        text += f"Schema:\n{policy.schema}\nRaw Template:\n{policy.template.strip()}\n"
    formats.show(parsed, policy, text)


@command(_NAME, VAR_FLAG, string_flag("file", "A file with one templated policy"), *_SHOWN)
def preview(parsed: Parsed) -> None:
    """Shows the rules of a templated policy with these variables.

    $ proconsul acl templated-policy preview -name builtin/service -var name:web
    """
    found = _policies(parsed["name"], parsed["var"], parsed["file"])
    if len(found) != 1:
        raise UsageError("Give exactly one templated policy, with -name or -file")
    wanted = found[0]
    call = calls.acl.preview_templated_policy(wanted.template_name, body=wanted.template_variables)
    policy = s.attempt(connect(parsed), call, "Failed to generate the templated policy preview")
    formats.show(parsed, policy, f"{formats.named_lines(policy, '')}Rules:\n{policy.rules.strip()}")
