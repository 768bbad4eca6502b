"""Lets years pass in a simulated federation, and reads the authorities that its sites use."""

from collections.abc import Iterator
from typing import NamedTuple

from proconsul.domain.enrolment.agent_ca import AGENT_CA
from proconsul.pki.certificates import facts_of
from tests.support.simulation.federation import Federation
from tests.support.simulation.machine import Machine

HOUR_S = 3600
DAY_S = 24 * HOUR_S
YEAR_S = 365 * DAY_S


class Authority(NamedTuple):
    """A root or an intermediate. `lifetime_s` is the configured one."""

    kind: str
    pem: str
    lifetime_s: float

    @property
    def ends_s(self) -> float:
        return facts_of(self.pem).validity.ends_s

    @property
    def is_root(self) -> bool:
        return self.kind.endswith("root")


def authorities(server: Machine) -> Iterator[Authority]:
    """Yields the certificates under which a running server's datacenter signs."""
    store = server.agent.core.server.context.store
    state = store.metadata.get(AGENT_CA).value
    root = state.trust.signing_root
    yield Authority("agents' root", root.certificate, 10 * YEAR_S)
    yield Authority("agents' signer", state.signer(root).certificate, 10 * YEAR_S)
    yield Authority("mesh root", store.connect.active_root().value.root_cert, 10 * YEAR_S)
    for signer in store.connect.signing_states():
        if signer.intermediate_cert:
            yield Authority("mesh intermediate", signer.intermediate_cert, YEAR_S)


def roots_of(server: Machine) -> set[str]:
    return {each.pem for each in authorities(server) if each.is_root}


def skip(federation: Federation, seconds: float, settle_s: float = 10) -> None:
    """Advances the wall clock and the monotonic clock in one step, and lets the agents run for a moment."""
    federation.network.kernel.skip(seconds)
    federation.sleep(settle_s)


def run_for_hours(federation: Federation, hours: int) -> None:
    for _ in range(hours):
        skip(federation, HOUR_S)


def finish_rotation(federation: Federation) -> None:
    """Lets the agents' CA reach its stable phase, which may mean waiting for absent sites."""
    for _ in range(6):
        federation.sleep(30)
        if federation.server().agent.core.server.context.membership.current.trust.phase == "stable":
            return
        skip(federation, 1.6 * HOUR_S)
    raise AssertionError(federation.server().try_run("tls ca status").output)


def switch(federation: Federation, datacenter: str, *, on: bool) -> None:
    for machine in federation.of(datacenter):
        if on:
            machine.power_on()
        else:
            machine.power_off()
