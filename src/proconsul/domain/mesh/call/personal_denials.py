"""Expresses personal identities as denials, for agents that know only intentions, such as Consul's.

The result may deny more than the model: such a denial can outrank an allowance for all services of one site.
"""

from collections.abc import Collection

from proconsul.domain.mesh.call._sources import by_cluster
from proconsul.domain.mesh.intentions.types import DENY, WILDCARD, Intention, completed, rank


def with_personal_denials(
    intentions: list[Intention], identities: Collection[str], *, default_allows: bool
) -> list[Intention]:
    """Adds a denial for each identity that `*` or the default policy would admit to one service.

    `intentions` are the ordinary ones for that service, in the order of precedence.
    """
    ours = by_cluster(intentions)[""] if identities else ()
    opening = [row for row in ours if row.source_name == WILDCARD and not row.denies_everything]
    if not (identities and (opening or default_allows)):
        return intentions
    # A denial must just outrank the first of them. A stronger one would hide the identity's own intentions.
    destination = opening[0].destination_name if opening else WILDCARD
    decided = {
        row.source_name
        for row in ours
        if not row.source_datacenter
        and (row.allows_everything or row.destination_name != WILDCARD or destination == WILDCARD)
    }
    denials = (
        completed(Intention(source_name=name, destination_name=destination, action=DENY))
        for name in identities
        if name not in decided
    )
    return sorted([*intentions, *denials], key=rank)
