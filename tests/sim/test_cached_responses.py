"""A cached response always equals the uncached response at the same moment.

Between the reads, rows, tokens, policies, leadership, limits and the agent's own token change at random.
The reads have random headers and addresses.
"""

import asyncio
import random
from collections import Counter
from collections.abc import Callable
from copy import replace

import pytest

from proconsul.domain.acl import requests as r
from proconsul.domain.acl.types import ACLLink, ACLPolicy, ACLToken
from proconsul.domain.base import NIL, encode, raw_bytes
from proconsul.domain.catalog import types as c
from proconsul.domain.catalog.coordinate import Coordinate, CoordinateUpdateRequest
from proconsul.domain.kv import types as kv
from proconsul.domain.kv.session import Session, SessionRequest
from proconsul.domain.log.messages import MessageType
from proconsul.domain.options import QueryOptions, ServiceSpecificRequest
from proconsul.net.http import Request, Response
from proconsul.net.stream import PeerInfo
from proconsul.rpc import methods
from proconsul.rpc.etag import NOT_MODIFIED, ConditionalBody, etag_of
from proconsul.rpc.table import Method
from proconsul.runtime import encoder
from proconsul.settings.limits import Rates
from proconsul.state.tables import Tables
from proconsul.util.errors import ProconsulError
from proconsul.wire.gotime import encode_time
from tests.support.endpoint_support import registration
from tests.support.http_in_memory import HttpInMemory
from tests.support.views_in_memory import Client, running_client

STEPS = 400
POLICY = "5a000000-0000-0000-0000-000000000001"
SESSION = "5a000000-0000-0000-0000-000000000002"
KEYS = ("a", "a/1", "a/2", "b", "b/1")
NODES = ("n1", "n2", "n3")
READ_ALL = "".join(
    f'{kind}_prefix "" {{ policy = "read" }} ' for kind in ("key", "service", "node")
)
RULES = (
    READ_ALL,
    READ_ALL + 'operator = "read"',
    'key_prefix "a" { policy = "read" } service "web" { policy = "read" } node "n1" { policy = "read" }',
    'service "Web" { policy = "read" } node_prefix "" { policy = "read" }',
)
PATHS = (
    *(f"/v1/kv/{key}" for key in (*KEYS, "missing")),
    "/v1/kv/a?recurse", "/v1/kv/?keys", "/v1/kv/a?raw", "/v1/kv/a?stale", "/v1/kv/a?pretty",
    "/v1/kv/a?stale&max_stale=3ms", "/v1/catalog/nodes", "/v1/catalog/nodes?near=n2&stale",
    "/v1/catalog/nodes?stale&max_stale=3ms", "/v1/catalog/services", "/v1/catalog/service/web",
    "/v1/catalog/service/WEB?tag=v1", "/v1/catalog/node/n1", "/v1/catalog/node-services/n1",
    "/v1/health/service/web", "/v1/health/service/web?passing&near=n3", "/v1/health/node/n2",
    "/v1/health/state/any", "/v1/health/checks/web", "/v1/health/connect/web",
    "/v1/health/service/db", "/v1/health/checks/web?node-meta=rack:1", "/v1/health/state/critical",
    "/v1/health/service/web?near=n1&stale", "/v1/catalog/services?node-meta=rack:1",
    "/v1/catalog/nodes?node-meta=rack:1", "/v1/kv/a/?recurse", "/v1/kv/b/?keys", "/v1/kv/?recurse",
    "/v1/internal/ui/nodes", "/v1/internal/ui/node/n1", "/v1/internal/ui/services",
    "/v1/coordinate/nodes", "/v1/coordinate/node/n1", "/v1/internal/federation-states",
    "/v1/session/list", "/v1/operator/autopilot/configuration", "/v1/kv/a?consistent",
    "/v1/kv/a?token=t2", "/v1/health/service/web?consistent&near=n1",
)  # fmt: skip
ADDRESSES = (*["192.0.2.1"] * 9, "192.0.2.2")
HEADERS = (
    (b"authorization", b"Bearer t1"), (b"authorization", b"Bearer unknown"), (b"x-consul-token", b"t2"),
    (b"accept-encoding", b"gzip"), (b"accept-encoding", b"gzip;q=0"), (b"accept", b"text/plain"),
    (b"cache-control", b"max-age=0"), (b"cache-control", b"max-age=x"), (b"if-none-match", b"*"),
    (b"x-consul-namespace", b"other"), (b"x-consul-partition", b"other"), (b"host", b"other"),
    (b"x-forwarded-for", b"192.0.2.3"), (b"origin", b"https://example.org"), (b"user-agent", b"curl"),
    (b"sec-fetch-site", b"cross-site"),
)  # fmt: skip


class World(HttpInMemory):
    """Each method changes something."""

    def __init__(self, seed: int, *, acls: bool) -> None:
        super().__init__(acls=acls)
        self.rng = random.Random(seed)

    def change(self) -> None:
        changes: list[Callable[[], None]] = [
            *[self.write_key] * 5, *[self.write_catalog] * 5, self.write_session, self.move_node,
            self.write_policy, *[self.write_token] * 3, self.change_leadership, *[self.lag] * 3,
            self.reload, self.restore,
        ]  # fmt: skip
        self.rng.choice(changes)()

    def write_key(self) -> None:
        op = self.rng.choice((kv.KV_SET, kv.KV_SET, kv.KV_DELETE, kv.KV_DELETE_TREE, kv.KV_LOCK))
        entry = kv.DirEntry.of(self.rng.choice(KEYS), self.rng.randbytes(3), session=SESSION)
        self.apply(MessageType.KVS, kv.KVSRequest(op=op, dir_ent=entry))

    def write_catalog(self) -> None:
        node = self.rng.choice(NODES)
        name = self.rng.choice(("web", "Web", "db"))
        if self.rng.random() < 0.3:
            gone = c.DeregisterRequest(node=node, service_id=self.rng.choice(("", name)))
            self.apply(MessageType.DEREGISTER, gone)
            return
        status = self.rng.choice((c.PASSING, c.CRITICAL))
        service = c.NodeService(id=name, service=name, port=80, tags=[self.rng.choice("ab"), "v1"])
        type_ = self.rng.choice(("ttl", "http"))
        check = c.HealthCheck(
            node=node, check_id=f"{name}-up", name="up", status=status, service_id=name, type=type_
        )
        request = registration(node=node, service=service, checks=[check])
        self.apply(MessageType.REGISTER, request)

    def write_session(self) -> None:
        session = Session(id=SESSION, node=self.rng.choice(NODES))
        op = self.rng.choice(("create", "destroy"))
        self.apply(MessageType.SESSION, SessionRequest(op=op, session=session))

    def move_node(self) -> None:
        coord = Coordinate([self.rng.random() for _ in range(8)], 0.1, 0.0, 0.0)
        updates = [CoordinateUpdateRequest(node=self.rng.choice(NODES), coord=coord)]
        self.apply(MessageType.COORDINATE_BATCH_UPDATE, updates)

    def write_policy(self) -> None:
        policy = ACLPolicy(id=POLICY, name="p", rules=self.rng.choice(RULES))
        self.apply(MessageType.ACL_POLICY_SET, r.ACLPolicyBatchSetRequest([policy]))

    def write_token(self) -> None:
        secret = self.rng.choice(("t1", "t2", "anonymous"))
        if self.rng.random() < 0.2:
            self.apply(MessageType.ACL_TOKEN_DELETE, r.ACLTokenBatchDeleteRequest([f"a-{secret}"]))
            return
        ends = raw_bytes(encode_time(self.now_ns + 10**9)) if self.rng.random() < 0.2 else NIL
        links = [ACLLink(POLICY)]
        token = ACLToken(f"a-{secret}", secret, policies=links, raw_expiration_time=ends)
        self.apply(MessageType.ACL_TOKEN_SET, r.ACLTokenBatchSetRequest([token]))

    def change_leadership(self) -> None:
        self.is_leader, self.whole = self.rng.choice(
            (*[(True, True)] * 4, (True, False), (False, False))
        )
        self.is_leaving = self.rng.random() < 0.1

    def lag(self) -> None:
        self.age_ns = self.rng.randrange(8_000_000)

    def reload(self) -> None:
        self.default_token = self.rng.choice(("", "", "t1", "t2", "unknown"))
        self.core.limit.change(self.rng.choice((-1.0, -1.0, -1.0, 1e9)), 1000)
        self.request_limits.change(self.rng.choice((Rates(), Rates(), Rates("permissive"))))

    def restore(self) -> None:
        if self.rng.random() < 0.1:
            self.context.store.replace_all(Tables())


def _shown(response: Response) -> tuple[int, bytes, bytes]:
    return response.status, response.head, b"".join(response.chunks) or response.body


def _vary(rng: random.Random, path: str, token: str) -> Request:
    """Returns the read with random headers, from one of two addresses."""
    request = Request("GET", path.encode(), (rng.choice(ADDRESSES), rng.randrange(1024, 65536)))
    request.headers = {b"x-consul-token": token.encode(), b"traceparent": b"%f" % rng.random()}
    if rng.random() < 0.3:
        request.headers.update(rng.sample(HEADERS, rng.choice((1, 2))))
    return request


async def _read(world: World, path: str, token: str) -> int:
    """Reads a few times, and compares each cached response. Returns how many there were."""
    recalled = 0
    for _ in range(4):
        request = _vary(world.rng, path, token)
        verified = world.context.raft.verifications
        evaluations = world.evaluations
        response = await world.send(request)
        if world.evaluations == evaluations:
            recalled += 1
            assert world.context.raft.verifications - verified == ("consistent" in path)
            fresh = await world.send(request, is_stored=False)
            assert _shown(response) == _shown(fresh), (path, request.headers)
    return recalled


client = pytest.fixture(running_client, name="client")


@pytest.mark.virtual_time
async def test_responses_from_views_equal_uncached_ones(client: Client) -> None:
    rng = random.Random(0)
    http = client.http
    hits = Counter[str]()
    changes: list[Callable[[], None]] = [
        lambda: client.register(rng.choice(NODES), rng.choice(("web", "db")), rng.randrange(99)),
        lambda: client.allow(nodes=rng.choice(("", "n1"))),
        lambda: setattr(client, "is_silent", rng.random() < 0.2),
        lambda: setattr(client.server, "is_leader", rng.random() < 0.7),
        lambda: setattr(client.server, "age_ns", rng.choice((0, 10**10))),
    ]
    for _ in range(STEPS // 2):
        rng.choice(changes)()
        await asyncio.sleep(rng.choice((0.1, 5)))
        for query in ("cached", "cached&passing", "stale", "stale&max_stale=2s") * 2:
            request = _vary(rng, f"/v1/health/service/web?{query}", "app")
            evaluations = http.evaluations
            response = await http.send(request)
            if http.evaluations == evaluations:
                hits[query] += 1
                assert _shown(response) == _shown(await http.send(request, is_stored=False))
    assert min(hits["cached"], hits["stale"]) > 20


@pytest.mark.parametrize("acls", [pytest.param(False, marks=pytest.mark.nightly), True])
@pytest.mark.parametrize(
    "rows_at_once", [encoder.SHORT_ROWS, pytest.param(1, marks=pytest.mark.ci)]
)
@pytest.mark.parametrize("seed", [0, pytest.param(1, marks=pytest.mark.nightly)])
async def test_every_cached_response_is_the_present_one(
    monkeypatch: pytest.MonkeyPatch, seed: int, rows_at_once: int, acls: bool
) -> None:
    """Responses with more than `batch_rows` rows are encoded in steps."""
    monkeypatch.setattr(encoder, "SHORT_ROWS", rows_at_once)
    world = World(seed, acls=acls)
    recalled: Counter[str] = Counter()
    if acls:
        world.write_policy()
    for _ in range(STEPS):
        world.change()
        for path in world.rng.sample(PATHS, 8):
            token = world.rng.choice(("", "t1", "t2")) if acls else ""
            recalled[path] += await _read(world, path, token)
    assert sum(recalled.values()) > STEPS // 2  # without a leader or a known token there are few
    assert acls or recalled["/v1/kv/a?consistent"]


async def _outcome(world: World, method: Method, body: bytes) -> bytes | str:
    try:
        return b"".join(await world.reader.dispatch(method.name, body, PeerInfo(("192.0.2.1", 9))))
    except ProconsulError as error:
        return str(error)


@pytest.mark.parametrize("acls", [False, True])
async def test_not_modified_means_that_the_server_would_send_the_same_bytes(acls: bool) -> None:
    world = World(3, acls=acls)
    kinds = Counter[str]()
    requests: list[tuple[Method, QueryOptions]] = [
        (methods.KVS_GET, kv.KeyRequest(key="b")),
        (methods.KVS_GET, kv.KeyRequest(key="a", require_consistent=True)),
        (methods.KVS_GET, kv.KeyRequest(key="a", allow_stale=True)),
        (methods.KVS_LIST, kv.KeyRequest(key="")),
        (methods.HEALTH_SERVICE_NODES, ServiceSpecificRequest(service_name="web")),
        (methods.CATALOG_SERVICE_NODES, ServiceSpecificRequest(service_name="db")),
    ]
    reads = [(m, encode(replace(request, token=t))) for m, request in requests for t in ("", "t1")]
    known: dict[tuple[Method, bytes], bytes] = {}

    async def compare(method: Method, body: bytes) -> None:
        etag = etag_of(method.name, body, [known.get((method, body), b"")])
        confirmed = asyncio.Future[bool]()
        world.reader.confirm(etag, confirmed.set_result)
        outcome: bytes | str = NOT_MODIFIED
        if await confirmed:
            assert not world.request_limits.enabled
        else:
            outcome = await _outcome(world, method, ConditionalBody.of(body, etag))
        kinds["sent" if outcome else "confirmed" if confirmed.result() else "compared"] += 1
        assert (outcome or known[method, body]) == await _outcome(world, method, body)
        if outcome and isinstance(outcome, bytes):
            known[method, body] = outcome

    world.write_policy()
    for _ in range(STEPS):
        world.change()
        for read in world.rng.sample(reads, 6):
            await compare(*read)
    assert min(kinds["sent"], kinds["confirmed"], kinds["compared"]) > 20
