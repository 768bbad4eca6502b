"""Recognises `plc.factory2` in an intention, and says how to write what it was meant to say.

In `connect dial`, `-upstream` and `mesh why`, that is the service `plc` in `factory2`. In an intention it is
a service with a dot in its name, as in Consul. Unless such a service exists, the intention matches nothing.
The same holds for `plc@factory2`, `factory2/plc` and `plc.acme.peer`, as reports name a peer's service.
"""

import re
from collections.abc import Container
from typing import NamedTuple, Self

from proconsul.domain.mesh.destination_names import Scope, with_scope
from proconsul.domain.mesh.report_names import split_imported_name
from proconsul.util.goquote import go_quote

_SITE_LAST = re.compile(r"(?P<service>.+)[.@](?P<site>[\w-]{1,63})(?::\d{1,5})?", re.ASCII)
_SITE_FIRST = re.compile(r"(?P<site>[\w-]{1,63})/(?P<service>.+)", re.ASCII)


class DottedName(NamedTuple):
    """A name with a part that may be a datacenter or a group, or that names a peer."""

    text: str
    service: str
    site: str
    """It is empty if there is a `peer`."""
    peer: str = ""

    @classmethod
    def parse(cls, text: str) -> Self | None:
        """Parses the forms that this module describes. SERVICE.SITE and SERVICE@SITE may have a port."""
        service, peer = split_imported_name(text)
        if peer:
            return cls(text, service, "", peer)
        match = _SITE_FIRST.fullmatch(text) or _SITE_LAST.fullmatch(text)
        return cls(text, match["service"], match["site"].lower()) if match else None

    def means_place(self, sites: Container[str], *, is_group: bool) -> bool:
        """Returns False for a name such as `db.example`, whose last part is no known site."""
        return bool(self.peer) or "/" in self.text or is_group or self.site in sites

    def mistake(self, *, is_source: bool, is_group: bool, in_entry: bool) -> str:
        """Says what to write in a command, or in a `service-intentions` entry, if no service has the name."""
        if self.peer and not is_source:
            return f"Only the intentions of {self.peer} decide who calls {self.text}."
        if self.peer and in_entry:
            return f'Write a service of a peer as Name = "{self.service}" and Peer = "{self.peer}".'
        if self.peer:
            return f"Write a service of a peer as peer:{self.peer}/{self.service}."
        scope = Scope(group=self.site) if is_group else Scope(self.site)
        spelled = with_scope(Scope("MEMBER") if is_source and is_group else scope, self.service)
        if is_source and is_group:
            spelled += f" for each member of {self.site}, since a source cannot be a group"
        elif in_entry and not is_source:
            source = go_quote(f"{spelled} from CALLER")
            spelled = f"Name = {go_quote(self.service)}, and name its sources like {source}"
        return (
            f"No service is named {go_quote(self.text)}, and an intention does not read a site in such a"
            f" name. Write {spelled}. If a service will have that name, register it first."
        )
