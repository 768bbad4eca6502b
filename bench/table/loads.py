"""The loads that three servers get. Most are sent by `wrk`."""

import http.client
import json
import selectors
import tempfile
import time
from contextlib import ExitStack, closing
from dataclasses import dataclass

from bench import beside
from bench.table.quorum import KEYS, Quorum

# Requests are formatted in advance where possible, since wrk shares the cores with the servers.
MANY_KEYS = """
local reads, count, writes_every = {}, 0, %d
init = function()
  for i = 1, %d do reads[i] = wrk.format("GET", "/v1/kv/k" .. (i - 1)) end
end
request = function()
  count = count + 1
  local key = math.random(#reads)
  if writes_every == 0 or count %% writes_every ~= 0 then return reads[key] end
  return wrk.format("PUT", "/v1/kv/k" .. (key - 1), nil, os.time() .. " is a new value " .. count)
end
"""
PUT = """
local count = 0
request = function()
  count = count + 1
  return wrk.format("PUT", "/v1/kv/w" .. (count % 1000), nil, "a value of some length: " .. count)
end
"""
REGISTER = """
local count = 0
request = function()
  count = count + 1
  local body = '{"Node":"r%d","Address":"10.2.0.1","Service":{"Service":"api","Port":%d}}'
  return wrk.format("PUT", "/v1/catalog/register", nil, body:format(count % 100, 1 + count % 59999))
end
"""
WATCHERS = 1000
SETTLE_S = 1.0
"""The time that a server gets to receive all blocking queries."""


@dataclass(frozen=True, slots=True)
class Load:
    """Requests on kept-alive connections, each of which has one request in flight."""

    work: str
    path: str = "/v1/kv/k0"
    connections: int = 32
    script: str = ""
    """Lua for wrk, if the requests differ."""
    at_follower: bool = False
    warm_up_s: int = 0
    """How long the load runs before it is measured."""
    shows_p99: bool = False

    def run(self, servers: Quorum, seconds: int) -> tuple[float, float]:
        """Returns requests a second and their p99 in ms. Raises SystemExit unless all succeed."""
        host = servers.follower() if self.at_follower else servers.leader()
        return run_script(host, self.path, self.script, seconds, self.connections)


def run_script(
    host: str, path: str, lua: str, seconds: int, connections: int, *, token: str = ""
) -> tuple[float, float]:
    """Runs wrk with a script. Returns requests a second and their p99 in ms."""
    with tempfile.NamedTemporaryFile("w", suffix=".lua") as script:
        script.write(lua)
        script.flush()
        url = f"http://{host}:{beside.PORT}{path}"
        return beside.rate_and_p99_ms(url, seconds, connections, token=token, script=script.name)


HEALTH = "/v1/health/service/web"
LOADS = (
    Load("KV GET, 1 connection (cached)", connections=1),
    Load("KV GET (cached)", shows_p99=True),
    Load("KV GET at a follower (revalidated)", at_follower=True),
    Load("KV GET at a follower, `stale` (cached)", "/v1/kv/k0?stale", at_follower=True),
    Load("KV GET at a follower, `consistent` (revalidated)", "/v1/kv/k0?consistent", at_follower=True),
    Load("KV GET of 10,000 keys (cached)", script=MANY_KEYS % (0, KEYS), warm_up_s=5),
    Load("KV GET of 10,000 keys with 5% writes (cached)", script=MANY_KEYS % (20, KEYS)),
    Load("KV GET of 10,000 keys at a follower (revalidated)", script=MANY_KEYS % (0, KEYS),
         at_follower=True),
    Load("health of 10 instances (cached)", f"{HEALTH}10"),
    Load("health of 200 instances (cached)", f"{HEALTH}200", shows_p99=True),
    Load("health of 1,000 instances (cached)", f"{HEALTH}1000"),
    Load("health of 200 at a follower, `passing`, `stale` (cached)", f"{HEALTH}200?passing&stale",
         at_follower=True),
    Load("list of services (cached)", "/v1/catalog/services", shows_p99=True),
    Load("list of 1,000 nodes (cached)", "/v1/catalog/nodes"),
    Load("KV PUT, 1 connection", connections=1, script=PUT),
    Load("KV PUT", script=PUT, shows_p99=True),
    Load("KV PUT, 128 connections", connections=128, script=PUT),
    Load("KV PUT at a follower", script=PUT, at_follower=True, shows_p99=True),
    Load("registrations", script=REGISTER, shows_p99=True),
    Load("registrations at a follower", script=REGISTER, at_follower=True, shows_p99=True),
)  # fmt: skip


DNS_QUESTIONS = {
    "A of 10 instances (cached)": ("web10.service.consul", "A", 0),
    "SRV of 200 instances (cached)": ("web200.service.consul", "SRV", 0),
}
WATCHED = {"a key": "/v1/kv/x", "10 instances": f"{HEALTH}10"}


def wake_ms(servers: Quorum, path: str) -> float:
    """Returns the time from a write until the last of 1,000 queries that wait for it has its response."""
    host = servers.leader()
    with ExitStack() as stack, selectors.DefaultSelector() as selector:
        writer, *watchers = (
            stack.enter_context(closing(http.client.HTTPConnection(host, beside.PORT, timeout=30)))
            for _ in range(1 + WATCHERS)
        )
        writer.request("GET", path)
        index = _index(writer)
        for watcher in watchers:
            watcher.request("GET", f"{path}?index={index}&wait=20s")
            selector.register(watcher.sock, selectors.EVENT_READ)
        time.sleep(SETTLE_S)
        began = time.perf_counter()
        writer.request("PUT", "/v1/txn", _change(str(began)))
        # The responses are small. They are parsed later, to keep that out of the figure.
        while selector.get_map():
            for key, _ in selector.select():
                selector.unregister(key.fd)
        took_s = time.perf_counter() - began
        if any(_index(watcher) <= index for watcher in watchers):
            raise SystemExit(f"{host}: a blocking query ended without the change")
        return took_s * 1e3


def _change(text: str) -> str:
    """Returns a transaction that changes everything in WATCHED."""
    check = {
        "Node": "n0",
        "CheckID": "web10",
        "ServiceID": "web10",
        "Status": "passing",
        "Output": text,
    }
    key = {"Verb": "set", "Key": "x", "Flags": time.monotonic_ns()}
    return json.dumps([{"KV": key}, {"Check": {"Verb": "set", "Check": check}}])


def _index(connection: http.client.HTTPConnection) -> int:
    response = connection.getresponse()
    response.read()
    return int(response.headers["X-Consul-Index"])
