"""Nothing holds up the deletion of a token on its way to a branch: real agents and gateways at 1 Mbit/s."""

import re
import secrets
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from functools import partial
from itertools import count
from pathlib import Path
from uuid import uuid4

import pytest

from proconsul.dev import netns
from proconsul.dev.api import Api
from proconsul.dev.spec import HTTP_PORT, WanLink
from proconsul.dev.waiting import until
from proconsul.dev.wan_emulator import WanEmulator
from tests.e2e.setup_federation import Node
from tests.e2e.typed_machines import some_machines
from tests.support import peers

pytestmark = [pytest.mark.netns, pytest.mark.peer, pytest.mark.timeout(1500), pytest.mark.nightly]

NARROW = WanLink(0.08, bytes_per_s=125_000)
KEYS = 200
VALUE_BYTES = 100_000
POLICIES_PER_S = 10
DELETION_EVERY_S = 10
TOKENS = 90
"""The transfer of the keys has to end before they are used up."""


@contextmanager
def _hub_and_branch(directory: Path) -> Iterator[tuple[Api, Api, WanEmulator]]:
    """Yields the APIs of both, with management tokens, and the link between them."""
    peers.namespaces()
    with some_machines(directory, range(1, 4)) as (first, second, router):
        settings = (
            "all.rp_filter",
            "default.rp_filter",
            "all.send_redirects",
            "lan.send_redirects",
        )
        netns.sysctl(router.namespace, *(f"net.ipv4.conf.{name}=0" for name in settings))
        netns.sysctl(router.namespace, "net.ipv4.ip_forward=1")
        for here, there in ((first, second), (second, first)):
            here.types(f"ip route add {there.address} via {router.address}")
            here.types(f"PATH={Path(peers.envoy()).parent}:$PATH")
        with closing(WanEmulator(router.namespace, "lan")) as link:
            link.shape(WanLink(NARROW.round_trip_s))
            hub = Node(first, "dc1", "s1", "server,gateway")
            hub_api = _set_up(hub, "")
            output = hub.until("proconsul federation invite -branch -role server,gateway shop")
            invitation = re.findall(r"proconsul1_\S+", output)[0]
            shop = Node(second, "shop", "box", "server,gateway")
            yield hub_api, _set_up(shop, f"-join {invitation}"), link


def _set_up(node: Node, options: str) -> Api:
    assert not node.set_up(options)
    token = node.run("cat own/config/tokens/management")
    node.run(f"export CONSUL_HTTP_TOKEN={token}")
    node.wait_until_ready()
    return Api(partial(netns.connect, node.shell.namespace, ("127.0.0.1", HTTP_PORT)), 30, token)


def _write_constantly(hub: Api, policy_bytes: int, stop: threading.Event) -> None:
    """Writes new policies, and after each tenth one its number as a shared key."""
    began = time.monotonic()
    for number in count():
        rules = f'key "{secrets.token_hex(policy_bytes // 2)}" {{ policy = "read" }}'
        hub.put("/v1/acl/policy", {"Name": f"written-{number}", "Rules": rules})
        if number % 10 == 0:
            hub.kv_put("prices/clock", str(number))
        if stop.wait(began + (number + 1) / POLICIES_PER_S - time.monotonic()):
            return


def _revocation_s(hub: Api, shop: Api, accessor: str) -> float:
    """Deletes a token, and returns the time for which it still works in the branch."""
    till = Api(shop.connect, 30, shop.get(f"/v1/acl/token/{accessor}")["SecretID"])

    def status() -> int:
        return till.request("GET", "/v1/kv/till")[0]

    assert status() == 200
    began = time.monotonic()
    hub.delete(f"/v1/acl/token/{accessor}")
    while (last := status()) == 200 and time.monotonic() < began + 60:
        time.sleep(0.1)
    assert last == 403
    return time.monotonic() - began


def _written_policies(api: Api) -> int:
    """Returns their number, and checks that none is missing in between."""
    names = {row["Name"] for row in api.get("/v1/acl/policies") if "written-" in row["Name"]}
    assert names == {f"written-{number}" for number in range(len(names))}
    return len(names)


def _clock(api: Api) -> bytes:
    """Returns the last number that `_write_constantly` has shared, or nothing."""
    return api.request("GET", "/v1/kv/prices/clock?raw")[2]


@pytest.mark.parametrize(
    "policy_bytes",
    [pytest.param(20, marks=pytest.mark.explore), 20_000],
    ids=["small", "more-than-the-link-carries"],
)
def test_a_token_ends_within_10_s_during_a_large_transfer_and_constant_writes(
    tmp_path: Path, policy_bytes: int
) -> None:
    stop = threading.Event()
    with _hub_and_branch(tmp_path) as (hub, shop, link), ThreadPoolExecutor() as pool:
        accessors = _tokens_for_the_till(hub, shop)
        for number in range(KEYS):
            hub.kv_put(f"prices/{number}", secrets.token_hex(VALUE_BYTES // 2))
        hub.kv_put("prices/clock", "before")
        link.shape(NARROW)
        entry = {"Kind": "shared-keys", "Name": "prices", "Prefix": "prices/", "AllBranches": True}
        hub.put("/v1/config", entry)
        writer = pool.submit(_write_constantly, hub, policy_bytes, stop)
        began = time.monotonic()
        delays_s = []
        acl_states = set()
        key_states: set[bytes] = set()
        try:
            while len(key_states) < 3:
                assert accessors, "the branch does not complete states of the keys"
                delays_s.append(_revocation_s(hub, shop, accessors.pop()))
                time.sleep(max(0, DELETION_EVERY_S - delays_s[-1]))
                acl_states.add(_written_policies(shop))
                key_states.update(filter(None, [_clock(shop)]))
                print(
                    f"[measured] at {time.monotonic() - began:.0f} s: the token ended after"
                    f" {delays_s[-1]:.1f} s; {max(acl_states)} policies, {len(key_states)} states of keys"
                )
        finally:
            stop.set()
        writer.result()
        assert _written_policies(hub) > 0.9 * POLICIES_PER_S * (time.monotonic() - began)
        assert len(shop.get("/v1/kv/prices/?keys")) == KEYS + 1
        assert max(delays_s) < 10
        assert len(acl_states - {0}) >= 3


def _tokens_for_the_till(hub: Api, shop: Api) -> list[str]:
    """Returns the accessors of global tokens that may read the key `till` in the branch."""
    shop.kv_put("till", "open")
    hub.put("/v1/acl/policy", {"Name": "till", "Rules": 'key "till" { policy = "read" }'})
    accessors = [str(uuid4()) for _ in range(TOKENS)]
    for accessor in accessors:
        hub.put("/v1/acl/token", {"AccessorID": accessor, "Policies": [{"Name": "till"}]})
    until(lambda: shop.get(f"/v1/acl/token/{accessors[-1]}"), "the tokens in the branch", 60)
    return accessors
