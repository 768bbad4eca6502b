"""Gates for tests that have no whole server."""

from typing import Any

from proconsul.net.stream import PeerInfo
from proconsul.rpc.delta import delta_hooks
from proconsul.rpc.from_branch.gate import BranchLimits
from proconsul.rpc.gate import CallGate
from proconsul.rpc.hooks import CallHooks
from proconsul.rpc.policy import CallSender, CallStage, ServerCondition
from proconsul.rpc.serve import LocalCalls
from proconsul.rpc.table import Method
from proconsul.rpc.token_watches import TokenWatches
from proconsul.runtime.shield import WriteShield
from proconsul.telemetry.metrics import Metrics


class GivenFacts:
    """A server without the managed CA or verified names, whose condition a test may replace."""

    datacenter = "dc1"

    def __init__(self, **condition: Any) -> None:
        self.state = ServerCondition(**condition)

    def condition(self) -> ServerCondition:
        return self.state

    def has_agent(self, node: str) -> bool:
        return False

    def sender(self, method: Method, peer: PeerInfo, branch: str, stage: CallStage) -> CallSender:
        return CallSender(is_server=True, is_listed=True, branch=branch)


def ordinary_gate(server: Any) -> CallGate:
    return CallGate(GivenFacts(), server, hold_s=0)


def open_checks(
    server: Any,
    metrics: Metrics | None = None,
    watches: TokenWatches | None = None,
    gate: CallGate | None = None,
) -> dict[str, Any]:
    """Returns the parts of a `Forwarder` in a federation without branches or older servers."""
    metrics = metrics or Metrics()
    watches = watches or TokenWatches(server.resolve_token_later)
    gate = gate or ordinary_gate(server)
    return {
        "local": LocalCalls(server, gate, metrics, watches, WriteShield(), lambda _token: ""),
        "check_write": lambda _datacenter, _request: None,
        "hooks": [CallHooks(branch_limits=BranchLimits(Metrics())), delta_hooks()],
    }
