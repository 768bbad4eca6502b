"""`?cached` beside a real agent's: bodies, X-Cache, Age, and what Cache-Control changes."""

import http.client
import threading
import time
from collections.abc import Iterator

import pytest

from tests.interop.agent_support import AgentProcess, both_alone, needs_consul, until

pytestmark = [*needs_consul, pytest.mark.ci]
HEADERS = ("X-Cache", "Age", "X-Consul-Effective-Consistency")
type Response = tuple[int, dict[str, str | None], bytes]


@pytest.fixture(scope="module")
def agents(
    tmp_path_factory: pytest.TempPathFactory,
) -> Iterator[tuple[AgentProcess, AgentProcess]]:
    with both_alone(tmp_path_factory.mktemp("cached")) as pair:
        yield pair


def send(agent: AgentProcess, target: str, control: str = "") -> Response:
    connection = http.client.HTTPConnection(agent.address, 8500, timeout=60)
    try:
        connection.request("GET", target, headers={"Cache-Control": control} if control else {})
        response = connection.getresponse()
        body = response.read()
        headers = {name: response.getheader(name) for name in HEADERS}
        if (headers["Age"] or "").isdigit():
            headers["Age"] = "seconds"
        return response.status, headers, body
    finally:
        connection.close()


CONTROLS = ("", "", "max-age=3600", "must-revalidate", "max-age=0")
TARGETS = (
    "/v1/catalog/datacenters?cached",
    "/v1/catalog/services?cached",
    "/v1/catalog/service/consul?cached&stale",
    "/v1/health/service/consul?cached&passing",
    "/v1/health/service/none?cached",
    "/v1/discovery-chain/web?cached",
    "/v1/query/none/execute?cached",
    "/v1/catalog/datacenters",
    "/v1/catalog/nodes?cached",
    "/v1/catalog/node/vm?cached",
    "/v1/health/node/vm?cached",
    "/v1/health/state/any?cached",
    "/v1/kv/x?cached",
    "/v1/agent/connect/ca/roots",
    "/v1/connect/ca/roots?cached",
)


@pytest.mark.parametrize("target", TARGETS)
def test_same_headers_and_errors(agents: tuple[AgentProcess, AgentProcess], target: str) -> None:
    responses = [[send(agent, target, control)[:2] for control in CONTROLS] for agent in agents]
    assert responses[0] == responses[1]


@pytest.mark.parametrize(
    ("target", "control"),
    [
        ("/v1/health/service/web?cached&consistent", ""),
        ("/v1/health/service/web?cached&filter=Nope+==+1", ""),
        ("/v1/health/service/web?cached", "max-age=x"),
        ("/v1/health/service/web?cached", "stale-if-error=-"),
        ("/v1/health/service/web?cached&passing=maybe", ""),
        ("/v1/catalog/service/web?cached&dc=nowhere", ""),
        ("/v1/catalog/service/?cached", ""),
    ],
)
def test_same_errors(agents: tuple[AgentProcess, AgentProcess], target: str, control: str) -> None:
    ours, theirs = (send(agent, target, control) for agent in agents)
    assert ours[0] == theirs[0]
    assert ours[1] == theirs[1]
    if "nowhere" not in target:  # ours says which datacenter it does not know
        assert ours[2] == theirs[2]


@pytest.mark.parametrize("which", [0, 1], ids=["ours", "theirs"])
def test_changes_arrive_and_wake_the_waiters(
    agents: tuple[AgentProcess, AgentProcess], which: int
) -> None:
    agent = agents[which]
    target = "/v1/health/service/news?cached"
    assert send(agent, target)[2].strip() == b"[]"
    index = agent.index(target)
    found: list[Response] = []
    waiting = threading.Thread(
        target=lambda: found.append(send(agent, f"{target}&index={index}&wait=10m"))
    )
    waiting.start()
    time.sleep(0.05)
    agent.put("/v1/agent/service/register", {"Name": "news"})
    waiting.join()
    ((status, headers, body),) = found
    assert status == 200
    # It is a hit if the change overtook the request.
    assert (headers["X-Cache"], headers["Age"]) in {("MISS", None), ("HIT", "seconds")}
    assert b"news" in body
    until(lambda: b"news" in send(agent, target)[2])
    assert send(agent, target)[1]["X-Cache"] == "HIT"


def test_waiting_ends_in_time(agents: tuple[AgentProcess, AgentProcess]) -> None:
    for agent in agents:
        target = "/v1/catalog/service/later?cached"
        send(agent, target)
        index = agent.index(target)
        status, headers, body = send(agent, f"{target}&index={index}&wait=200ms")
        assert (status, headers["X-Cache"], body.strip()) == (200, "MISS", b"[]")


def test_matching_intentions_can_be_cached(agents: tuple[AgentProcess, AgentProcess]) -> None:
    """Consul #8875."""
    target = "/v1/connect/intentions/match?by=destination&name=db&cached"
    assert [send(agents[0], target)[1]["X-Cache"] for _ in range(2)] == ["MISS", "HIT"]
    assert agents[0].index(target)
