"""How `shared-keys` and `datacenter-group` entries choose datacenters: by name, `*` or `AllBranches`."""

import re
from collections.abc import Collection, Iterator

from proconsul.domain.mesh.config_entries.entry import WILDCARD
from proconsul.util.goquote import go_quote


def is_chosen(
    datacenter: str, names: Collection[str] | None, *, all_branches: bool, is_branch: bool
) -> bool:
    """Returns True if an entry with these `Datacenters` and `AllBranches` includes the datacenter."""
    names = names or ()
    return datacenter in names or WILDCARD in names or (is_branch and all_branches)


def normal_names(names: Collection[str] | None) -> list[str] | None:
    """Returns the distinct names in lower case and sorted, or None if there are none."""
    return sorted({name.lower() for name in names or ()}) or None


def member_problems(names: Collection[str] | None) -> Iterator[str]:
    """Yields what is wrong with normalised `Datacenters`."""
    for name in names or ():
        if not re.fullmatch(r"[a-z0-9_-]+|\*", name):
            yield f'Datacenters: {go_quote(name[:64])} is neither the name of a datacenter nor "*"'
