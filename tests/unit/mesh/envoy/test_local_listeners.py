"""Aliases of upstreams, and sidecars that accept no calls (docs/design/calls.md)."""

from copy import replace

import pytest
from envoy.config.listener.v3.listener_pb2 import Listener

from proconsul.mesh.envoy.resources import CLUSTER, ENDPOINT, LISTENER
from proconsul.runtime.scope import TaskScope
from tests.support.mesh_in_memory import MeshInMemory, settle, sidecar

pytestmark = pytest.mark.virtual_time


async def test_aliases_only_add_listeners(caplog: pytest.LogCaptureFixture) -> None:
    async with TaskScope("mesh") as scope:
        mesh = MeshInMemory(scope)
        web = sidecar("web", "db")
        mesh.set_token("web")
        mesh.register(web)
        newest = mesh.serve(scope, "web")
        await settle()
        before = newest["web"]
        config = {"local_bind_aliases": ["172.18.0.1:80", "127.0.0.1:9000", "db:80"]}
        upstreams = [replace(upstream, config=config) for upstream in web.proxy.upstreams or ()]
        mesh.register(replace(web, proxy=replace(web.proxy, upstreams=upstreams)))
        await settle()
        listeners = dict(newest["web"].of_type(LISTENER))
        assert Listener.FromString(listeners.pop("db:172.18.0.1:80").body).freebind.value
        assert listeners == dict(before.of_type(LISTENER))
        assert newest["web"].of_type(CLUSTER) == before.of_type(CLUSTER)
        assert "each as IP:PORT" in caplog.text


async def test_a_program_that_only_calls_neither_accepts_nor_attracts_calls() -> None:
    async with TaskScope("mesh") as scope:
        mesh = MeshInMemory(scope)
        job = sidecar("job", "job")
        mesh.set_token("job")
        mesh.register(job)
        newest = mesh.serve(scope, "job")
        for is_outbound_only in (False, True):
            mesh.register(replace(job, meta={"outbound-only": str(is_outbound_only).lower()}))
            await settle()
            for type_url, trace in (
                (LISTENER, b"0.0.0.0"),
                (LISTENER, b"local_app"),
                (ENDPOINT, b"10.9.0.1"),
            ):
                bodies = b"".join(row.body for row in newest["job"].of_type(type_url).values())
                assert (trace in bodies) != is_outbound_only
