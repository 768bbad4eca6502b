"""Recognises `plc.factory2` in an intention, and says how to write what it was meant to say.

In `connect dial`, `-upstream` and `mesh why`, that is the service `plc` in `factory2`. In an intention it is
a service with a dot in its name, as in Consul. Unless such a service exists, the intention matches nothing.
"""

import re
from typing import NamedTuple, Self

from proconsul.domain.mesh.destination_names import Scope, with_scope
from proconsul.util.goquote import go_quote

_DOTTED = re.compile(r"(.+)\.([\w-]{1,63})(?::\d{1,5})?", re.ASCII)


class DottedName(NamedTuple):
    """A name whose last part may be a datacenter or a group."""

    text: str
    service: str
    site: str

    @classmethod
    def parse(cls, text: str) -> Self | None:
        """Parses SERVICE.SITE, which may have an upstream's port. Returns None for any other name."""
        match = _DOTTED.fullmatch(text)
        return cls(text, match[1], match[2].lower()) if match else None

    def spelling(self, *, is_source: bool, is_group: bool, in_entry: bool = False) -> str:
        """Says what to write in a command, or in a `service-intentions` entry."""
        if is_source and is_group:
            member = self._replace(site="MEMBER")
            spelled = member.spelling(is_source=True, is_group=False, in_entry=in_entry)
            return f"{spelled} for each member of {self.site}, since a source cannot be a group"
        name = with_scope(Scope(group=self.site) if is_group else Scope(self.site), self.service)
        if is_source or not in_entry:
            return name
        return f"Name = {go_quote(self.service)}, and name its sources {go_quote(f'{name} from CALLER')}"
