"""Routing settings whose proof needs Envoy's default idle timeout of 300 s to pass, or a federation."""

import json
import time
from base64 import b64encode
from pathlib import Path

import pytest

from proconsul.dev.mesh import Mesh, upstream
from proconsul.testing.worlds import AclSpec, DatacenterSpec, Worlds, WorldSpec
from tests.e2e.mesh_cases import HTTP, assert_served_by, one_datacenter
from tests.e2e.routing_site import Site
from tests.support.issuer_support import Issuer

pytestmark = [pytest.mark.netns, pytest.mark.peer, pytest.mark.nightly]


@pytest.mark.timeout(600)
def test_a_quiet_websocket_stays_open(worlds: Worlds, tmp_path: Path) -> None:
    with (
        one_datacenter(worlds, AclSpec()) as mesh,
        Site(mesh, tmp_path).websocket("/long") as quiet,
    ):
        time.sleep(310)
        quiet.sendall(b"hello\n")
        assert quiet.recv(6) == b"hello\n"


def test_a_failover_target_in_a_secondary_verifies_tokens(worlds: Worlds) -> None:
    issuer = Issuer()
    keys = b64encode(json.dumps(issuer.documents["/keys"]).encode()).decode()
    with worlds(WorldSpec((DatacenterSpec("dc1"), DatacenterSpec("dc2")), acl=AclSpec())) as world:
        mesh = Mesh(world)
        mesh.configure("proxy-defaults", "global", MeshGateway={"Mode": "local"}, **HTTP)
        targets = [{"Service": "spare", "Datacenter": "dc2"}]
        mesh.configure("service-resolver", "api", Failover={"*": {"Targets": targets}})
        mesh.configure("jwt-provider", "login", JSONWebKeySet={"Local": {"JWKS": keys}})
        sources = [{"Name": "web", "Action": "allow"}]
        jwt = {"Providers": [{"Name": "login"}]}
        mesh.configure("service-intentions", "spare", JWT=jwt, Sources=sources)
        mesh.service(world.host("dc2-g1"), "spare")
        api = mesh.service(world.host("dc1-g1"), "web", upstream("api")).upstreams["api"]
        assert_served_by(api, "spare", authorization=f"Bearer {issuer.sign()}")
        assert api.request("GET", "/")[0] == 403
