"""A snapshot of another cluster or datacenter replaces data only if the request says so."""

from copy import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from uuid import uuid4

import pytest

from proconsul.domain.acl import requests as r
from proconsul.domain.acl import types as t
from proconsul.domain.base import raw_time
from proconsul.domain.catalog.types import (
    CONSUL_SERVICE,
    SERF_CHECK_ID,
    HealthCheck,
    NodeService,
    RegisterRequest,
)
from proconsul.domain.errors import ForeignSnapshotError
from proconsul.domain.kv.types import KV_SET, DirEntry, KVSRequest
from proconsul.domain.log.messages import MessageType, encode_command
from proconsul.domain.mesh.config_entries.forms import from_map
from proconsul.domain.mesh.config_entries.kinds import UPSERT
from proconsul.domain.mesh.config_entries.messages import ConfigEntryRequest
from proconsul.server.operator.snapshot_origin import check_origin
from proconsul.state.fsm import Fsm
from proconsul.util.defaults import ANONYMOUS_SECRET
from proconsul.wire.raft import Configuration
from tests.support.enrolment_support import Cluster, started_primary
from tests.support.server_support import server_config
from tests.unit.server.operator.test_restore import create, restore, save

type Command = tuple[MessageType, Any]

cluster = pytest.fixture(started_primary, name="cluster")


def token(**fields: Any) -> Command:
    row = t.ACLToken(**{"accessor_id": str(uuid4()), "secret_id": str(uuid4())} | fields)
    return MessageType.ACL_TOKEN_SET, r.ACLTokenBatchSetRequest([row])


def acls(created_ns: int, **fields: Any) -> Command:
    created = raw_time(created_ns)
    identity = {"accessor_id": t.TOKEN_ANONYMOUS_ID, "secret_id": ANONYMOUS_SECRET}
    return token(**identity, raw_create_time=created, **fields)


def server(datacenter: str = "dc1") -> Command:
    return MessageType.REGISTER, RegisterRequest(
        datacenter=datacenter,
        id=str(uuid4()),
        node="s1",
        address="127.0.0.1",
        service=NodeService(id=CONSUL_SERVICE, service=CONSUL_SERVICE),
        check=HealthCheck(node="s1", check_id=SERF_CHECK_ID),
    )


KEY = MessageType.KVS, KVSRequest(op=KV_SET, dir_ent=DirEntry.of("a", b"1"))
ENTRY = from_map(
    {"Kind": "service-intentions", "Name": "db", "Sources": [{"Name": "web", "Action": "allow"}]}
)
INTENTION = MessageType.CONFIG_ENTRY, ConfigEntryRequest(UPSERT, "dc1", ENTRY)
POLICY = MessageType.ACL_POLICY_SET, r.ACLPolicyBatchSetRequest([t.ACLPolicy(str(uuid4()), "own")])
ROLE = MessageType.ACL_ROLE_SET, r.ACLRoleBatchSetRequest([t.ACLRole(str(uuid4()), "own")])
METHOD = (
    MessageType.ACL_AUTH_METHOD_SET,
    r.ACLAuthMethodBatchSetRequest([t.ACLAuthMethod(name="own", type="jwt")]),
)
BOOTSTRAP = MessageType.ACL_BOOTSTRAP, r.ACLTokenBootstrapRequest(token()[1].tokens[0])
SERVER = server()


def refusal(present: list[Command], saved: list[Command], **settings: Any) -> str:
    """Returns why dc1 refuses the snapshot, or "" if it does not."""
    stores = []
    for commands in (present, saved):
        fsm = Fsm()
        for index, command in enumerate(commands, 1):
            assert not isinstance(fsm.apply(index, encode_command(*command)), Exception)
        stores.append(fsm.store)
    config = replace(server_config("s1"), **settings)
    context: Any = SimpleNamespace(store=stores[0], datacenter="dc1", config=config)
    try:
        check_origin(context, stores[1].tables, Configuration(()))
    except ForeignSnapshotError as error:
        return str(error)
    return ""


@pytest.mark.parametrize(
    ("data", "name"),
    [
        (KEY, "keys"),
        (INTENTION, "intentions"),
        (POLICY, "hand-made ACLs"),
        (ROLE, "hand-made ACLs"),
        (METHOD, "hand-made ACLs"),
        (token(), "hand-made ACLs"),
        (acls(1, service_identities=[t.ACLServiceIdentity("web")]), "hand-made ACLs"),
    ],
)
def test_each_kind_of_data_is_protected(data: Command, name: str) -> None:
    present = [acls(1), SERVER, data]
    assert f"another cluster, and dc1 already has {name}." in refusal(present, [acls(2), SERVER])
    assert 'of the datacenter "dc2"' in refusal(present, [acls(1), server("dc2")])
    assert not refusal(present, [acls(1), server()])


def test_what_a_new_cluster_creates_by_itself_is_not_protected() -> None:
    of_machine = token(description="agent token of enrolled node s1 in dc1")
    present = [acls(1), SERVER, BOOTSTRAP, of_machine, INTENTION]
    assert not refusal(present, [acls(2), server("dc2")], config_entries=(ENTRY,))


def test_without_acls_and_a_mesh_a_common_agent_or_policy_identifies_the_cluster() -> None:
    present = [SERVER, KEY, POLICY]
    assert "another cluster" in refusal(present, [server(), KEY])
    assert not refusal(present, [SERVER])
    assert not refusal(present, [server(""), POLICY])


async def test_the_leader_replaces_data_by_another_clusters_only_with_its_own_option(
    cluster: Cluster, tmp_path: Path
) -> None:
    of_staging = await create(cluster.first)
    archive = await save(cluster.first)
    async for production in started_primary(tmp_path / "production"):
        of_production = await create(production.first)
        for query in ("", "&force", "&access=restore", "&access=keep", "&foreign=false"):
            response = await restore(production.first, archive, query)
            assert response.startswith("409 nothing was restored")
            assert "?foreign" in response
        assert production.has_token(of_production.secret_id)

        assert not (await restore(production.first, archive, "&foreign"))["Compared"]
        assert production.has_token(of_staging.secret_id)
        assert not production.has_token(of_production.secret_id)
