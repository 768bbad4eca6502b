"""A hub with many spokes, which is built without the checks of all pairs that `Federation` makes."""

from collections import Counter
from collections.abc import Collection, Iterable, Mapping
from functools import partial

from proconsul.util.steps import batched
from tests.support.simulation.federation import Federation
from tests.support.simulation.wan_meter import LinkUsage

HUB = "dc1"
JOINING_MAX = 25
"""A server accepts 32 concurrent enrolments through gateways."""


def add_hub(federation: Federation, servers: int = 1) -> None:
    """Founds the primary, which is the only relay."""
    federation.add_datacenter(HUB, **_machines(HUB, servers))
    federation.set_relays(HUB)


def add_sites(
    federation: Federation, names: Collection[str], branches: Collection[str] = (), servers: int = 1
) -> None:
    """Adds spokes concurrently, and waits until the hub reaches them."""
    federation.spokes.update(names)
    federation.branches.update(set(names).intersection(branches))

    def invite(name: str, roles: str) -> str:
        kind = "-branch" if name in branches else "-spoke"
        return federation.invite(name, f"{kind} -uses 1 -role {roles}")

    def add(name: str) -> None:
        for node, roles in _machines(name, servers).items():
            invitation = first_invitations.pop(name, "") or invite(name, roles)
            federation.join(federation.machine(name, node, roles), invitation)
            federation.until(lambda: federation.server().put(f"/v1/kv/probe?dc={name}"))

    first_invitations = {name: invite(name, "server,gateway") for name in names}
    for batch in batched(list(names), JOINING_MAX):
        federation.network.kernel.run_concurrently(*(partial(add, name) for name in batch))


def mean_usage(
    usages: Mapping[str, LinkUsage], names: Collection[str], seconds: float = 1
) -> tuple[dict[str, float], dict[str, float]]:
    """Returns the connections and the bytes by protocol, per datacenter and second."""

    def mean(counts: Iterable[Counter[str]]) -> dict[str, float]:
        totals = sum(counts, Counter[str]()).most_common()
        return {protocol: total / len(names) / seconds for protocol, total in totals}

    rows = [usages[name] for name in names]
    return mean(row.connections for row in rows), mean(row.bytes for row in rows)


def _machines(datacenter: str, servers: int) -> dict[str, str]:
    return {f"{datacenter}-{n}": "server" if n else "server,gateway" for n in range(servers)}
