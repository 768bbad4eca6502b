"""`migrate check` names the tokens, roles and binding rules whose meaning would change."""

from typing import Any

import pytest

from proconsul.domain.acl import types as t
from proconsul.domain.acl.templates import TEMPLATES
from proconsul.migration.access import check_access
from proconsul.migration.findings import ClusterMember, Findings
from proconsul.state.table import AUTH_METHODS, BINDING_RULES, POLICIES, ROLES, TOKENS
from tests.support.issuer_support import Issuer

DNS = "builtin/dns"
OUR_RULES = {name: template.rules for name, template in TEMPLATES.items()}
CONFIG = Issuer().config() | {"ClaimMappings": {"sub": "name"}}
_TABLES: dict[type, Any] = {
    t.ACLAuthMethod: AUTH_METHODS,
    t.ACLBindingRule: BINDING_RULES,
    t.ACLPolicy: POLICIES,
    t.ACLRole: ROLES,
    t.ACLToken: TOKENS,
}


def _findings(*rows: Any, version: str = "1.16.4", **fields: Any) -> Findings:
    findings = Findings([ClusterMember("s", version, "server")], **fields)
    for number, row in enumerate((t.ACLAuthMethod(name="M", type="jwt", config=CONFIG), *rows)):
        findings.store.tables.rows.setdefault(_TABLES[type(row)].record, {})[str(number)] = row
    check_access(findings)
    return findings


def _token(template: str) -> t.ACLToken:
    policies = [t.ACLTemplatedPolicy(template)]
    return t.ACLToken(accessor_id="a", secret_id="secret", templated_policies=policies)


def _rule(bind_type: str, name: str) -> t.ACLBindingRule:
    return t.ACLBindingRule(id="b", auth_method="m", bind_type=bind_type, bind_name=name)


USERS = (
    _token(DNS),
    t.ACLRole(name="r", templated_policies=[t.ACLTemplatedPolicy(DNS)]),
    _rule("templated-policy", DNS),
    t.ACLRole(name="other", templated_policies=[t.ACLTemplatedPolicy("builtin/nomad-client")]),
)


@pytest.mark.parametrize(
    ("rules", "change"),
    [
        (OUR_RULES[DNS] + ' mesh = "write"', "lose mesh:write of"),
        (
            'query_prefix "" { policy = "read" } node_prefix "" { policy = "read" }',
            'gain service_prefix:read on "" by',
        ),
    ],
)
def test_a_template_with_other_rules_in_consul_is_an_obstacle_for_its_users(
    rules: str, change: str
) -> None:
    assert _findings(*USERS, templates=OUR_RULES | {DNS: rules}).obstacles == [
        f"binding rule b, role/r, token/a would {change} the template {DNS}: use a policy instead"
    ]


def test_the_layout_of_a_template_does_not_count() -> None:
    rules = " ".join(f'{noun}_prefix "" {{policy="read"}}' for noun in ("query", "service", "node"))
    assert _findings(*USERS, templates=OUR_RULES | {DNS: rules}).verdict == "safe"


def test_identities_follow_their_template() -> None:
    token = t.ACLToken(accessor_id="a", service_identities=[t.ACLServiceIdentity("web")])
    templates = {"builtin/service": OUR_RULES["builtin/service"] + ' mesh = "read"'}
    (obstacle,) = _findings(token, _rule("service", "web"), templates=templates).obstacles
    assert obstacle.startswith("binding rule b, token/a would lose mesh:read")


@pytest.mark.parametrize(("version", "warns"), [("1.16.4", False), ("1.20.1", True)])
def test_a_snapshot_cannot_show_the_templates_of_an_untested_version(
    version: str, warns: bool
) -> None:
    assert (DNS in str(_findings(*USERS, version=version).warnings)) == warns


@pytest.mark.parametrize(
    ("row", "message"),
    [
        (_token("builtin/workload-identity"), "token/a would lose a template"),
        (_token("builtin/service"), "name is required"),
        (_rule("templated-policy", "builtin/workload-identity"), "binding rule b would fail"),
        (_rule("service", '${"web"}'), "binding rule b would fail"),
        (t.ACLPolicy(name="p", rules='key "a" { policy = "novel" }'), "policy/p would fail"),
    ],
)
def test_a_row_that_we_could_not_resolve_is_an_obstacle(row: Any, message: str) -> None:
    (obstacle,) = _findings(row).obstacles
    assert message in obstacle
    assert "secret" not in obstacle


def test_claims_may_choose_names_and_templates() -> None:
    rules = (
        _rule("service", "web-${value.name}"),
        _rule("templated-policy", "builtin/${value.name}"),
    )
    assert _findings(*rules).verdict == "safe"


@pytest.mark.parametrize(("name", "warns"), [("${value.name}", False), ("${novel}", True)])
def test_a_format_of_token_names_that_we_could_not_fill_gets_a_warning(
    name: str, warns: bool
) -> None:
    method = t.ACLAuthMethod(name="n", type="jwt", config=CONFIG, token_name_format=name)
    assert ("would have no name" in str(_findings(method).warnings)) == warns
