"""Commands that close open connections also reach those into and out of branches (docs/design/envoy.md)."""

import asyncio
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from itertools import product

import pytest

from proconsul.domain.mesh.config_entries.disconnects import KEPT_MAX
from proconsul.net import tcp
from proconsul.util.errors import ProconsulError
from tests.sim.federation.layouts import hub_and_branch, starts_from
from tests.support.simulation.federation import Federation
from tests.support.simulation.services import AddedService

type Route = tuple[str, str]
"""The datacenters of the caller `admin` and of the called service `ssh`."""


class Sessions:
    """An open connection on each route. Wildcards admit them."""

    def __init__(self, federation: Federation, routes: list[Route]) -> None:
        self._federation = federation
        self._routes = routes
        self._open: set[Route] = set()
        for source in ("*", "branches:*"):
            federation.server().run(f"intention create {source} *")
        self._called = {
            name: self._add(name, "ssh", []) for name in sorted({called for _, called in routes})
        }
        self._callers = {
            name: self._add(name, "admin", [f"ssh.{to}" for at, to in routes if at == name])
            for name in sorted({caller for caller, _ in routes})
        }

    def _add(self, datacenter: str, name: str, upstreams: list[str]) -> AddedService:
        options = "" if datacenter in self._federation.branches else "-separate"
        return AddedService(self._federation.server(datacenter), name, upstreams, options)

    async def _hold(self, route: Route) -> None:
        address = "127.0.0.1", self._callers[route[0]]._port(f"ssh.{route[1]}")
        with suppress(ProconsulError):
            stream = await tcp.connect(address, asyncio.get_running_loop().time() + 5)
            await stream.write(b"hello")
            while await stream.read():
                self._open.add(route)
        self._open.discard(route)

    @contextmanager
    def closing(self, is_closed: Callable[[str, str], bool]) -> Iterator[None]:
        """Opens all connections, and expects that the block closes exactly those of some routes."""
        federation = self._federation
        for route in sorted({*self._routes} - self._open):
            caller = self._callers[route[0]]
            federation.until(lambda: caller.calls(self._called[route[1]]))  # noqa: B023 - it runs here
            caller.machine.spawn(self._hold(route))
        federation.until(lambda: self._open == {*self._routes})
        yield
        kept = {route for route in self._routes if not is_closed(*route)}
        federation.until(lambda: self._open <= kept)
        federation.sleep(3)
        assert self._open == kept


def two_relays_and_three_branches(federation: Federation) -> None:
    federation.add_datacenter("dc1", s1="server,gateway")
    federation.add_datacenter("dc2", t1="server,gateway")
    federation.set_relays("dc1", "dc2")
    for number in (1, 2, 3):
        federation.add_branch(f"shop{number}", **{f"box{number}": "server,gateway"})


@starts_from(hub_and_branch)
def test_a_disconnect_closes_connections_into_out_of_and_inside_a_branch(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    sessions = Sessions(federation, list(product(("dc1", "dc2"), repeat=2)))
    with sessions.closing(lambda *_: False):
        s1.run("intention disconnect admin other")
        assert not federation["t1"].try_run("intention disconnect admin ssh")
    with sessions.closing(lambda *_: True):
        s1.run("intention disconnect * *")
    with sessions.closing(lambda *route: route != ("dc1", "dc1")):
        s1.run("intention disconnect branches:admin ssh")
    with sessions.closing(lambda *_: True):
        s1.run("intention disconnect admin ssh")


@starts_from(hub_and_branch)
def test_a_denial_closes_what_wildcards_have_admitted_into_out_of_and_inside_a_branch(
    federation: Federation,
) -> None:
    s1 = federation["s1"]
    sessions = Sessions(federation, list(product(("dc1", "dc2"), repeat=2)))
    with sessions.closing(lambda *_: False):
        s1.run("intention create api ssh")
        s1.run("intention create branches:api ssh")
        s1.run("intention create -deny admin other")
    with sessions.closing(lambda *_: True):
        s1.run("intention create -deny admin ssh")
    s1.run("intention delete admin ssh")
    with sessions.closing(lambda *_: True):
        s1.run("intention delete * *")
        s1.run("intention delete branches:* *")


@pytest.mark.parametrize("is_deleted", [False, True])
@starts_from(hub_and_branch)
def test_a_request_reaches_an_absent_site_after_a_write_or_deletion_of_the_entry_mesh(
    federation: Federation, is_deleted: bool
) -> None:
    s1 = federation["s1"]
    sessions = Sessions(federation, [("dc2", "dc2")])
    written = {"Kind": "mesh", "Meta": {"team": "a"}, "AllowEnablingPermissiveMutualTLS": True}
    with sessions.closing(lambda *_: True):
        federation["t1"].stop("agent")
        s1.try_run("intention disconnect admin ssh")
        s1.put("/v1/config", written)
        if is_deleted:
            assert s1.http("DELETE", "/v1/config/mesh/mesh")
            assert not s1.get("/v1/config/mesh/mesh").get("AllowEnablingPermissiveMutualTLS")
        federation["t1"].restart("agent")
    with sessions.closing(lambda *_: False):
        s1.put("/v1/config", written)


@starts_from(hub_and_branch)
def test_the_command_names_the_request_that_it_displaces(federation: Federation) -> None:
    s1 = federation["s1"]
    meta = {f"proconsul-disconnect-{n}": f'["acme","*","db{n}"]' for n in range(KEPT_MAX)}
    s1.put("/v1/config", {"Kind": "mesh", "Meta": meta})
    assert "Note" not in s1.try_run("intention disconnect peer:acme/* db7").output
    assert "disconnect 'peer:acme/*' db0" in s1.try_run("intention disconnect web db").output


@pytest.mark.nightly
@starts_from(two_relays_and_three_branches)
def test_a_disconnect_spares_unrelated_branches_and_outlasts_an_absence_and_a_promotion(
    federation: Federation,
) -> None:
    routes = [("dc2", "shop1"), ("shop1", "shop1"), ("shop2", "shop1"), ("shop3", "shop3")]
    sessions = Sessions(federation, routes)
    assert "shop2" not in federation["box3"].get("/v1/catalog/datacenters")
    with sessions.closing(lambda caller, _: caller == "shop2"):
        federation.server().run("intention disconnect dc:shop2/* *")
    with sessions.closing(lambda *_: True):
        for relay in ("dc1", "dc2"):
            federation.cut_link(relay, "shop3")
        federation.server().run("intention disconnect admin ssh")
        federation.sleep(120)
        federation.heal()
    federation.promote("dc2")
    with sessions.closing(lambda *_: True):
        federation.server().run("intention disconnect * ssh")


@pytest.mark.nightly
@pytest.mark.parametrize(
    ("caller", "command"),
    [
        ("dc2", "machines withdraw dc2/t1 admin"),
        ("dc2", "machines revoke -force dc2/t1"),
        ("dc2", "federation remove -force dc2"),
        ("shop2", "machines withdraw shop2/box2 admin"),
        ("shop2", "machines revoke -force shop2/box2"),
        ("shop2", "federation remove shop2"),
        ("shop1", "machines withdraw shop1/box1 admin"),
    ],
)
@starts_from(two_relays_and_three_branches)
def test_taking_a_callers_access_away_closes_its_connection_into_a_branch(
    federation: Federation, caller: str, command: str
) -> None:
    sessions = Sessions(federation, [(caller, "shop1")])
    if caller != "shop1":
        with sessions.closing(lambda *_: False):
            federation.server(caller).stop("agent")  # A thief's Envoy gets no change.
    with sessions.closing(lambda *_: True):
        federation.server().try_run(command)  # The stopped agent cannot confirm it.
