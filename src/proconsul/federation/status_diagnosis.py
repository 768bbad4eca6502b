"""Says why a datacenter, its gateways or its servers do not answer, from what the probes found.

Most failures behind a gateway look alike. What the same gateway answers for our own datacenter, and what the
other datacenter's gateways answer directly, shows whose fault it is.
"""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import replace

from proconsul.domain.catalog import CheckServiceNode
from proconsul.federation.locator import Gateway, GatewayLocator, exposed
from proconsul.federation.status_causes import Cause, Failure, failure_of, is_silent
from proconsul.federation.status_probe import ProbeOutcome
from proconsul.rpc.dialer import DialStage, HopError
from proconsul.util.errors import ProconsulError


class Diagnosis:
    """Diagnoses the results for one datacenter."""

    def __init__(
        self,
        name: str,
        locator: GatewayLocator | None,
        gateways: Sequence[Gateway],
        registered: Sequence[CheckServiceNode],
        *,
        is_own: bool,
        has_route: bool,
        has_servers: bool,
    ) -> None:
        """`has_route` is False if `gateways` are only those that calls do not use any more."""
        self._name, self._locator = name, locator
        self._gateways, self._registered = gateways, registered
        self._is_own, self._has_route, self._has_servers = is_own, has_route, has_servers

    def gateway(
        self,
        gateway: Gateway,
        outcome: ProbeOutcome,
        home: ProbeOutcome | None,
        beyond: Sequence[tuple[Gateway, ProbeOutcome]],
    ) -> ProbeOutcome:
        failure = outcome.failure
        if failure is None or not is_silent(failure):
            return outcome
        own = outcome if self._is_own else home
        if failure.timed_out and own is not None and own.failure and own.failure.timed_out:
            return ProbeOutcome(self._hung(failure, gateway))
        # Without a route, a handshake may also end in a timeout, but the failure belongs to routing by SNI
        failure = replace(failure, hop=DialStage.SNI)
        if home is None:
            return ProbeOutcome(self._nothing_behind(failure, gateway))
        if not home.is_ok:
            return ProbeOutcome(
                replace(
                    failure,
                    cause=Cause.GATEWAY_ROUTES_NOTHING,
                    reason=f"the local gateway {gateway} routes nothing, not even to the servers of "
                    f"its own datacenter ({failure.reason})",
                    remedy="check that the gateway was started with -expose-servers, gets its "
                    "configuration from its agent, and can reach the servers' RPC port",
                )
            )
        return ProbeOutcome(self._beyond(failure, gateway, beyond))

    @staticmethod
    def _hung(failure: Failure, gateway: Gateway) -> Failure:
        """The gateway says nothing, even when asked for a server of our own datacenter, which is alive."""
        return replace(
            failure,
            cause=Cause.GATEWAY_SILENT,
            reason=f"the local gateway {gateway} accepts connections, but answers none ({failure.reason})",
            remedy="its Envoy hangs or is overloaded: look at its process and its host, and restart it",
        )

    def _nothing_behind(self, failure: Failure, gateway: Gateway) -> Failure:
        """The gateway belongs to the requested datacenter itself, so its servers are missing."""
        return replace(
            failure,
            cause=Cause.REMOTE_SERVERS_UNREACHABLE
            if not self._is_own
            else Cause.GATEWAY_ROUTES_NOTHING,
            reason=f"the gateway {gateway} of {self._name} listens, but no server answers through it "
            f"({failure.reason})",
            remedy=f"check that the servers of {self._name} are running, that the gateway can reach "
            "their RPC port, and that it was started with -expose-servers",
        )

    def _beyond(
        self, failure: Failure, gateway: Gateway, beyond: Sequence[tuple[Gateway, ProbeOutcome]]
    ) -> Failure:
        """The local gateway works for our own servers, so the fault is further away."""
        works = f"the local gateway {gateway} works"
        if not beyond:
            return replace(
                failure,
                cause=Cause.GATEWAY_LACKS_ROUTE,
                reason=f"{works}, but no gateway of {self._name} is known here, so it has no route",
                remedy=f"register a mesh gateway in {self._name} and wait for its federation state; "
                "if that does not arrive, look at the replication",
            )
        if any(outcome.is_ok for _, outcome in beyond):
            reached = next(str(g) for g, outcome in beyond if outcome.is_ok)
            return replace(
                failure,
                cause=Cause.GATEWAY_LACKS_ROUTE,
                reason=f"{works}, and {self._name}'s gateway {reached} answers when asked directly: "
                "the local gateway does not route the name, or cannot reach that gateway",
                remedy="look at the local gateway's configuration (its agent's log, Envoy's admin "
                f"port) and at its route to {reached}",
            )
        failures = [(g, o.failure) for g, o in beyond if o.failure is not None]
        details = "; ".join(
            f.reason if str(g) in f.reason else f"{g}: {f.reason}" for g, f in failures
        )
        # A gateway that accepts connections but says nothing passed them to a server that hangs or is gone
        listening = [g for g, f in failures if is_silent(f)]
        if listening:
            return replace(
                failure,
                cause=Cause.REMOTE_SERVERS_UNREACHABLE,
                reason=f"{works}, and the gateway {listening[0]} of {self._name} listens, but no "
                f"server answers through it ({details})",
                remedy=f"check that the servers of {self._name} are running, that its gateway can "
                "reach their RPC port, and that neither they nor its Envoy hang",
            )
        gone = "" if exposed(self._registered) else " and are not registered any more"
        return replace(
            failure,
            cause=Cause.REMOTE_GATEWAY_UNREACHABLE,
            reason=f"the gateways of {self._name} do not answer{gone}, although {works} "
            f"(tried directly from a server: {details})",
            remedy=f"start the gateways of {self._name}. If they are running, check their WAN "
            f"addresses, the firewalls between them and {gateway}, and the servers behind them",
        )

    def server(self, node: str, outcome: ProbeOutcome, through: list[ProbeOutcome]) -> ProbeOutcome:
        failure = outcome.failure
        if failure is None or not self._gateways or self._is_own:
            if failure is not None and failure.hop is DialStage.DIAL:
                message = (
                    f"start the server {node}. If it is running, check that its RPC port is open"
                )
                changed = replace(failure, cause=Cause.SERVER_UNREACHABLE, remedy=message)
                return ProbeOutcome(changed)
            return outcome
        if not self._has_route:
            return ProbeOutcome(self._unused_gateway(through))
        if not is_silent(failure):
            return outcome
        if any(o.is_ok for o in through):
            return ProbeOutcome(
                replace(
                    failure,
                    hop=DialStage.SNI,
                    cause=Cause.SERVER_DOWN,
                    reason=f"the server {node} does not answer through the gateways, although other "
                    f"servers of {self._name} do",
                    remedy=f"start {node}. If it is running, check that it is in the catalog of "
                    f"{self._name}, and that the gateways there can reach its RPC port",
                )
            )
        better = next((o.failure for o in through if o.failure is not None), failure)
        return ProbeOutcome(better)

    def verdict(
        self,
        whole_route: ProbeOutcome,
        leader: str,
        servers: list[ProbeOutcome],
        through: list[ProbeOutcome],
    ) -> Failure | None:
        """Returns the reason why the datacenter is not reachable, or None if it is."""
        if whole_route.is_ok:
            if leader:
                return None
            return failure_of(ProconsulError("No cluster leader"))
        failure = whole_route.failure
        assert failure is not None
        if failure.cause in (Cause.ACL, Cause.NO_LEADER) or self._is_own:
            return failure
        if self._gateways and not self._has_route:
            return self._unused_gateway(through)
        for outcomes in (servers, through):
            explained = [o.failure for o in outcomes if o.failure is not None]
            telling = [f for f in explained if not is_silent(f)]
            if telling and len(explained) == len(outcomes):
                return telling[0]
        if self._locator is not None and not self._gateways:
            return failure_of(HopError(DialStage.NO_GATEWAY, self._name, self._no_gateway()))
        if not self._has_servers:
            return Failure(
                DialStage.UNKNOWN_DATACENTER,
                Cause.UNKNOWN_DATACENTER,
                f"no server of {self._name} is in the WAN pool",
                "its servers have not joined yet, or were forgotten: look at `members -wan` here "
                "and at the log of its servers",
            )
        return failure

    def _unused_gateway(self, through: Sequence[ProbeOutcome]) -> Failure:
        """No usable gateway is left. Returns the fault of the last ones, which is the real cause."""
        why = self._no_gateway()
        failure = next((o.failure for o in through if o.failure is not None), None)
        if failure is None or any(o.is_ok for o in through):
            return Failure(
                DialStage.NO_GATEWAY,
                Cause.NO_GATEWAY,
                f"{why}; it answers when asked directly",
                "its Envoy runs, so correct its check or its registration",
            )
        return replace(failure, reason=f"{failure.reason}; {why}")

    def _no_gateway(self) -> str:
        locator = self._locator
        return locator.describe() if locator is not None else ""
