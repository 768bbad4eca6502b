"""Which rule decides (acl/policy_authorizer_test.go)."""

import inspect

import pytest

from proconsul.domain.acl.authorizer import (
    EVERYTHING,
    Authorizer,
    agent_master,
    authorizer,
    require_for_large_request,
)
from proconsul.domain.acl.gateways import require_gateway_certificate
from proconsul.domain.acl.identities import embedded_policy, has_links, is_of_service
from proconsul.domain.acl.names import Names, NameScope
from proconsul.domain.acl.parsing import parse_rules
from proconsul.domain.acl.raw_envoy import authorize_raw_settings, raw_settings
from proconsul.domain.acl.rules import NO_RULES, Rule
from proconsul.domain.acl.types import (
    TYPE_CLIENT,
    ACLServiceIdentity,
    ACLTemplatedPolicy,
    ACLTemplateVariables,
    ACLToken,
)
from proconsul.domain.catalog.types import EnvoyExtension
from proconsul.domain.errors import MissingPermissionError, PermissionDeniedError

LEVELS = ("deny", "read", "write")


def _of(text: str, *, default_allow: bool = False) -> Authorizer:
    return authorizer([parse_rules(text)], default_allow=default_allow)


def test_an_exact_name_comes_before_any_prefix_and_the_longest_prefix_before_others() -> None:
    permissions = _of(
        """
        key "foo/bar" { policy = "write" }
        key_prefix "" { policy = "read" }
        key_prefix "foo/" { policy = "deny" }
        key_prefix "foo/bar" { policy = "list" }
        """
    )
    assert permissions.key_read("zip")
    assert not permissions.key_write("zip")
    assert not permissions.key_read("foo/x")
    assert permissions.key_write("foo/bar")
    assert not permissions.key_write("foo/bar2")
    assert permissions.key_list("foo/bar2")
    assert not permissions.key_list("zip")


@pytest.mark.parametrize("policy", LEVELS)
@pytest.mark.parametrize("default_allow", [True, False])
def test_levels_grant_what_they_say_and_the_default_the_rest(
    policy: str, default_allow: bool
) -> None:
    kinds = ("agent", "event", "node", "query", "service", "session")
    text = "\n".join(f'{kind} "a" {{ policy = "{policy}" }}' for kind in kinds)
    permissions = _of(text, default_allow=default_allow)
    for kind in kinds:
        name = "prepared_query" if kind == "query" else kind
        read = getattr(permissions, f"{name}_read")
        write = getattr(permissions, f"{name}_write")
        assert read("a") is (policy != "deny")
        assert write("a") is (policy == "write")
        assert read("ab") is write("ab") is default_allow


@pytest.mark.parametrize("policy", LEVELS)
def test_rules_without_names_apply_to_the_whole_resource(policy: str) -> None:
    permissions = _of(
        f'acl = "{policy}" keyring = "{policy}" operator = "{policy}"', default_allow=True
    )
    for word in ("acl", "keyring", "operator"):
        assert getattr(permissions, f"{word}_read")() is (policy != "deny")
        assert getattr(permissions, f"{word}_write")() is (policy == "write")
    assert permissions.snapshot() is (policy == "write")


def test_a_default_of_allow_does_not_manage_acls() -> None:
    permissions = Authorizer(NO_RULES, default_allow=True)
    assert permissions.key_write_prefix("")
    assert permissions.operator_write()
    assert permissions.intention_default_allow()
    assert not permissions.acl_read()
    assert not permissions.acl_write()
    assert not permissions.snapshot()


def test_intentions_follow_the_service_unless_they_are_named() -> None:
    permissions = _of(
        """
        service "read" { policy = "read" }
        service "write" { policy = "write" }
        service "deny" { policy = "deny" }
        service "other" { policy = "deny" intentions = "write" }
        """
    )
    assert permissions.intention_read("read")
    assert not permissions.intention_write("write")
    assert permissions.intention_read("write")
    assert not permissions.intention_read("deny")
    assert permissions.intention_write("other")


@pytest.mark.parametrize(
    ("text", "read", "write"),
    [
        ("", False, False),
        ('service "a" { policy = "deny" intentions = "read" }', True, False),
        ('service_prefix "" { policy = "write" intentions = "write" }', True, True),
        (
            'service_prefix "" { policy = "write" intentions = "write" } '
            'service "a" { policy = "read" }',
            True,
            False,
        ),
        ('service "a" { policy = "write" intentions = "write" }', True, False),
        (
            'service_prefix "" { policy = "deny" } '
            'service "a" { policy = "write" intentions = "write" }',
            True,
            False,
        ),
    ],
)
def test_the_wildcard_intention_is_read_by_any_and_written_by_all(
    text: str, read: bool, write: bool
) -> None:
    permissions = _of(text)
    assert permissions.intention_read("*") is read
    assert permissions.intention_write("*") is write


@pytest.mark.parametrize(
    ("text", "prefix", "allowed"),
    [
        ('key_prefix "foo/" { policy = "write" }', "foo/", True),
        ('key_prefix "foo/" { policy = "write" }', "fo", False),
        ('key_prefix "foo/" { policy = "write" } key "foo/a" { policy = "read" }', "foo/", False),
        ('key_prefix "" { policy = "write" } key_prefix "z" { policy = "deny" }', "a", True),
        ('key_prefix "" { policy = "read" } key_prefix "a" { policy = "write" }', "a", True),
        ('key "a" { policy = "write" }', "a", False),
        ('key_prefix "" { policy = "write" } key "aé" { policy = "deny" }', "a\udcc3", False),
        ('key_prefix "" { policy = "write" } key "€" { policy = "deny" }', "\udce2\udc82", False),
        ('key_prefix "" { policy = "write" } key "aé" { policy = "deny" }', "a\udce9", True),
    ],
)
def test_a_tree_may_be_deleted_only_if_nothing_in_it_is_kept(
    text: str, prefix: str, allowed: bool
) -> None:
    assert _of(text).key_write_prefix(prefix) is allowed


def test_without_a_rule_the_default_says_whether_a_tree_may_be_deleted() -> None:
    assert _of('key "b" { policy = "write" }', default_allow=True).key_write_prefix("b")
    assert not _of('key "b" { policy = "read" }', default_allow=True).key_write_prefix("")


def test_the_agent_master_token_is_for_its_own_agent() -> None:
    permissions = agent_master("me")
    assert permissions.agent_write("me")
    assert not permissions.agent_read("me2")
    assert permissions.node_read("anything")
    assert not permissions.node_write("me")
    assert not permissions.service_read("web")
    assert not permissions.operator_read()


@pytest.mark.parametrize("name", ["", "*", "web"])
def test_without_acls_every_check_passes(name: str) -> None:
    for method, check in inspect.getmembers(EVERYTHING, inspect.ismethod):
        if method not in ("__init__", "denial", "reads_all", "reports_filtering", "require"):
            assert check(*(name for _ in inspect.signature(check).parameters)), method


def test_a_token_that_only_reads_may_send_large_requests_if_it_reads_acls() -> None:
    require_for_large_request(_of('acl = "read"'))
    with pytest.raises(PermissionDeniedError):
        require_for_large_request(_of('operator = "read"'))


def test_registering_gateways_gives_their_certificate_only_with_the_managed_ca() -> None:
    gateway = _of('service "mesh-gateway" { policy = "write" }')
    require_gateway_certificate(gateway, has_managed_ca=True)
    with pytest.raises(PermissionDeniedError):
        require_gateway_certificate(gateway, has_managed_ca=False)


def test_the_scopes_below_a_prefix_are_those_of_its_own_rules() -> None:
    names = Names([Rule("b/x", "read")], [Rule("b/x", "read")])
    assert names.scopes("b/", default_allow=False) == [NameScope("b/x", is_prefix=True)]
    assert names.has_scopes("b/", default_allow=False)
    assert not names.has_scopes("a/", default_allow=False)


@pytest.mark.parametrize(("service", "is_its_own"), [("web", True), ("db", False)])
def test_a_token_belongs_to_the_service_of_its_identity_or_template(
    service: str, is_its_own: bool
) -> None:
    template = ACLTemplatedPolicy("builtin/service", ACLTemplateVariables("web"))
    for token in (
        ACLToken(service_identities=[ACLServiceIdentity("web")]),
        ACLToken(templated_policies=[template]),
    ):
        assert has_links(token)
        assert is_of_service(token, service) == is_its_own


def test_only_envoy_settings_with_json_and_a_value_are_raw() -> None:
    config = {
        "envoy_listener_json": "{}",
        "envoy_cluster_json": "",
        "log_json": "{}",
        "envoy_dns": "x",
    }
    assert list(raw_settings(config)) == [("envoy_listener_json", "{}")]


def test_extensions_are_compared_with_their_arguments() -> None:
    absent, empty, script = (
        list(raw_settings(extensions=[EnvoyExtension("builtin/lua", arguments=arguments)]))
        for arguments in (None, {}, {"Script": "x"})
    )
    assert absent == empty != script


def test_only_a_named_token_with_restrictions_learns_that_rows_were_hidden() -> None:
    assert _of("").reports_filtering("secret")
    assert not _of("").reports_filtering("")
    assert not EVERYTHING.reports_filtering("secret")


def test_a_denial_names_the_token_if_its_accessor_is_given() -> None:
    error = MissingPermissionError("key:read", "a")
    assert _of("").denial(error) is error
    assert "AccessorID 'abc'" in str(_of("").denial(error, "abc"))


@pytest.mark.parametrize(("prefix", "is_inside"), [(b"\xe2\x80", True), (b"\xe2\x81", False)])
def test_a_prefix_that_ends_inside_a_character_covers_names_by_their_bytes(
    prefix: bytes, is_inside: bool
) -> None:
    names = Names([Rule(b"\xe2\x80\x94".decode(), "deny")], [])
    assert names.has_unwritable_below(prefix.decode(errors="surrogateescape")) == is_inside


def test_a_legacy_client_token_has_a_policy_even_without_rules() -> None:
    assert embedded_policy(ACLToken(type=TYPE_CLIENT))
    assert embedded_policy(ACLToken()) is None


def test_approved_settings_are_not_looked_up_for_a_registration_without_raw_ones() -> None:
    approved = iter([("envoy_listener_json", "{}")])
    authorize_raw_settings(_of(""), iter(()), approved)
    assert list(approved)
