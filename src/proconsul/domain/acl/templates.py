"""Templated policies (Consul 1.17): built-in rules that tokens and roles use without a stored policy."""

import hashlib
import re
from typing import NamedTuple

from proconsul.domain.acl.types import IDENTITY_NAME, ACLPolicy, ACLTemplatedPolicy
from proconsul.domain.errors import DomainError
from proconsul.util.goquote import go_quote

SERVICE_TEMPLATE = "builtin/service"
NODE_TEMPLATE = "builtin/node"
NOMAD_SERVER_TEMPLATE = "builtin/nomad-server"
_GATEWAY_TEMPLATE = "builtin/api-gateway"
_LITERAL_NAME = re.compile(r"[\w .:@/-]+")
"""Such a name means itself between the quotes of a rule."""
_NAME = "{{.Name}}"
_NAME_SCHEMA = (
    '{"type": "object", "properties": {"name": {"type": "string", "minLength": 1}},'
    ' "required": ["name"]}'
)


class Template(NamedTuple):
    """Rules that may contain the variable `name`."""

    description: str
    rules: str

    @property
    def schema(self) -> str:
        """The JSON schema of the variables; "" if there are none."""
        return _NAME_SCHEMA if _NAME in self.rules else ""

    def render(self, name: str) -> str:
        """Returns the rules for a name, which must already be validated."""
        return self.rules.replace(_NAME, name)


def _write(resource: str, name: str) -> str:
    return f'\n{resource} "{name}" {{\n\tpolicy = "write"\n}}'


def _read_all(*resources: str) -> str:
    return "".join(f'\n{resource}_prefix "" {{\n\tpolicy = "read"\n}}' for resource in resources)


TEMPLATES = {
    _GATEWAY_TEMPLATE: Template(
        "Permissions for an API gateway.",
        '\nmesh = "read"' + _read_all("node", "service") + _write("service", _NAME),
    ),
    "builtin/dns": Template(
        "Permissions to answer DNS queries.", _read_all("node", "service", "query")
    ),
    NODE_TEMPLATE: Template(
        "Permissions for the agent of a node.", _write("node", _NAME) + _read_all("service")
    ),
    "builtin/nomad-client": Template(
        "Permissions for a Nomad client.",
        _read_all("agent", "node") + _write("service_prefix", "") + _read_all("key"),
    ),
    NOMAD_SERVER_TEMPLATE: Template(
        "Permissions for a Nomad server.",
        '\nacl = "write"' + _read_all("agent", "node") + _write("service_prefix", ""),
    ),
    SERVICE_TEMPLATE: Template(
        "Permissions to register a service and its sidecar, and to discover other services.",
        _write("service", _NAME)
        + _write("service", f"{_NAME}-sidecar-proxy")
        + _read_all("service", "node"),
    ),
}


def find_template(name: str) -> Template:
    """Returns a template. Raises `DomainError`."""
    if name not in TEMPLATES:
        raise DomainError(
            f"Invalid templated policy Name: {go_quote(name[:300])}. Use one of {', '.join(TEMPLATES)}"
        )
    return TEMPLATES[name]


def check_template(policy: ACLTemplatedPolicy) -> None:
    """Raises `DomainError` unless the template exists and has exactly the variables that it needs."""
    needs_name = find_template(policy.template_name).schema
    prefix = f"validation error for templated policy {go_quote(policy.template_name)}"
    if not needs_name and policy.name:
        raise DomainError(f"{prefix}: it has no variables, so remove the name")
    if needs_name and not IDENTITY_NAME.fullmatch(policy.name):
        raise DomainError(
            f"{prefix}: name is required, and may contain only lowercase letters, digits, '-' and '_'"
        )


def render_template(policy: ACLTemplatedPolicy) -> ACLPolicy:
    """Returns the policy that a templated policy stands for. Raises `DomainError`.

    Consul stores more than `check_template` accepts: a name that no rule uses, and any name of a gateway.
    """
    template = find_template(policy.template_name)
    is_gateway = policy.template_name == _GATEWAY_TEMPLATE and _LITERAL_NAME.fullmatch(policy.name)
    if template.schema and not is_gateway:
        check_template(policy)
    rules = template.render(policy.name)
    return ACLPolicy(
        id=hashlib.blake2b(rules.encode(), digest_size=16).hexdigest(),
        name=f"synthetic-policy-{policy.template_name}-{policy.name}".removesuffix("-"),
        description=f"synthetic policy generated from templated policy: {policy.template_name}",
        rules=rules,
        datacenters=policy.datacenters,
    )
