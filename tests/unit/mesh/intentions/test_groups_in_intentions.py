"""A group that an intention names grants access, and is protected like that intention."""

from typing import Any

import pytest

from proconsul.domain.errors import DomainError, PermissionDeniedError
from proconsul.domain.mesh.config_entries.forms import from_map
from proconsul.domain.mesh.config_entries.keys import entry_key
from proconsul.domain.mesh.config_entries.transaction import TransactionChange
from proconsul.domain.options import DCSpecificRequest
from proconsul.rpc import methods
from proconsul.state.directories import stored_records
from tests.support.endpoint_support import authorizer_for
from tests.support.replication_support import MASTER, federated
from tests.unit.mesh.intentions.test_called_sites import (
    IN_EU,
    WEB,
    enforced,
    group,
    listed,
    primary,
)
from tests.unit.mesh.intentions.test_intention_entries import KIND, entry

DIRECTORY = "0123456789abcdef"
OPERATOR = 'operator = "write"\n'
COVERED = DCSpecificRequest(with_datacenters=True, with_destinations=True)


@pytest.mark.parametrize(
    "changed", [group("shop1", "shop12"), group("shop1") | {"AllBranches": True}]
)
def test_other_members_need_the_permission_for_the_intentions(changed: dict[str, object]) -> None:
    server = primary(group("shop1"), entry(IN_EU))
    operator = authorizer_for(OPERATOR)
    with pytest.raises(PermissionDeniedError, match="intention:write on every service") as refusal:
        server.write(changed, "Apply", operator)
    assert "db" not in str(refusal.value)
    with pytest.raises(PermissionDeniedError, match="db"):
        server.write(
            changed, "Apply", authorizer_for(OPERATOR + 'service "db" { policy = "write" }')
        )
    assert not enforced(server, "shop12")
    server.write(group("shop1") | {"BranchServices": ["other"]}, "Apply", operator)
    server.write(group("shop12", name="us"), "Apply", operator)
    owner = authorizer_for(OPERATOR + 'service "db" { policy = "read", intentions = "write" }')
    server.write(changed, "Apply", owner)
    assert enforced(server, "shop12")


def test_branch_services_do_not_limit_intentions() -> None:
    assert enforced(primary(group("shop1") | {"BranchServices": ["other"]}, entry(IN_EU)), "shop1")


def test_a_group_is_deleted_only_after_its_intentions_or_with_them() -> None:
    server = primary(group("shop1"), entry(IN_EU))
    for name in ("eu", "EU"):
        with pytest.raises(DomainError, match="intentions for db name it"):
            server.write(group(name=name), "Delete")
    key = entry_key("datacenter-group", "eu")
    server.groups.check_entries({key: None, entry_key(KIND, "db"): None})
    other = from_map(entry(IN_EU, Name="api")).normalize()
    with pytest.raises(DomainError, match="intentions for api name it"):
        server.groups.check_entries(
            {key: None, entry_key(KIND, "db"): None, entry_key(KIND, "api"): other}
        )
    server.write(entry(WEB))
    server.write(group(), "Delete")
    assert not server.groups.stored()


@pytest.mark.virtual_time
async def test_a_transaction_changes_a_group_and_its_intentions_together_or_not_at_all() -> None:
    async def transact(*entries: dict[str, Any], op: str = "upsert", token: str = MASTER) -> bool:
        def change(raw: dict[str, Any]) -> TransactionChange:
            written = from_map(raw).normalize()
            stored = server.store.config_entries.find(written.kind, written.name)
            index = stored.modify_index if stored else 0
            return TransactionChange(
                op=op,
                kind=written.kind,
                name=written.name,
                modify_index=index,
                entry=written if op == "upsert" else None,
            )

        record = stored_records(server.store.tables).get(DIRECTORY)
        return await server.rpc(
            methods.CONFIG_ENTRY_TRANSACT,
            directory=DIRECTORY,
            revision=record.revision if record else "",
            changes=tuple(map(change, entries)),
            token=token,
        )

    async with federated() as pair:
        server = pair.primary
        with pytest.raises(DomainError, match="there is no group eu"):
            await transact(entry(IN_EU))
        assert await transact(entry(IN_EU), group("dc2"))
        operator, _ = await server.new_token(OPERATOR)
        with pytest.raises(PermissionDeniedError, match="intention:write on every service"):
            await transact(group("dc1"), token=operator)
        with pytest.raises(DomainError, match="cannot be deleted"):
            await transact(group(), op="delete")
        assert await transact(group(), entry(), op="delete")
        assert not server.store.intentions.entry("db")


def test_a_datacenter_that_takes_the_name_of_a_group_inherits_nothing() -> None:
    server = primary(group("shop1"), entry(IN_EU))
    server.groups.other_datacenters = lambda: {"eu", "shop1"}
    server.membership.learn(primary(branches=("eu",)).membership.current)
    assert listed(server) == {"web => group:eu/db": ("shop1",)}
    assert not enforced(server, "eu")
    assert enforced(server, "shop1")
