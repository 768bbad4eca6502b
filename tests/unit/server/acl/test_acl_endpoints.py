"""`ACL.*`: where a request goes, what it needs, what it leaves in the log."""

from copy import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from proconsul.acl.remote_rows import INDEX_WITHOUT_TOKENS
from proconsul.domain.acl import requests as r
from proconsul.domain.acl import types as t
from proconsul.domain.acl.authorizer import Authorizer, authorizer
from proconsul.domain.acl.branch_secrets import derive_secret
from proconsul.domain.acl.legacy import ACL
from proconsul.domain.acl.parsing import parse_rules
from proconsul.domain.base import raw_time
from proconsul.domain.errors import AclNotFoundError, PermissionDeniedError
from proconsul.domain.federation.membership import Membership
from proconsul.domain.federation.roles import Roles
from proconsul.domain.log.messages import MessageType
from proconsul.domain.options import DCSpecificRequest
from proconsul.domain.system_metadata import SERVER_TOKEN
from proconsul.rpc import methods
from proconsul.rpc.methods import METHODS
from proconsul.rpc.table import Call, EndpointTable
from proconsul.server.acl import endpoints as acl
from proconsul.server.acl.bootstrap import RESET_FILE, AclBootstrap
from proconsul.server.acl.branch_view import translation_for
from proconsul.server.acl.source import StoreSource, store_source
from proconsul.server.acl.system import TOKEN_LIFE_NS_MAX
from proconsul.server.health.stall import DISK_FULL
from proconsul.settings.acl import AclSettings
from proconsul.util.errors import ProconsulError
from tests.support.acl_in_memory import NOW_NS, AclInMemory
from tests.support.blocking import run_blocking
from tests.support.configs import changed

WRITER = authorizer([parse_rules('acl = "write"')], default_allow=False)
READER = authorizer([parse_rules('acl = "read"')], default_allow=False)
NOBODY = authorizer([], default_allow=False)
HOUR_NS = 3_600_000_000_000


class AclEndpoints(AclInMemory):
    """A server's endpoints, called as the forwarder would."""

    def __init__(self, *where: Any, **settings: Any) -> None:
        super().__init__(*where, **settings)
        self._table = EndpointTable(acl.endpoints(self.system))

    def prepared(self, method: str, request: Any) -> Any:
        prepare = self._table[METHODS[f"ACL.{method}"]].prepare
        return request if prepare is None else prepare(request)

    def __call__(self, method: str, request: Any, permissions: Authorizer = WRITER) -> Any:
        endpoint = self._table[METHODS[f"ACL.{method}"]]
        request = self.prepared(method, request)
        return run_blocking(endpoint.handler(request, Call(permissions, None)))

    def token(self, **fields: Any) -> t.ACLToken:
        made: t.ACLToken = self("TokenSet", r.ACLTokenSetRequest(acl_token=t.ACLToken(**fields)))
        return made

    def policy(self, name: str, **fields: Any) -> t.ACLPolicy:
        policy = t.ACLPolicy(name=name, **fields)
        made: t.ACLPolicy = self("PolicySet", r.ACLPolicySetRequest(policy=policy))
        return made


def test_tokens_get_ids_links_by_id_and_a_hash() -> None:
    endpoints = AclEndpoints()
    policy = endpoints.policy("p")
    token = endpoints.token(policies=[t.ACLLink(name="P"), t.ACLLink(policy.id)], description="d")
    assert not token.accessor_id.startswith("00000000")
    assert token.policies == [t.ACLLink(policy.id, "p")]
    assert token.created_ns == NOW_NS
    assert token.raw_hash is not None
    assert endpoints.forgotten == [policy.id, token.secret_id]
    updated = endpoints.token(accessor_id=token.accessor_id, description="e")
    assert (updated.secret_id, updated.policies) == (token.secret_id, None)
    assert updated.created_ns == NOW_NS


@pytest.mark.parametrize(
    "rules",
    [
        'acl = "deny" acl = "write"',
        'key "a" { policy = "deny" Policy = "write" }',
        '{"key": {"a": {"policy": "deny", "policy": "write"}}}',
    ],
)
def test_a_key_with_two_values_is_refused_but_a_stored_policy_keeps_the_last(rules: str) -> None:
    """Consul #21908"""
    with pytest.raises(ProconsulError, match="Each argument can only be defined once"):
        AclEndpoints().policy("p", rules=rules)
    stored = authorizer([parse_rules(rules)], default_allow=False)
    assert stored.acl_write() or stored.key_write("a")


def test_a_policy_may_repeat_whole_blocks() -> None:
    AclEndpoints().policy("p", rules='key "a" { policy = "deny" } key "a" { policy = "write" }')
    AclEndpoints().policy(
        "p", rules='{"key": [{"a": {"policy": "deny"}}, {"a": {"policy": "write"}}]}'
    )


def test_tokens_can_expire() -> None:
    endpoints = AclEndpoints()
    token = endpoints.token(expiration_ttl_ns=HOUR_NS)
    assert token.expires_ns == NOW_NS + HOUR_NS
    get = r.ACLTokenGetRequest(token_id=token.accessor_id, token_id_type=t.ID_ACCESSOR)
    assert endpoints("TokenRead", get).token == token
    endpoints.now_ns = NOW_NS + HOUR_NS + 1
    assert endpoints("TokenRead", get).token is None
    assert endpoints("TokenList", r.ACLTokenListRequest()).tokens == []
    # Replication must have it until the primary deletes it.
    batch = r.ACLTokenBatchGetRequest(accessor_ids=[token.accessor_id])
    assert endpoints("TokenBatchRead", batch).tokens == [token]


@pytest.mark.parametrize("ttl_ns", [25 * HOUR_NS, 2**63 - 1])
def test_a_token_may_live_longer_than_a_day(ttl_ns: int) -> None:
    """Consul #17066."""
    assert AclEndpoints().token(expiration_ttl_ns=ttl_ns).expires_ns == NOW_NS + ttl_ns


def test_clients_recognise_a_secondary_that_has_no_tokens_yet() -> None:
    secondary = AclEndpoints("dc2")
    unknown = r.ACLTokenGetRequest(token_id="s", token_id_type=t.ID_SECRET)
    assert secondary("TokenRead", unknown).index == INDEX_WITHOUT_TOKENS
    secondary.token(local=True)
    assert secondary("TokenRead", unknown).index > INDEX_WITHOUT_TOKENS


def test_secrets_are_hidden_from_tokens_that_may_only_read() -> None:
    endpoints = AclEndpoints()
    token = endpoints.token(description="d")
    get = r.ACLTokenGetRequest(token_id=token.accessor_id, token_id_type=t.ID_ACCESSOR)
    response = endpoints("TokenRead", get, READER)
    assert (response.token.secret_id, response.redacted) == (t.REDACTED, True)
    batch = r.ACLTokenBatchGetRequest(accessor_ids=[token.accessor_id])
    assert endpoints("TokenBatchRead", batch, READER).redacted
    response = endpoints("TokenBatchRead", batch, NOBODY)
    assert (response.tokens, response.removed) == ([], True)
    with pytest.raises(ProconsulError, match="Permission denied"):
        endpoints("TokenRead", get, NOBODY)
    by_secret = r.ACLTokenGetRequest(token_id=token.secret_id, token_id_type=t.ID_SECRET)
    assert endpoints("TokenRead", by_secret, NOBODY).token == token


@pytest.mark.parametrize(
    ("method", "request_"),
    [
        ("TokenSet", r.ACLTokenSetRequest()),
        ("TokenClone", r.ACLTokenSetRequest()),
        ("TokenDelete", r.ACLTokenDeleteRequest()),
        ("PolicySet", r.ACLPolicySetRequest()),
        ("PolicyDelete", r.ACLPolicyDeleteRequest()),
        ("RoleSet", r.ACLRoleSetRequest()),
        ("RoleDelete", r.ACLRoleDeleteRequest()),
        ("Apply", r.ACLRequest(op="set")),
        ("List", DCSpecificRequest()),
    ],
)
def test_reading_permissions_do_not_write(method: str, request_: Any) -> None:
    with pytest.raises(ProconsulError, match="Permission denied"):
        AclEndpoints()(method, request_, READER)


def test_requests_go_to_the_datacenter_that_owns_their_data() -> None:
    endpoints = AclEndpoints("dc2")
    local = r.ACLTokenSetRequest(acl_token=t.ACLToken(local=True), datacenter="dc2")
    moved = r.ACLTokenSetRequest(datacenter="dc1")
    assert endpoints.prepared("TokenSet", local) is local
    assert endpoints.prepared("TokenSet", r.ACLTokenSetRequest(datacenter="dc2")) == moved
    listing = r.ACLTokenListRequest(datacenter="dc2", include_local=True, include_global=True)
    assert endpoints.prepared("TokenList", listing) is listing
    for method, request in (
        ("PolicySet", r.ACLPolicySetRequest(datacenter="dc2")),
        ("RoleDelete", r.ACLRoleDeleteRequest(datacenter="dc2")),
    ):
        assert endpoints.prepared(method, request).datacenter == "dc1"
    without = AclEndpoints("dc2", enable_token_replication=False)
    assert without.prepared("TokenList", listing) == r.ACLTokenListRequest(
        datacenter="dc1", include_global=True
    )
    assert without.prepared("TokenDelete", r.ACLTokenDeleteRequest()).datacenter == "dc1"
    with pytest.raises(ProconsulError, match="Local tokens are disabled"):
        without.prepared("TokenSet", local)
    with pytest.raises(ProconsulError, match="Token replication is required for auth methods"):
        without.prepared("AuthMethodList", r.ACLAuthMethodListRequest())
    off = AclEndpoints(enabled=False)
    with pytest.raises(ProconsulError, match="ACL support disabled"):
        off.prepared("PolicyList", r.ACLPolicyListRequest())


def test_global_tokens_of_a_secondary_are_the_primarys_business() -> None:
    primary = AclEndpoints()
    token = primary.token()
    endpoints = AclEndpoints("dc2")
    endpoints.server.fsm.restore(primary.server.fsm.snapshot())
    request = r.ACLTokenSetRequest(acl_token=t.ACLToken(accessor_id=token.accessor_id))
    assert endpoints("TokenClone", request) == "remote"
    assert endpoints("TokenDelete", r.ACLTokenDeleteRequest(token_id=token.accessor_id)) == "remote"
    assert endpoints.elsewhere == [
        (methods.ACL_TOKEN_CLONE, "dc1"),
        (methods.ACL_TOKEN_DELETE, "dc1"),
    ]


def _with_management_policy(data_dir: Path) -> AclEndpoints:
    """A server on which the leader has made what the first token refers to."""
    endpoints = AclEndpoints("dc1", data_dir)
    endpoints.server.index = 20
    builtin = t.ACLPolicy(id=t.POLICY_MANAGEMENT_ID, name="global-management")
    command = r.ACLPolicyBatchSetRequest([builtin])
    run_blocking(endpoints.server.apply(MessageType.ACL_POLICY_SET, command))
    return endpoints


def test_one_bootstrap_and_one_more_by_the_file(tmp_path: Path) -> None:
    endpoints = _with_management_policy(tmp_path)
    token = endpoints("BootstrapTokens", r.ACLBootstrapRequest(), NOBODY)
    assert (token.type, token.policies[0].id) == (t.TYPE_MANAGEMENT, t.POLICY_MANAGEMENT_ID)
    with pytest.raises(ProconsulError, match=r"no longer allowed \(reset index: 22\)"):
        endpoints("BootstrapTokens", r.ACLBootstrapRequest(), NOBODY)
    (tmp_path / RESET_FILE).write_text("7\n")
    with pytest.raises(ProconsulError, match=r"\(specified 7, reset index: 22\)"):
        endpoints("BootstrapTokens", r.ACLBootstrapRequest(), NOBODY)
    (tmp_path / RESET_FILE).write_text("22\n")
    again = endpoints("BootstrapTokens", r.ACLBootstrapRequest(), NOBODY)
    assert again.secret_id != token.secret_id
    assert not (tmp_path / RESET_FILE).exists()


def test_the_first_token_may_have_a_chosen_secret(tmp_path: Path) -> None:
    endpoints = _with_management_policy(tmp_path)
    with pytest.raises(ProconsulError, match="BootstrapSecret is not a valid UUID"):
        endpoints("BootstrapTokens", r.ACLBootstrapRequest(bootstrap_secret="mine"), NOBODY)
    secret = "22eaeed1-bdbd-4651-724e-42ae6c43e387"  # a secret of tests
    token = endpoints("BootstrapTokens", r.ACLBootstrapRequest(bootstrap_secret=secret), NOBODY)
    assert token.secret_id == secret


def test_agents_receive_only_what_belongs_to_the_token() -> None:
    endpoints = AclEndpoints()
    first = endpoints.policy("a")
    second = endpoints.policy("b")
    token = endpoints.token(policies=[t.ACLLink(first.id)])

    def resolve(*ids: str) -> Any:
        request = r.ACLPolicyBatchGetRequest(policy_ids=list(ids), token=token.secret_id)
        return endpoints("PolicyResolve", request, NOBODY).policies

    assert resolve(first.id) == [first]
    with pytest.raises(ProconsulError, match="Permission denied"):
        resolve(second.id)


def test_a_policy_of_a_role_that_is_not_valid_here_is_left_out() -> None:
    """Consul refuses the whole of what was asked."""
    endpoints = AclEndpoints()
    valid = endpoints.policy("a")
    elsewhere = endpoints.policy("b", datacenters=["dc2"])
    role = t.ACLRole(name="r", policies=[t.ACLLink(elsewhere.id)])
    role = endpoints("RoleSet", r.ACLRoleSetRequest(role=role))
    token = endpoints.token(policies=[t.ACLLink(valid.id)], roles=[t.ACLLink(role.id)])
    request = r.ACLPolicyBatchGetRequest(policy_ids=[valid.id, elsewhere.id], token=token.secret_id)
    assert endpoints("PolicyResolve", request, NOBODY).policies == [valid]


def test_old_clients_are_sent_rules_once() -> None:
    endpoints = AclEndpoints()
    management = ACL(type=t.TYPE_MANAGEMENT)
    secret = endpoints("Apply", r.ACLRequest(op="set", acl=management))
    response = endpoints("GetPolicy", r.ACLPolicyResolveLegacyRequest(acl=secret), NOBODY)
    assert (response.parent, response.policy["ACL"]) == ("manage", "write")
    assert response.e_tag == f"manage:{response.policy['ID']}"
    request = r.ACLPolicyResolveLegacyRequest(acl=secret, e_tag=response.e_tag)
    assert endpoints("GetPolicy", request, NOBODY).policy is None


def test_empty_lists_of_auth_methods_and_rules_are_those_of_consul() -> None:
    assert AclEndpoints()("AuthMethodList", r.ACLAuthMethodListRequest()).auth_methods is None
    assert AclEndpoints()("BindingRuleList", r.ACLBindingRuleListRequest()).binding_rules == []


def test_legacy_tokens() -> None:
    endpoints = AclEndpoints()
    secret = endpoints("Apply", r.ACLRequest(op="set", acl=ACL(type=t.TYPE_CLIENT, name="n")))
    found = endpoints("Get", r.ACLSpecificRequest(acl=secret), NOBODY).acls
    assert [(acl.id, acl.name, acl.type) for acl in found] == [(secret, "n", t.TYPE_CLIENT)]
    assert endpoints("List", DCSpecificRequest()).acls == found
    token = endpoints.token(description="new")
    with pytest.raises(ProconsulError, match="Cannot use legacy endpoint to modify a non-legacy"):
        endpoints("Apply", r.ACLRequest(op="set", acl=ACL(id=token.secret_id, type=t.TYPE_CLIENT)))
    assert endpoints("Apply", r.ACLRequest(op="delete", acl=ACL(id=secret))) == ""
    assert endpoints("Get", r.ACLSpecificRequest(acl=secret), NOBODY).acls is None
    assert endpoints("Bootstrap", DCSpecificRequest(), NOBODY).type == t.TYPE_MANAGEMENT
    with pytest.raises(ProconsulError, match="ACL bootstrap no longer allowed"):
        endpoints("Bootstrap", DCSpecificRequest(), NOBODY)


def test_invalid_tokens_are_refused_and_change_nothing() -> None:
    endpoints = AclEndpoints()
    token = endpoints.token()
    update = {"accessor_id": token.accessor_id}
    before = endpoints.server.store.version
    for fields, message in (
        ({**update, "secret_id": token.accessor_id}, "Changing a tokens SecretID"),
        ({**update, "secret_id": "manage"}, "Cannot modify root ACL"),
        ({**update, "local": True}, "cannot toggle local mode"),
        ({**update, "auth_method": "m"}, "Cannot change AuthMethod"),
        ({**update, "expiration_ttl_ns": HOUR_NS}, "Cannot change expiration time"),
        ({"secret_id": token.secret_id}, "already in use"),
        ({"secret_id": token.accessor_id}, "already in use"),
        ({"auth_method": "m"}, "disallowed outside of Login"),
        ({"expiration_ttl_ns": -1}, "Token Expiration TTL"),
        ({"expiration_ttl_ns": 1}, "cannot be less than"),
        ({"rules": 'acl = "write"'}, "Rules cannot be specified"),
        ({"type": "management"}, "Type cannot be specified"),
        ({"policies": [t.ACLLink(name="none")]}, "No such ACL policy"),
        ({"service_identities": [t.ACLServiceIdentity('a" {}')]}, "invalid name"),
        ({"node_identities": [t.ACLNodeIdentity('a" {}', "dc1")]}, "invalid name"),
        ({"node_identities": [t.ACLNodeIdentity("a", "")]}, "missing the datacenter"),
    ):
        with pytest.raises(ProconsulError, match=message):
            endpoints.token(**fields)
    assert endpoints.server.store.version == before


def test_invalid_legacy_requests_are_refused() -> None:
    for op, row, message in (
        ("bootstrap-now", ACL(id="a", type="management"), "Invalid ACL Operation"),
        ("delete", ACL(), "Missing ACL ID"),
        ("delete", ACL(id="anonymous"), "Cannot delete anonymous token"),
        ("set", ACL(type="root"), "Invalid ACL Type"),
        ("set", ACL(id="manage", type="client"), "Cannot modify root ACL"),
        ("set", ACL(type="client", rules="{{"), "rule compilation failed"),
    ):
        with pytest.raises(ProconsulError, match=message):
            AclEndpoints()("Apply", r.ACLRequest(op=op, acl=row))


def test_old_clients_get_no_rules_for_a_token_without_policies() -> None:
    endpoints = AclEndpoints()
    token = endpoints.token(policies=[t.ACLLink(endpoints.policy("p", rules='acl = "read"').id)])
    request = r.ACLPolicyResolveLegacyRequest(acl=token.secret_id)
    assert endpoints("GetPolicy", request, NOBODY).policy["ACL"] == "read"
    endpoints.token(accessor_id=token.accessor_id)
    with pytest.raises(AclNotFoundError):
        endpoints("GetPolicy", request, NOBODY)


def test_an_expired_or_deleted_token_cannot_be_cloned() -> None:
    endpoints = AclEndpoints()

    def clone(token: t.ACLToken) -> Any:
        return endpoints(
            "TokenClone", r.ACLTokenSetRequest(acl_token=t.ACLToken(accessor_id=token.accessor_id))
        )

    expiring = endpoints.token(raw_expiration_time=raw_time(NOW_NS + HOUR_NS))
    assert clone(expiring).expires_ns == NOW_NS + HOUR_NS
    deleted = endpoints.token()
    endpoints("TokenDelete", r.ACLTokenDeleteRequest(token_id=deleted.accessor_id))
    endpoints.now_ns += 2 * HOUR_NS
    for token in (expiring, deleted):
        with pytest.raises(AclNotFoundError):
            clone(token)


OTHER_ID = "aaaaaaaa-0000-4000-8000-000000000001"


def _secondary_with(**fields: Any) -> tuple[AclEndpoints, t.ACLToken]:
    endpoints = AclEndpoints("dc2")
    token = t.ACLToken(accessor_id=OTHER_ID, secret_id="secret", **fields)
    run_blocking(
        endpoints.server.apply(MessageType.ACL_TOKEN_SET, r.ACLTokenBatchSetRequest([token]))
    )
    return endpoints, token


@pytest.mark.parametrize(
    ("is_local", "is_known", "is_forwarded"),
    [(True, True, False), (False, True, True), (True, False, True)],
)
@pytest.mark.parametrize("method", ["TokenDelete", "Logout"])
def test_a_secondary_deletes_only_its_local_tokens_itself(
    method: str, is_local: bool, is_known: bool, is_forwarded: bool
) -> None:
    endpoints, token = _secondary_with(local=is_local)
    if not is_known:
        endpoints = AclEndpoints("dc2")
    if method == "TokenDelete":
        endpoints(method, r.ACLTokenDeleteRequest(token_id=token.accessor_id))
    elif is_forwarded:
        endpoints(method, r.ACLLogoutRequest(token=token.secret_id))
    else:
        with pytest.raises(PermissionDeniedError, match="via login"):
            endpoints(method, r.ACLLogoutRequest(token=token.secret_id))
    assert bool(endpoints.elsewhere) == is_forwarded


def test_a_branch_asks_the_primary_about_the_logout_of_unknown_tokens_only() -> None:
    endpoints, token = _secondary_with(local=True)
    endpoints.server.confine()
    with pytest.raises(PermissionDeniedError, match="via login"):
        endpoints("Logout", r.ACLLogoutRequest(token=token.secret_id))
    endpoints("Logout", r.ACLLogoutRequest(token="unknown"))
    assert endpoints.elsewhere == [(methods.ACL_LOGOUT, "dc1")]


def test_a_secondary_clones_a_local_token_itself() -> None:
    endpoints, _ = _secondary_with(local=True)
    clone = endpoints(
        "TokenClone", r.ACLTokenSetRequest(acl_token=t.ACLToken(accessor_id=OTHER_ID))
    )
    assert (clone.local, endpoints.elsewhere) == (True, [])


@pytest.mark.parametrize("given", ["", "new"])
def test_a_clone_keeps_the_texts_that_the_request_leaves_out(given: str) -> None:
    endpoints = AclEndpoints()
    original = endpoints.token(name="old", description="old")
    wanted = t.ACLToken(accessor_id=original.accessor_id, name=given, description=given)
    clone = endpoints("TokenClone", r.ACLTokenSetRequest(acl_token=wanted))
    assert clone.name == clone.description == (given or "old")


@pytest.mark.parametrize(
    ("is_local", "fields", "datacenter"),
    [
        (False, {}, "dc1"),
        (True, {"token_id": "unknown"}, "dc1"),
        (True, {}, "dc2"),
        (False, {"token_id_type": t.ID_ACCESSOR}, "dc2"),
        (False, {"datacenter": "dc3"}, "dc3"),
    ],
)
def test_a_secondary_that_cannot_write_lets_the_primary_resolve_global_tokens(
    is_local: bool, fields: dict[str, str], datacenter: str
) -> None:
    endpoints, _ = _secondary_with(local=is_local)
    endpoints.server.stall.reason = DISK_FULL
    request = r.ACLTokenGetRequest(datacenter="dc2", token_id="secret", token_id_type=t.ID_SECRET)
    assert endpoints.prepared("TokenRead", replace(request, **fields)).datacenter == datacenter


@pytest.mark.parametrize(
    ("is_primary", "is_local", "stall", "is_final"),
    [
        (False, False, "", True),
        (False, False, "stops_writes", False),
        (False, True, "stops_writes", True),
        (True, False, "stops_writes", True),
        (True, True, "is_behind", False),
    ],
)
def test_a_server_trusts_its_own_row_of_a_token_unless_it_may_have_missed_a_deletion(
    is_primary: bool, is_local: bool, stall: str, is_final: bool
) -> None:
    endpoints, _ = _secondary_with(local=is_local)
    monitor: Any = SimpleNamespace(
        stops_writes=stall == "stops_writes", is_behind=stall == "is_behind"
    )
    settings = AclSettings(enable_token_replication=True)
    source = StoreSource(
        endpoints.server.store, settings, lambda: NOW_NS, is_primary=is_primary, stall=monitor
    )
    assert source.token("secret")[0] == is_final


def test_an_expanded_token_comes_with_its_roles_and_their_policies() -> None:
    endpoints = AclEndpoints()
    policy = endpoints.policy("p")
    role = endpoints(
        "RoleSet", r.ACLRoleSetRequest(role=t.ACLRole(name="r", policies=[t.ACLLink(policy.id)]))
    )

    def expanded(accessor: str) -> Any:
        request = r.ACLTokenGetRequest(
            token_id=accessor, token_id_type=t.ID_ACCESSOR, expanded=True
        )
        return endpoints("TokenRead", request)

    found = expanded(endpoints.token(roles=[t.ACLLink(role.id)]).accessor_id)
    assert [row.name for row in found.expanded_roles + found.expanded_policies] == ["r", "p"]
    assert expanded(endpoints.token().accessor_id).expanded_roles is None
    assert expanded(OTHER_ID).token is None


def test_a_list_by_service_has_only_the_tokens_of_that_service() -> None:
    endpoints = AclEndpoints()
    web, _ = (
        endpoints.token(service_identities=[t.ACLServiceIdentity(name)]) for name in ("web", "db")
    )
    listed = endpoints("TokenList", r.ACLTokenListRequest(include_global=True, service_name="web"))
    assert [row.accessor_id for row in listed.tokens] == [web.accessor_id]


@pytest.mark.parametrize(("permissions", "flag"), [(READER, "redacted"), (NOBODY, "removed")])
def test_a_batch_says_that_tokens_are_withheld_only_if_some_are(
    permissions: Authorizer, flag: str
) -> None:
    endpoints = AclEndpoints()
    for accessors in (None, [endpoints.token().accessor_id]):
        response = endpoints(
            "TokenBatchRead", r.ACLTokenBatchGetRequest(accessor_ids=accessors), permissions
        )
        flags = {name for name in ("redacted", "removed") if getattr(response, name)}
        assert flags == ({flag} if accessors else set())


def test_an_update_neither_extends_nor_revives_a_token() -> None:
    endpoints = AclEndpoints()
    token = endpoints.token(expiration_ttl_ns=HOUR_NS // 60)
    with pytest.raises(ProconsulError, match="Cannot change expiration time"):
        endpoints.token(
            accessor_id=token.accessor_id, raw_expiration_time=raw_time(NOW_NS + HOUR_NS)
        )
    endpoints.now_ns += HOUR_NS
    with pytest.raises(ProconsulError, match="Cannot find token"):
        endpoints.token(accessor_id=token.accessor_id)


@pytest.mark.parametrize(("life_ns", "error"), [(-1, "before CreateTime"), (0, "less than 1m")])
def test_a_token_that_ends_too_soon_is_refused_with_the_reason(life_ns: int, error: str) -> None:
    with pytest.raises(ProconsulError, match=error):
        AclEndpoints().token(raw_expiration_time=raw_time(NOW_NS + life_ns))


def test_the_description_of_a_confined_token_may_be_repeated() -> None:
    endpoints = AclEndpoints()
    token = endpoints.token(description="gateway token of enrolled node g1 in dc1")
    assert endpoints.token(accessor_id=token.accessor_id, description=token.description)


async def test_a_secret_that_is_not_ascii_is_only_unknown_beside_the_token_of_the_servers() -> None:
    endpoints = AclEndpoints()
    await endpoints.server.set_metadata(SERVER_TOKEN, "secret")
    source = store_source(endpoints.server)
    assert source.token("secret")[1]
    assert source.token("s\u00e9cret") == (True, None)


def _by_accessor(accessor: str, **fields: Any) -> r.ACLTokenGetRequest:
    return r.ACLTokenGetRequest(token_id=accessor, token_id_type=t.ID_ACCESSOR, **fields)


def test_a_secondary_that_can_write_resolves_global_tokens_itself() -> None:
    endpoints, _ = _secondary_with(local=False)
    request = r.ACLTokenGetRequest(datacenter="dc2", token_id="secret", token_id_type=t.ID_SECRET)
    assert endpoints.prepared("TokenRead", request) == request


def test_a_primary_that_cannot_write_still_resolves_tokens_itself() -> None:
    endpoints = AclEndpoints()
    endpoints.server.stall.reason = DISK_FULL
    request = r.ACLTokenGetRequest(token_id="secret", token_id_type=t.ID_SECRET)
    assert endpoints.prepared("TokenRead", request) == request


@pytest.mark.parametrize(("permissions", "is_redacted"), [(READER, True), (WRITER, False)])
def test_a_read_says_whether_it_hides_the_secret_and_expands_only_on_request(
    permissions: Authorizer, is_redacted: bool
) -> None:
    endpoints = AclEndpoints()
    token = endpoints.token(policies=[t.ACLLink(endpoints.policy("p").id)])
    response = endpoints("TokenRead", _by_accessor(token.accessor_id), permissions)
    assert response.redacted == is_redacted
    assert not response.expanded_policies
    assert endpoints("TokenRead", _by_accessor(OTHER_ID), permissions).token is None


def _beside_the_branch_shop(datacenter: str = "dc1") -> AclEndpoints:
    endpoints = AclEndpoints(datacenter)
    endpoints.server.membership.current = Membership(roles=Roles().with_branch("shop"))
    return endpoints


def test_a_token_can_be_read_as_a_branch_has_it() -> None:
    endpoints = _beside_the_branch_shop()
    token = endpoints.token(service_identities=[t.ACLServiceIdentity("web")])
    copy = endpoints("TokenRead", _by_accessor(token.accessor_id, branch="shop")).token
    assert copy.secret_id == derive_secret(token.secret_id, "shop", 0)
    assert endpoints("TokenRead", _by_accessor(OTHER_ID, branch="shop")).token is None
    with pytest.raises(ProconsulError, match="is not a branch"):
        endpoints("TokenRead", _by_accessor(token.accessor_id, branch="dc2"))


@pytest.mark.parametrize(
    ("source", "target", "is_replaced"),
    [("dc1", "dc2", False), ("dc1", "shop", True), ("shop", "dc1", True), ("shop", "shop", False)],
)
def test_tokens_are_replaced_only_on_their_way_into_or_out_of_a_branch(
    source: str, target: str, is_replaced: bool
) -> None:
    assert bool(translation_for(_beside_the_branch_shop(source).server, target)) == is_replaced


@pytest.mark.parametrize(("requested", "has_local"), [("dc1", True), ("dc2", False)])
def test_a_secondary_without_tokens_lists_the_primarys_local_ones_only_on_request(
    requested: str, has_local: bool
) -> None:
    request = r.ACLTokenListRequest(datacenter=requested, include_local=True)
    moved = AclEndpoints("dc2", enable_token_replication=False).prepared("TokenList", request)
    assert (moved.datacenter, moved.include_local) == ("dc1", has_local)


def test_a_token_leaves_the_list_when_it_expires_although_nothing_is_committed() -> None:
    endpoints = AclEndpoints()
    endpoints.token(expiration_ttl_ns=HOUR_NS)
    request = r.ACLTokenListRequest(include_global=True)
    assert endpoints("TokenList", request).tokens
    endpoints.now_ns += 2 * HOUR_NS
    assert not endpoints("TokenList", request).tokens


def test_a_bootstrap_returns_the_token_as_it_is_stored(tmp_path: Path) -> None:
    endpoints = _with_management_policy(tmp_path)
    token = endpoints("BootstrapTokens", r.ACLBootstrapRequest(), NOBODY)
    assert token == endpoints.system.rows.token_by_secret(token.secret_id).value


@pytest.mark.parametrize(
    ("has_managed_ca", "has_tokens", "error"),
    [(True, False, "lost its state"), (True, True, "disabled"), (False, False, "disabled")],
)
async def test_a_secondary_refuses_a_bootstrap_and_says_if_it_may_have_lost_its_state(
    has_managed_ca: bool, has_tokens: bool, error: str
) -> None:
    endpoints = AclEndpoints("dc2")
    endpoints.server.config = changed(endpoints.server.config, agent_ca_enabled=has_managed_ca)
    if has_tokens:
        command = r.ACLTokenBatchSetRequest([t.ACLToken(OTHER_ID, "secret")])
        await endpoints.server.apply(MessageType.ACL_TOKEN_SET, command)
    with pytest.raises(ProconsulError, match=error):
        await AclBootstrap(endpoints.system).bootstrap(r.ACLBootstrapRequest(), Call(NOBODY, None))


def test_a_token_may_have_exactly_the_longest_life() -> None:
    endpoints = AclEndpoints()
    assert endpoints.token(raw_expiration_time=raw_time(NOW_NS + TOKEN_LIFE_NS_MAX))
    with pytest.raises(ProconsulError, match="cannot be more than"):
        endpoints.token(raw_expiration_time=raw_time(NOW_NS + TOKEN_LIFE_NS_MAX + 1))


def test_the_callers_token_is_resolved_for_a_read_by_accessor_but_not_for_one_by_secret() -> None:
    """A read by secret is how agents resolve tokens, and the secret is its own proof."""
    resolves = EndpointTable(acl.endpoints(AclInMemory().system))[methods.ACL_TOKEN_READ].resolves
    assert resolves(_by_accessor(OTHER_ID))
    assert not resolves(r.ACLTokenGetRequest(token_id="secret", token_id_type=t.ID_SECRET))
