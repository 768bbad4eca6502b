"""Clusters of servers, ours and real Consul's mixed, for the tests of quorums."""

from typing import Any

from tests.interop.agent_support import (
    KEEP_DEAD,
    OURS,
    STEADY,
    THEIRS,
    AgentProcess,
    Agents,
    current,
    until,
)

type Letters = dict[str, tuple[str, ...]]
PROGRAMS: Letters = {"o": OURS, "t": THEIRS}

STATE = (
    "/v1/kv/?recurse", "/v1/kv/?keys", "/v1/catalog/nodes", "/v1/catalog/services",
    "/v1/catalog/node/s0", "/v1/catalog/node/s1", "/v1/catalog/node/s2", "/v1/catalog/node/n1",
    "/v1/catalog/service/web", "/v1/catalog/service/gw", "/v1/health/state/any",
    "/v1/health/service/web", "/v1/internal/federation-states", "/v1/connect/ca/roots",
    "/v1/operator/autopilot/configuration", "/v1/status/leader",
)  # fmt: skip


class MixedQuorum:
    """Servers by name, on addresses of their own, that expect each other."""

    def __init__(
        self,
        agents: Agents,
        mixture: str,
        raft_multiplier: int = 5,
        leader_multiplier: int = 3,
        **config: Any,
    ) -> None:
        config["autopilot"] = KEEP_DEAD | config.get("autopilot", {})
        self.servers = [
            agents.make(
                current() if letter == "c" else PROGRAMS[letter],
                f"s{i}", server=True, bootstrap_expect=len(mixture),
                connect={"enabled": True}, retry_interval="1s",
                # The majority kind has the shorter timeouts, so it usually leads first.
                performance={
                    **STEADY,
                    "raft_multiplier": leader_multiplier if letter == mixture[1] else raft_multiplier,
                }, **config,
            )
            for i, letter in enumerate(mixture)
        ]  # fmt: skip
        for server in self.servers:
            server.config["retry_join"] = [s.address for s in self.servers]
            server.start()

    def leader(self, among: list[AgentProcess] | None = None) -> AgentProcess:
        """Returns the leader on which all of `among` agree, by default all servers."""
        return leader_of(among or self.servers)

    def led_by(self, *, ours: bool) -> None:
        """Restart leaders of the other kind until this kind leads."""
        pass_leadership(self.servers, to_ours=ours)
        self.settled()

    def settled(self) -> None:
        """Three voters, alive, with their nodes in the catalog."""
        self.leader()
        for server in self.servers:
            until(lambda s=server: voters(s) == self.names())
            until(lambda s=server: set(s.members().items()) == {(n, 1) for n in self.names()})
        until(lambda: len(self.servers[0].get("/v1/health/service/consul?passing")) == 3)

    def names(self) -> set[str]:
        return {server.name for server in self.servers}

    def same_everywhere(self) -> dict[str, Any]:
        """The state as every server has it by itself, which must be the same within seconds."""

        def dump(server: AgentProcess) -> dict[str, Any]:
            found = {}
            for target in STATE:
                response = server.request("GET", target + ("&stale" if "?" in target else "?stale"))
                found[target] = (response[0], response[2], response[1].get("X-Consul-Index"))
            return {key: _comparable(key, value) for key, value in found.items()}

        def equal() -> dict[str, Any]:
            first, *others = [dump(server) for server in self.servers]
            for server, other in zip(self.servers[1:], others, strict=True):
                for key, value in first.items():
                    assert value == other[key], f"{key} at {server.name}: {value} != {other[key]}"
            return first

        return until(equal, interval_s=0.2)


def leader_of(servers: list[AgentProcess]) -> AgentProcess:
    """Waits until all the servers name one of them as their leader, and returns it."""

    def named() -> AgentProcess | None:
        leaders = {server.leader() for server in servers}
        return next((server for server in servers if leaders == {f"{server.address}:8300"}), None)

    return until(named)


def pass_leadership(servers: list[AgentProcess], *, to_ours: bool) -> None:
    """Restarts leaders until one of the wanted program is elected."""
    while (leader := leader_of(servers)).ours is not to_ours:
        leader.stop()
        leader_of([server for server in servers if server is not leader])
        leader.start()


def insist(server: AgentProcess, target: str, body: Any) -> None:
    """Repeats an idempotent write until it is acknowledged, since any election may interrupt it."""
    until(lambda: server.put(target, body))


def _comparable(target: str, response: tuple[int, bytes, str | None]) -> Any:
    if target.startswith("/v1/catalog/services"):
        # Consul collects tags in a map: their order changes from one response to the next.
        return response[0], sorted(response[1]), response[2]
    if target.startswith("/v1/catalog/node/") and response[1] == b"null":
        return response[
            :2
        ]  # Consul's index for a missing node falls to 1, and ours rises on purpose
    return response


def term_of(server: AgentProcess) -> int:
    """Returns the server's Raft term."""
    return int(server.get("/v1/agent/self")["Stats"]["raft"]["term"])


def voters(server: AgentProcess) -> set[str]:
    """Names of the voters as a server sees them."""
    configuration = server.get("/v1/operator/raft/configuration?stale")
    # Null for a moment in a server that knows its leader already, but has no entry of it yet
    return {server["Node"] for server in configuration["Servers"] or () if server["Voter"]}


def write_something(server: AgentProcess, tag: str) -> None:
    """Writes of all sorts, through any server."""
    for i in range(8):
        insist(server, f"/v1/kv/{tag}/{i}?flags={i}", f"value {i}")
    server.request("DELETE", f"/v1/kv/{tag}/3")
    insist(
        server, "/v1/catalog/register",
        {
            "Node": "n1", "Address": "1.1.1.1", "NodeMeta": {"tag": tag},
            "Service": {"Service": "web", "Port": 80, "Tags": ["b", "a"], "Meta": {"k": tag}},
            "Checks": [{"Name": "c", "Status": "passing", "ServiceID": "web", "Notes": tag}],
        },
    )  # fmt: skip
    insist(
        server, "/v1/catalog/register",
        {
            "Node": "n1", "Address": "1.1.1.1",
            "Service": {
                "Service": "gw", "Kind": "mesh-gateway", "Port": 8443,
                "Meta": {"consul-wan-federation": "1"},
                "TaggedAddresses": {"wan": {"Address": "9.9.9.9", "Port": 1}},
                "Proxy": {"Config": {"a": {"b": [1, "x", 1.5, {"c": True}]}}},
            },
        },
    )  # fmt: skip


def write_what_only_real_ones_write(server: AgentProcess, tag: str) -> None:
    """Commands of the real leader that ours must apply as a follower, or carry along."""
    for body in (
        {"Kind": "proxy-defaults", "Name": "global", "Config": {"tag": tag}},
        {"Kind": "service-defaults", "Name": "db", "Protocol": "http"},
        {"Kind": "service-resolver", "Name": "db", "ConnectTimeout": "3s"},
    ):
        insist(server, "/v1/config", body)
    server.request("DELETE", "/v1/config/service-resolver/db")
    intention = {"SourceName": tag, "DestinationName": "db", "Action": "allow"}
    assert server.request("POST", "/v1/connect/intentions", intention)[0] == 200
    assert (
        server.request("POST", "/v1/query", {"Name": tag, "Service": {"Service": "web"}})[0] == 200
    )
    insist(server, "/v1/txn", [{"KV": {"Verb": "set", "Key": f"{tag}/txn", "Value": "dA=="}}])
    session = until(lambda: server.put("/v1/session/create", {"Name": tag, "TTL": "600s"}))["ID"]
    assert server.put(f"/v1/kv/{tag}/locked?acquire={session}", b"l") is True
    server.put("/v1/operator/autopilot/configuration?cas=0", {"CleanupDeadServers": True})
    server.put("/v1/event/fire/e", b"x")


def write_by_its_own(
    cluster: MixedQuorum, tag: str, among: list[AgentProcess] | None = None
) -> None:
    """What a real leader can write, if one leads."""
    leader = cluster.leader(among)
    if not leader.ours:
        write_what_only_real_ones_write(leader, tag)
