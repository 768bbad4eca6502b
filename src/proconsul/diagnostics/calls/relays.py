"""Evaluates the relay on a call's route, from the setting and from the servers' probes.

See docs/design/tunnels.md.
"""

from copy import replace

from proconsul.diagnostics.calls.report import Hop
from proconsul.diagnostics.overview.findings import problem_of
from proconsul.diagnostics.overview.matrix_rows import round_trip_ms
from proconsul.domain.diagnosis.causes import calls
from proconsul.federation.status.probed_route import ProbedRoute


def no_relay(here: str, obstacle: str) -> Hop:
    """Returns the hop of a sidecar that dials remote gateways itself. Its firewall may still allow that."""
    reason = f"{obstacle}, and a call in the gateway mode remote gets no relay."
    return Hop("relay", here).unknown(calls.NO_RELAY.found(reason))


def relay_hop(probe: ProbedRoute) -> Hop:
    """Returns the hop of the relay that the probe has found in use. A detour is not a failure."""
    details = [problem_of(probe.detour).reason] if probe.detour else []
    reason = f"The gateways reach {probe.datacenter} through {probe.via}.{_round_trip(probe)}"
    return Hop("relay", probe.via).works(reason).with_details(details, len(details))


def with_route(hops: list[Hop], probe: ProbedRoute) -> list[Hop]:
    """Returns the hops of a call in the gateway mode `local`, updated with the route in use."""
    found: list[Hop] = []
    for hop in hops:
        if hop.hop == "remote-gateway" and probe.via:
            found += [relay_hop(probe), hop]
        elif (
            hop.hop == "remote-gateway" and found[-1].hop != "relay" and not probe.outbound_faults()
        ):
            found.append(
                replace(hop, reason=f"{hop.reason} The link is direct.{_round_trip(probe)}")
            )
        elif hop.hop != "relay" or not probe.via:
            found.append(hop)
    return found


def _round_trip(probe: ProbedRoute) -> str:
    time_ms = round_trip_ms(probe)
    return "" if time_ms is None else f" A round trip between the servers takes {time_ms:.1f} ms."
