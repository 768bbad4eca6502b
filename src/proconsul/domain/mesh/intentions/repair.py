"""Builds the intention that a remedy proposes: the narrowest one that allows a call.

An intention for one caller in one datacenter and one service in one datacenter outranks every other. So with
`-replace` it repairs any denial, and it opens nothing else.
"""

from collections.abc import Container
from typing import NamedTuple

from proconsul.domain.mesh.destination_names import Scope, scope_of, with_scope
from proconsul.domain.mesh.intentions.types import MATCH_DESTINATION, MATCH_SOURCE, Intention
from proconsul.domain.mesh.source_names import with_datacenter


class DeniedCall(NamedTuple):
    """A call of `source` in the datacenter `origin` to `service` in the datacenter `target`."""

    source: str
    origin: str
    service: str
    target: str
    leaves_branch: bool = False

    def narrowest_rule(
        self, nameable: Container[str], deciding: Intention | None = None
    ) -> tuple[str, str]:
        """Returns the source and the destination as commands spell them.

        `nameable` has the sides that should name their site. Servers leave a side out if a
        datacenter could not enforce that, or if there is no other site. It names its site nevertheless if the
        intention that is `deciding` does so, since it could not outrank that one otherwise.
        """
        names_origin = self.leaves_branch or (deciding and deciding.source_datacenter)
        names_target = deciding and scope_of(deciding)
        origin = self.origin if MATCH_SOURCE in nameable or names_origin else ""
        target = self.target if MATCH_DESTINATION in nameable or names_target else ""
        return with_datacenter(origin, self.source), with_scope(Scope(target), self.service)
