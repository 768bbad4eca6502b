"""Envoy's active TCP health checks, with the intervals and thresholds of a cluster's resource."""

import logging
import re
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from envoy.config.core.v3.health_check_pb2 import UNHEALTHY

from proconsul.util.address import Address
from tests.support.simulation import envoy_rules as rules
from tests.support.simulation.kernel import Process
from tests.support.simulation.network import WAN_DELAY_S, Trail

log = logging.getLogger("proconsul.simulation.envoy")


@dataclass
class _Endpoint:
    address: Address
    is_checked: bool
    priority: int = 0
    marks: int = 0
    is_listed: bool = True
    is_listed_healthy: bool = True
    passes: bool | None = None
    """None until the first check, which decides alone."""
    streak: int = 0
    """The number of results in a row that contradict `passes`."""


class CheckedCluster:
    """`ask(address, marks, name, trail)` returns the response to a check, or None if it is lost."""

    def __init__(self, process: Process, cluster: Any, ask: Callable[..., bytes | None]) -> None:
        self.cluster = cluster
        self._process = process
        self._ask = ask
        (check,) = cluster.health_checks
        balancing = cluster.common_lb_config
        if not balancing.HasField("healthy_panic_threshold"):
            raise NotImplementedError("the model of Envoy panics only if no endpoint is healthy")
        self._may_panic = bool(balancing.healthy_panic_threshold.value)
        self._name, _ = rules.parse_hello(bytes.fromhex(check.tcp_health_check.send.text))
        parts = (bytes.fromhex(part.text) for part in check.tcp_health_check.receive)
        self._expected = re.compile(b".*".join(map(re.escape, parts)), re.DOTALL)
        self._thresholds = check.unhealthy_threshold.value, check.healthy_threshold.value
        self._settings = check
        self._has_traffic = False
        self._trail = Trail(process.host, self._name, (process.host,))
        self._endpoints: dict[Address, _Endpoint] = {}

    def update(self, assignment: Any) -> None:
        """By default, Envoy keeps using an endpoint that is no longer listed until its checks fail."""
        for endpoint in self._endpoints.values():
            endpoint.is_listed = False
        for group in assignment.endpoints:
            for row in group.lb_endpoints:
                address = rules.address(row.endpoint)
                is_checked = not row.endpoint.health_check_config.disable_active_health_check
                endpoint = self._endpoints.get(address)
                if endpoint is None or endpoint.is_checked != is_checked:
                    endpoint = self._endpoints[address] = _Endpoint(address, is_checked)
                    if is_checked:
                        self._process.call_soon(self._check, endpoint)
                    else:
                        endpoint.passes = True
                endpoint.priority = group.priority
                endpoint.marks = rules.marks(self.cluster, row)
                endpoint.is_listed = True
                endpoint.is_listed_healthy = row.health_status != UNHEALTHY
        self._prune()

    def _prune(self) -> None:
        lingers = not self.cluster.ignore_health_on_host_removal
        self._endpoints = {
            at: row
            for at, row in self._endpoints.items()
            if row.is_listed or (lingers and row.passes)
        }

    def stop(self) -> None:
        self._endpoints.clear()

    def healthy(self) -> list[_Endpoint]:
        return [row for row in self._endpoints.values() if row.passes and row.is_listed_healthy]

    def usable(self) -> list[tuple[Address, int]]:
        """Returns the healthy endpoints of the first priority that has some, with their numbers of marks."""
        healthy = self.healthy()
        if not healthy and self._may_panic:
            return [(row.address, row.marks) for row in self._endpoints.values()]
        first = min((row.priority for row in healthy), default=0)
        return [(row.address, row.marks) for row in healthy if row.priority == first]

    def note_traffic(self) -> None:
        self._has_traffic = True

    def _check(self, endpoint: _Endpoint) -> None:
        response = self._ask(endpoint.address, endpoint.marks, self._name, self._trail)
        passes = bool(self._expected.search(response or b""))
        timeout_s = self._settings.timeout.ToMilliseconds() / 1000
        taken_s = timeout_s if response is None else 4 * WAN_DELAY_S
        if passes and endpoint.passes is None:  # It stands in for the warming of a new cluster.
            taken_s = 0
        self._process.call_later(taken_s, self._record, endpoint, passes)

    def _record(self, endpoint: _Endpoint, passes: bool) -> None:
        if self._endpoints.get(endpoint.address) is not endpoint:
            return
        endpoint.streak = 0 if passes == endpoint.passes else endpoint.streak + 1
        if endpoint.passes is None or endpoint.streak >= self._thresholds[passes]:
            log.info("%s at %s: passes=%s", self.cluster.name, endpoint.address[0], passes)
            endpoint.passes = passes
            endpoint.streak = 0
            self._prune()
        self._process.call_later(self._pause_s(endpoint, passes), self._check, endpoint)

    def _pause_s(self, endpoint: _Endpoint, passes: bool) -> float:
        """Returns the first of the applicable intervals that is set."""
        check = self._settings
        if not self._has_traffic:
            first = check.no_traffic_healthy_interval if passes else check.no_traffic_interval
            intervals = [first, check.no_traffic_interval]
        elif endpoint.streak:
            intervals = [check.healthy_edge_interval if passes else check.unhealthy_edge_interval]
        else:
            intervals = [check.interval if passes else check.unhealthy_interval, check.interval]
        return next(filter(None, (interval.ToMilliseconds() for interval in intervals))) / 1000
