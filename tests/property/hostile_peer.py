"""One history of a hostile peer on real stream sessions, with the invariants that it must not break."""

import asyncio
import os
import random
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import suppress
from copy import replace
from unicodedata import category
from unittest.mock import patch

from proconsul.compat.releases import Release
from proconsul.domain.base import encode
from proconsul.domain.catalog import types as c
from proconsul.domain.catalog.types import SIDECAR_SUFFIX
from proconsul.domain.mesh.virtual_ips import TAG
from proconsul.domain.peering import resources as r
from proconsul.domain.peering.service_names import claimed_domain
from proconsul.peering.import_plan import measure
from proconsul.peering.session import PeeringSession
from proconsul.peering.tracker import StreamRecord
from proconsul.proto import peerstream_pb2 as pb
from proconsul.rpc.grpc.call import GrpcError
from proconsul.state import virtual_ips
from proconsul.state.fsm import Fsm
from proconsul.state.gateways import effective_links
from proconsul.state.tables import Tables
from proconsul.util.steps import run_to_completion
from tests.property import hostile_messages
from tests.support.peer_support import OURS, WEST, Leader, bundle, instance, service, sidecar
from tests.support.virtual_time import VirtualTimeLoop

SECONDS = float(os.environ.get("FUZZ_SECONDS", "0"))
SECRET = "classified"
"""It is part of everything that the peer must not learn, including the name of our other peer."""
_STREAMS = 5
_BURSTS = 8
_SMALL_LIMITS = {"SERVICES_MAX": 8, "INSTANCES_MAX": 16}
_BYTES_PER_INSTANCE = 4375
"""With this much memory, either limit may be reached first."""
_NATIVE = c.ServiceConnect(native=True)


def seeds(count: int) -> Iterator[int]:
    """Yields `count` fixed seeds, or random ones for `FUZZ_SECONDS`. `FUZZ_SEED` sets the first."""
    deadline = time.monotonic() + SECONDS
    seed = first = int(os.environ.get("FUZZ_SEED") or (time.time_ns() % 10**9 if SECONDS else 1))
    while time.monotonic() < deadline if SECONDS else seed < first + count:
        yield seed
        seed += 1


def run_history(
    seed: int, counts: Counter[str], index: int = 0, beside: Release | None = None
) -> Leader:
    """Returns the leader after one history, whose log starts after `index`. Raises `AssertionError`.

    `beside` is the release of a second voter.
    """
    limits = _SMALL_LIMITS if seed % 2 else {"SERVICES_MAX": r.SERVICES_MAX}
    with patch.multiple(r, **limits), asyncio.Runner(loop_factory=VirtualTimeLoop) as runner:
        try:
            return runner.run(_History(random.Random(seed), counts).run(index, beside))
        except Exception as error:
            error.add_note(f"repeat with FUZZ_SEED={seed}")
            raise


class _History:
    """It is also the session's link: it delivers the peer's messages, and inspects ours."""

    def __init__(self, rng: random.Random, counts: Counter[str]) -> None:
        self._rng = rng
        self._counts = counts
        self._inbox = asyncio.Queue[bytes]()
        self._is_idle = asyncio.Event()
        self._exported: list[str] = []

    async def run(self, index: int, beside: Release | None) -> Leader:
        leader = self._leader = await _victim(index)
        if beside:
            leader.run_beside(beside)
        leader.raft.commit_s = self._rng.choice((0.0, 0.03))
        for _ in range(_STREAMS):
            if (row := leader.store.tables.peerings.get("east")) and (
                row.has_ended or self._rng.random() < 0.1
            ):
                await leader.delete("east")
                assert not leader.catalog().nodes
                assert all(virtual_ips.is_held(leader.store.tables, n) for n in leader.addresses())
            if "east" not in leader.store.tables.peerings:
                await leader.peer("east", dials=self._rng.random() < 0.5)
            await self._stream()
        self._counts.update(histories=1, commands=len(leader.log))
        return leader

    async def _stream(self) -> None:
        leader = self._leader
        rng = self._rng
        row = leader.store.tables.peerings["east"]
        secret = leader.store.peerings.stream_secret(row.id)
        record = StreamRecord()
        self._inbox = asyncio.Queue()
        session = asyncio.ensure_future(PeeringSession(leader, row, secret, self, record).run())
        for _ in range(_BURSTS):
            await self._change_our_side()
            before = _protected_state(leader)
            self._is_idle.clear()
            for _ in range(rng.randint(1, 6)):
                self._inbox.put_nowait(hostile_messages.message(rng))
            is_cut = rng.random() < 0.1
            idle = asyncio.ensure_future(self._is_idle.wait())
            timeout_s = rng.random() / 20 if is_cut else None
            await asyncio.wait((session, idle), timeout=timeout_s, return_when="FIRST_COMPLETED")
            idle.cancel()
            if is_cut:
                session.cancel()
            await asyncio.sleep(0.5)
            assert _protected_state(leader) == before
            assert leader.store.tables.peerings["east"].is_dialer == row.is_dialer
            _check_imports(leader)
            if session.done():
                break
        session.cancel()
        with suppress(asyncio.CancelledError, GrpcError):  # no other error may end a stream
            await session
        assert all(text.isprintable() for pair in record.refused_imports.items() for text in pair)
        _check_snapshot(leader)

    async def _change_our_side(self) -> None:
        rng = self._rng
        if rng.random() < 0.3:
            exported = rng.sample(["web", "db", "api"], rng.randrange(3))
            await self._leader.export(east=exported, **{SECRET: ["*"]})
            self._exported = exported
        if rng.random() < 0.2:
            await self._leader.deregister("n2")
        elif rng.random() < 0.3:
            await self._leader.register(instance("api", "n2", connect=_NATIVE))

    async def receive(self, _bytes_max: int, /) -> bytes:
        if self._inbox.empty():
            self._is_idle.set()
        data = await self._inbox.get()
        self._counts["messages"] += 1
        return data

    async def send(self, data: bytes, /) -> None:
        assert SECRET.encode() not in data
        sent = pb.ReplicationMessage.FromString(data)
        if sent.response.resource_url == r.SERVICE_URL:
            assert sent.response.resource_id.removesuffix(SIDECAR_SUFFIX) in self._exported
            self._counts["services sent"] += 1
        if sent.request.HasField("error"):
            assert "the catalog refuses" not in sent.request.error.message
            assert "nothing was written" not in sent.request.error.message
            self._counts[
                "NACKs for limits" if "one peer" in sent.request.error.message else "NACKs"
            ] += 1


async def _victim(index: int) -> Leader:
    """Returns a cluster with services, wildcard gateways and another peer."""
    leader = await Leader(index, max_import_bytes=r.INSTANCES_MAX * _BYTES_PER_INSTANCE).start()
    await leader.write_entry("proxy-defaults", "global", Config={"protocol": "http"})
    await leader.write_entry("service-defaults", "legacy")
    listener = {"Port": 80, "Protocol": "http", "Services": [{"Name": "*"}]}
    await leader.write_entry("ingress-gateway", "in", Listeners=[listener])
    await leader.write_entry("terminating-gateway", "out", Services=[{"Name": "*"}])
    node = c.Node("abcdef00-0000-0000-0000-000000000001", "n1", "10.0.0.2")
    await leader.register(instance("web", node, connect=_NATIVE))
    await leader.register(instance("db", node, socket_path=SECRET))
    await leader.register(instance(SECRET, node, connect=_NATIVE))
    await leader.register(instance("gw", "edge", kind=c.MESH_GATEWAY, meta={SECRET: ""}))
    other = await leader.importer(SECRET)
    for resource in (bundle(WEST), service(sidecar("web", WEST)), service(instance("db", SECRET))):
        await other.apply(*resource)
    return leader


def _catalog_rows(t: Tables) -> bytes:
    tables = (t.services, t.checks)
    rows = [
        rows[key] for table in tables for _, rows in sorted(table.items()) for key in sorted(rows)
    ]
    return encode([*rows, *(t.nodes[key] for key in sorted(t.nodes))])


def _protected_state(leader: Leader) -> list[object]:
    t = leader.store.tables
    links = effective_links(t, t.gateway_services)
    return [
        *map(_catalog_rows, (t, t.imported[SECRET])),
        *map(leader.addresses, ("", SECRET)),
        dict(t.config_entries),
        dict(t.peering_secrets),
        t.peerings[SECRET],
        [replace(row, create_index=0, modify_index=0) for row in links],
        t.trust_bundles[SECRET],
        list(t.imported.keys() - {"east"}),
    ]


def _check_imports(leader: Leader) -> None:
    t = leader.store.tables
    catalog = leader.catalog()
    usage = run_to_completion(measure(catalog))
    assert usage.instances <= r.INSTANCES_MAX
    assert usage.memory_bytes <= leader.config.peering.max_import_bytes
    assert len(catalog.service_names) <= r.SERVICES_MAX
    assert catalog.nodes.keys() == catalog.services.keys()
    ids = [service_id for rows in catalog.services.values() for service_id in rows]
    tags = [tag or "" for _, tag in catalog.service_tags]
    names = (*catalog.nodes, *catalog.service_names, *catalog.service_addresses)
    assert all(name.isprintable() and len(name) <= r.ID_CHARS_MAX for name in ids)
    assert all(category(char) != "Cc" for char in set("".join(tags)) - {"\t", "\n"})
    assert all(name.isprintable() and len(name) <= r.NAME_CHARS_MAX for name in names)
    indexed = {key.removeprefix("service.") for key in catalog.index if key.startswith("service.")}
    assert indexed == catalog.service_names.keys()
    addresses = [row.address_in(t.virtual_network) for row in t.virtual_ips.values()]
    assert len(set(addresses)) == len(addresses)
    others = {
        row.address_in(t.virtual_network)
        for (peer, _), row in t.virtual_ips.items()
        if peer != "east"
    }
    stored = t.trust_bundles.get("east")
    for row in (row for rows in catalog.services.values() for row in rows.values() if row.kind):
        domain = claimed_domain(row.connect.peer_meta or c.PeerMeta())
        assert domain == stored.trust_domain if stored else domain not in {"", OURS}
        assert (row.tagged_addresses or {})[TAG].address not in others


def _check_snapshot(leader: Leader) -> None:
    restored = Fsm()
    restored.restore(leader.fsm.snapshot())
    ours = leader.store.tables
    theirs = restored.store.tables
    assert (ours.peerings, ours.trust_bundles) == (theirs.peerings, theirs.trust_bundles)
    assert ours.virtual_ips == theirs.virtual_ips
    for peer, catalog in ours.imported.items():
        assert _catalog_rows(catalog) == _catalog_rows(theirs.imported.get(peer, Tables()))
