"""A secondary keeps its data when the primary or the token is wrong, and catches up afterwards."""

import asyncio
import logging
from copy import replace
from typing import Any

import pytest

from proconsul.compat.releases import CONSUL_1_8, THIS_BUILD
from proconsul.domain.acl import types as t
from proconsul.domain.diagnosis.causes.routes import TOKEN_RULES
from proconsul.domain.diagnosis.replication_errors import diagnose_replication
from proconsul.domain.errors import ForeignPrimaryError, PermissionDeniedError
from proconsul.domain.federation.states import FederationState
from proconsul.federation.sync.lists.acl_kinds import ReplicatedTokens
from proconsul.rpc import methods
from proconsul.server.replication.fingerprint import FINGERPRINT, Fingerprint
from proconsul.util.errors import ProconsulError
from tests.support.replication_support import MASTER, RULES, Pair, federated
from tests.support.replication_support import both_ways as both_ways  # noqa: PLC0414 - a fixture

pytestmark = [pytest.mark.virtual_time, pytest.mark.usefixtures("both_ways")]


NO_ACLS = {"acl": {"enabled": False}}
SETUPS = {
    "mesh and ACLs": {},
    "mesh": NO_ACLS,
    "fixed cluster ID": {**NO_ACLS, "ca_config": {"ClusterID": MASTER}},
    "ACLs": {"connect_enabled": False},
    "policies only": {"connect_enabled": False, "acl": {"enable_token_replication": False}},
    "neither": {**NO_ACLS, "connect_enabled": False},
}


async def fill(pair: Pair) -> dict[Any, Any]:
    primary = pair.primary
    await primary.write("service-defaults", "db", Protocol="http")
    for name in ("dc2", "dc3"):
        await primary.rpc(methods.FEDERATION_STATE_APPLY, op="upsert", state=FederationState(name))
    if primary.config.connect.enabled:
        await primary.deny("web", "db")
    if primary.config.acl.enabled:
        await primary.new_token("")
    await pair.converged()
    return pair.secondary.rows()


@pytest.mark.parametrize("recovery", ["restore", "command"])
@pytest.mark.parametrize("setup", SETUPS)
async def test_a_wiped_primary_erases_nothing(setup: str, recovery: str) -> None:
    async with federated(**SETUPS[setup]) as pair:
        rows = await fill(pair)
        backup = pair.primary.backup()
        await pair.wipe_primary()
        await pair.primary.write("service-defaults", "new")
        for _ in range(2):
            await asyncio.sleep(10)
            assert pair.secondary.rows() == rows
            problems = pair.secondary.problems()
            assert all(
                ForeignPrimaryError.MESSAGE in problems[kind] for kind in pair.secondary.loops
            )
            await pair.restart_secondary()
        assert ("federation-state", "dc2") in pair.primary.rows(), "it has a route back to us"
        if recovery == "restore":
            pair.primary.restore(backup)
        assert await pair.secondary.rpc(methods.OPERATOR_FOLLOW_PRIMARY) is (recovery == "command")
        await pair.converged()


@pytest.mark.parametrize("setup", ["mesh", "ACLs"])
async def test_data_that_consul_replicated_are_protected_too(setup: str) -> None:
    async with federated(**SETUPS[setup]) as pair:
        rows = await fill(pair)
        await pair.secondary.stop()
        pair.secondary.store.tables.portable_records.pop(FINGERPRINT.key())
        await pair.wipe_primary()
        await pair.restart_secondary()
        await asyncio.sleep(10)
        assert pair.secondary.rows() == rows


async def test_only_an_operator_of_a_secondary_may_accept_a_primary() -> None:
    async with federated() as pair:
        for method in (methods.OPERATOR_FOLLOW_PRIMARY, methods.INTERNAL_REPLICATION_PROBLEMS):
            with pytest.raises(PermissionDeniedError):
                await pair.secondary.rpc(method, token="")
        with pytest.raises(ProconsulError, match="dc1 is the primary"):
            await pair.primary.rpc(methods.OPERATOR_FOLLOW_PRIMARY)


@pytest.mark.parametrize("repair", ["token", "policy"])
@pytest.mark.parametrize(
    ("rules", "datacenters"),
    [
        ('operator = "write"', None),
        (RULES + 'service "db" { policy = "deny" }', None),
        ('service_prefix "" { policy = "read", intentions = "deny" }', None),
        (RULES, ["dc2"]),
    ],
)
async def test_a_weak_token_deletes_nothing(rules: str, datacenters: Any, repair: str) -> None:
    async with federated() as pair:
        weak, policy = await pair.primary.new_token(rules, datacenters=datacenters)
        rows = await fill(pair)
        pair.token = weak
        await asyncio.sleep(3)
        assert TOKEN_RULES in diagnose_replication(pair.secondary.problems()["intentions"]).advice
        await pair.primary.deny("api", "db")
        await asyncio.sleep(10)
        assert pair.secondary.rows() == rows
        if repair == "token":
            pair.token = MASTER
        else:
            advised = "\n".join(TOKEN_RULES.split("`")[1::2])
            await pair.primary.rpc(
                methods.ACL_POLICY_SET, policy=replace(policy, rules=advised, datacenters=None)
            )
        await pair.converged()


async def test_with_default_allow_the_token_needs_no_rule_for_services() -> None:
    async with federated(acl={"default_policy": "allow"}) as pair:
        pair.token, _ = await pair.primary.new_token('acl = "write"')
        await pair.restart_secondary()
        await fill(pair)


async def test_deletions_are_logged(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO, "proconsul")
    async with federated() as pair:
        empty = pair.primary.backup()
        secret, policy = await pair.primary.new_token("")
        await fill(pair)
        pair.primary.restore(empty)
        await pair.converged()
    lines = str([line for line in caplog.messages if line.startswith("deleted rows")])
    assert all(
        name in lines for name in ("web => db (deny)", "service-defaults/db", "dc3", policy.id)
    )
    assert secret not in caplog.text


async def test_a_deleted_policy_stays_deleted_when_a_new_one_has_its_name() -> None:
    async with federated() as pair:
        primary = pair.primary
        old = await primary.rpc(methods.ACL_POLICY_SET, policy=t.ACLPolicy(name="ops", rules=RULES))
        await pair.converged()
        await pair.secondary.stop()
        await primary.rpc(methods.ACL_POLICY_DELETE, policy_id=old.id)
        await primary.rpc(methods.ACL_POLICY_SET, policy=t.ACLPolicy(name="ops"))
        states = []
        pair.on_commit = lambda datacenter: states.append(datacenter.rows())
        await pair.restart_secondary()
        await pair.converged()
        assert states
        assert not [rows for rows in states if ("policy", old.id) in rows]


async def test_services_that_a_failover_links_change_their_protocol() -> None:
    async with federated() as pair:
        primary = pair.primary
        failover = {"*": {"Service": "spare"}}
        await primary.write("service-resolver", "shop", Failover=failover)
        await primary.write("service-resolver", "other", Failover={"*": {"Service": "db"}})
        await pair.converged()
        other = pair.secondary.store.config_entries.find("service-resolver", "other")
        await pair.secondary.stop()
        await primary.delete("service-resolver", "shop")
        for name in ("shop", "spare"):
            await primary.write("service-defaults", name, Protocol="http")
        await primary.write("service-resolver", "shop", Failover=failover)
        await pair.restart_secondary()
        await pair.converged()
        assert pair.secondary.store.config_entries.find("service-resolver", "other") == other


async def test_a_tcp_listener_arrives_after_its_service_became_http() -> None:
    async with federated() as pair:
        await pair.secondary.stop()
        listener = {"Port": 1, "Protocol": "tcp", "Services": [{"Name": "db"}]}
        await pair.primary.write("ingress-gateway", "in", Listeners=[listener])
        await pair.primary.write("service-defaults", "db", Protocol="http")
        await pair.restart_secondary()
        await pair.converged()


async def test_the_services_behind_a_split_tcp_service_change_their_protocol() -> None:
    async with federated() as pair:
        for protocol in ("http", "grpc"):
            await pair.secondary.stop()
            await pair.primary.delete("service-splitter", "shop")
            for name in "ab":
                await pair.primary.write("service-defaults", name, Protocol=protocol)
            splits = [{"Weight": 50, "Service": name} for name in "ab"]
            await pair.primary.write("service-splitter", "shop", Splits=splits)
            await pair.restart_secondary()
            await pair.converged()


async def test_a_local_token_is_anonymous_in_other_datacenters() -> None:
    async with federated() as pair:
        await fill(pair)
        row = t.ACLToken(local=True, policies=[t.ACLLink(t.POLICY_MANAGEMENT_ID)])
        rpc = pair.secondary.rpc
        local = (await rpc(methods.ACL_TOKEN_SET, acl_token=row)).secret_id
        assert (await rpc(methods.INTENTION_LIST, token=local)).intentions
        assert not (await rpc(methods.INTENTION_LIST, datacenter="dc1", token=local)).intentions
        with pytest.raises(ProconsulError, match="ACL not found"):
            await rpc(methods.INTENTION_LIST, datacenter="dc1", token="unknown")


async def _copy_token(pair: Pair, **fields: Any) -> t.ACLToken:
    """Applies a token of the primary in the secondary, and returns the stored row."""
    token = t.ACLToken(pair.new_id(), pair.new_id(), **fields)
    await pair.secondary.apply(*ReplicatedTokens(pair.secondary).commands.upsert([token]))
    return pair.secondary.store.acl.token_by_secret(token.secret_id).value


async def test_a_token_is_copied_before_its_policy_and_without_its_auth_method() -> None:
    pair = Pair(0, {})
    assert await _copy_token(
        pair, policies=[t.ACLLink(pair.new_id())], auth_method="of-the-primary"
    )


@pytest.mark.parametrize("has_consul_1_8", [False, True])
async def test_a_copied_token_loses_only_what_a_server_cannot_store(has_consul_1_8: bool) -> None:
    pair = Pair(0, {})
    pair.secondary.run_beside(CONSUL_1_8 if has_consul_1_8 else THIS_BUILD)
    templated = await _copy_token(pair, templated_policies=[t.ACLTemplatedPolicy("builtin/dns")])
    assert bool(templated.templated_policies) != has_consul_1_8
    assert (await _copy_token(pair, type="client", rules='operator = "read"')).rules


async def test_the_name_of_a_token_is_copied_once_all_servers_can_store_it() -> None:
    pair = Pair(0, {})
    tokens = ReplicatedTokens(pair.secondary)
    pair.secondary.run_beside(CONSUL_1_8)
    copy = await _copy_token(pair, name="ci")
    original = replace(copy, name="ci")
    assert not copy.name
    assert tokens.version(copy) == tokens.version(original)
    pair.secondary.run_beside(THIS_BUILD)
    assert tokens.version(copy) != tokens.version(original)
    assert (await _copy_token(pair, name="ci")).name == "ci"


async def test_a_kind_that_a_server_of_the_secondary_cannot_read_is_reported_and_not_copied() -> (
    None
):
    async with federated() as pair:
        pair.secondary.run_beside(CONSUL_1_8)
        await pair.primary.write("mesh", "mesh")
        await asyncio.sleep(5)
        assert "mesh/mesh" in pair.secondary.problems()["config-entries"]
        assert pair.secondary.store.config_entries.get("mesh", "mesh").value is None


@pytest.mark.parametrize("token", ["0-unknown", "z-unknown"])
async def test_a_changed_token_ends_the_blocking_queries_of_the_old_one(token: str) -> None:
    async with federated() as pair:
        await asyncio.sleep(5)
        pair.token = token
        await asyncio.sleep(5)
        assert "ACL not found" in pair.secondary.problems()["acl-policies"]


@pytest.mark.parametrize(
    "known", [Fingerprint("id", ("root",)), Fingerprint(acls_created_ns=1)], ids=["CA", "ACLs"]
)
def test_a_fingerprint_keeps_what_any_view_of_the_cluster_has_shown(known: Fingerprint) -> None:
    assert known.is_strong
    assert known.updated(Fingerprint()) == Fingerprint().updated(known) == known


def test_the_mesh_identifies_a_cluster_if_one_view_lacks_the_acls() -> None:
    with_acls = Fingerprint("id", ("root",), 1)
    without = Fingerprint("id", ("root",))
    assert not with_acls.mismatch(without)
    assert with_acls.is_same_federation(without)
    assert without.is_same_federation(with_acls)
