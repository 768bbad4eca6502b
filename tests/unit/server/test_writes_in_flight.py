"""Permissions are evaluated by rows that no write in flight is about to change."""

import asyncio
from collections.abc import Hashable
from copy import replace
from typing import Any

import pytest

from proconsul.app.server import Server
from proconsul.domain.acl import requests as r
from proconsul.domain.acl.types import ACLLink, ACLPolicy, ACLToken
from proconsul.domain.catalog import types as c
from proconsul.domain.errors import PermissionDeniedError
from proconsul.domain.kv import txn
from proconsul.domain.kv.types import DirEntry
from proconsul.domain.log.messages import MessageType, encode_command
from proconsul.domain.queries.types import PreparedQuery, PreparedQueryRequest
from proconsul.rpc import methods
from proconsul.server.writes.in_flight import DOUBTED_ROWS_MAX, WAIT_S, WritesInFlight, rows_of
from proconsul.settings.acl import AclSettings
from proconsul.state.fsm import Fsm
from proconsul.telemetry.metrics import Metrics
from tests.support.server_support import running, server_config

ROW = frozenset({("node", "n")})


class Log:
    """Stands for Raft: counts barriers."""

    barriers = 0

    async def barrier(self) -> None:
        self.barriers += 1


async def _abandon(writes: WritesInFlight, rows: frozenset[Hashable]) -> None:
    """Makes a write whose caller gives up."""

    async def write() -> None:
        raise TimeoutError

    with pytest.raises(TimeoutError):
        await writes.track(rows, write())


async def test_authorization_waits_only_for_writes_to_the_same_rows() -> None:
    writes = WritesInFlight(Log().barrier)

    async def write() -> asyncio.Task[None]:
        await asyncio.wait_for(writes.settled(frozenset({("node", "other")})), 5)
        authorizing = asyncio.create_task(writes.settled(ROW))
        for _ in range(10):
            await asyncio.sleep(0)
        assert not authorizing.done()
        return authorizing

    await asyncio.wait_for(await writes.track(ROW, write()), 5)


@pytest.mark.virtual_time
async def test_an_endless_series_of_writes_makes_nobody_wait_for_ever() -> None:
    writes = WritesInFlight(Log().barrier)
    clock = asyncio.get_running_loop().time
    began = clock()
    series = asyncio.gather(*(writes.track(ROW, asyncio.sleep(n)) for n in range(100)))
    await asyncio.sleep(0)
    with pytest.raises(TimeoutError, match="another write"):
        await writes.settled(ROW)
    assert clock() - began == pytest.approx(WAIT_S, abs=1)
    await series


async def test_a_write_that_nobody_waited_for_is_waited_for_by_a_barrier() -> None:
    log = Log()
    writes = WritesInFlight(log.barrier)
    await writes.settled(ROW)
    assert log.barriers == 1  # former leaders' writes
    await _abandon(writes, ROW)
    await writes.settled(ROW)
    await writes.settled(ROW)
    assert log.barriers == 2


async def test_writes_to_other_rows_that_nobody_waited_for_hold_up_nobody() -> None:
    """Each barrier was once followed by another one for as long as other callers gave up."""
    others = iter(range(10**6))

    async def barrier() -> None:
        await _abandon(writes, frozenset({next(others)}))
        await asyncio.sleep(0)

    writes = WritesInFlight(barrier)
    await asyncio.wait_for(writes.settled(ROW), 5)


async def test_of_very_many_writes_that_nobody_waited_for_no_rows_are_retained() -> None:
    log = Log()
    writes = WritesInFlight(log.barrier)
    await writes.settled(ROW)
    for number in range(DOUBTED_ROWS_MAX + 1):
        await _abandon(writes, frozenset({number}))
    await writes.settled(ROW)
    assert log.barriers == 2


NODE_ID = "11111111-1111-1111-1111-111111111111"
OLD = c.RegisterRequest(node="Old", address="10.0.0.1", id=NODE_ID)


def _of(**fields: Any) -> c.RegisterRequest:
    """A registration on the node that is there, as agents send it."""
    return replace(OLD, **fields)


SERVICE = c.NodeService(service="web")
SET = txn.TxnOp(service=txn.TxnServiceOp("set", "old", SERVICE))
GET = txn.TxnOp(service=txn.TxnServiceOp("get", "old", SERVICE))
SET_KEY = txn.TxnKVOp("set", DirEntry.of("mine"))
QUERY = PreparedQueryRequest(query=PreparedQuery(id=NODE_ID))
CHECK = c.HealthCheck(node="Old", check_id="up", service_id="WEB")


@pytest.mark.parametrize(
    ("in_flight", "authorizing", "waits"),
    [
        (_of(service=SERVICE), _of(service=SERVICE), True),
        (_of(service=SERVICE), _of(service=c.NodeService(service="db")), False),
        (_of(service=SERVICE), _of(checks=[CHECK]), True),
        (_of(checks=[CHECK]), _of(checks=[CHECK]), True),
        (_of(checks=[CHECK]), _of(service=SERVICE), False),
        (_of(address="10.0.0.2"), _of(service=SERVICE), True),
        (c.RegisterRequest(node="new", id=NODE_ID.upper()), _of(service=SERVICE), True),
        (c.DeregisterRequest(node="OLD"), _of(service=SERVICE), True),
        (c.DeregisterRequest(node="OLD", service_id="x"), _of(service=SERVICE), False),
        (txn.TxnRequest(ops=[SET]), c.DeregisterRequest(node="old", service_id="web"), True),
        (_of(service=SERVICE), txn.TxnRequest(ops=[SET]), True),
        (txn.TxnRequest(ops=[GET]), _of(service=SERVICE), False),
        (txn.TxnRequest(ops=[replace(SET, kv=SET_KEY)]), _of(service=SERVICE), False),
        (_of(service=SERVICE), txn.TxnRequest(ops=[GET]), True),
        (txn.TxnRequest(ops=[txn.TxnOp(kv=SET_KEY), GET, SET]), _of(service=SERVICE), True),
        (_of(checks=[CHECK]), c.DeregisterRequest(node="old", check_id="UP"), True),
        (QUERY, QUERY, True),
    ],
)
def test_a_write_waits_for_the_writes_that_it_depends_on(
    in_flight: Any, authorizing: Any, waits: bool
) -> None:
    fsm = Fsm()
    fsm.apply(10, encode_command(MessageType.REGISTER, OLD))
    types = {
        c.RegisterRequest: MessageType.REGISTER,
        c.DeregisterRequest: MessageType.DEREGISTER,
        txn.TxnRequest: MessageType.TXN,
        PreparedQueryRequest: MessageType.PREPARED_QUERY,
    }
    changed = rows_of(types[type(in_flight)], in_flight, fsm.store)
    needed = rows_of(types[type(authorizing)], authorizing, fsm.store, authorizing=True)
    assert bool(changed & needed) is waits


async def _settled_server(server: Any) -> None:
    async with asyncio.timeout(20):
        while not server.ready_for_consistent_reads:  # noqa: ASYNC110 - its own flag
            await asyncio.sleep(0.01)


async def test_no_write_comes_between_the_authorization_of_another_and_its_change() -> None:
    """`db` registers an instance; `web` claims its ID before that is applied."""
    settings = AclSettings(enabled=True, default_policy="deny")
    server = Server(server_config("s1", bootstrap=True, acl=settings), Metrics())
    async with running(server):
        await _settled_server(server)
        rules = 'service "web" { policy = "write" }'
        policy = ACLPolicy(id="5a000000-0000-0000-0000-000000000001", name="p", rules=rules)
        token = ACLToken(accessor_id="a", secret_id="web", policies=[ACLLink(policy.id)])
        apply = server.context.apply
        await apply(MessageType.ACL_POLICY_SET, r.ACLPolicyBatchSetRequest([policy]))
        await apply(MessageType.ACL_TOKEN_SET, r.ACLTokenBatchSetRequest([token]))
        far = c.RegisterRequest(node="far", address="10.0.0.9")
        await apply(MessageType.REGISTER, far)
        first = replace(far, service=c.NodeService(id="x", service="db"))
        second = replace(
            far,
            skip_node_update=True,
            service=c.NodeService(id="x", service="web"),
            token="web",
        )
        results = await asyncio.gather(
            apply(MessageType.REGISTER, first),
            server.call(methods.CATALOG_REGISTER, second),
            return_exceptions=True,
        )
        assert isinstance(results[1], PermissionDeniedError)
        stored = server.store.catalog.instance("far", "x")
        assert stored is not None
        assert stored.service == "db"
