"""How commands and URLs name a caller with its datacenter: `dc:shop7/till` and `branches:till`.

See docs/design/branches.md.
"""

import re

ALL_BRANCHES = "@branches"
"""As the `Datacenter` of a source, it stands for every branch. No datacenter can have this name."""
DATACENTER_PREFIXES = ("dc:", "branches:")
"""How the names begin that include a datacenter."""
_DATACENTER = re.compile("[a-z0-9_-]{1,63}")


def is_source_datacenter(name: str) -> bool:
    """Returns True for `ALL_BRANCHES`, and for the name of a datacenter in lower case."""
    return name == ALL_BRANCHES or _DATACENTER.fullmatch(name) is not None


def with_datacenter(datacenter: str, service: str) -> str:
    """Returns the name of a source. An empty datacenter adds nothing."""
    if datacenter == ALL_BRANCHES:
        return f"branches:{service}"
    return f"dc:{datacenter}/{service}" if datacenter else service


def split_datacenter(source: str) -> tuple[str, str]:
    """Returns the datacenter, which may be empty, and the rest of a source. Raises ValueError."""
    if source.startswith("branches:"):
        datacenter = ALL_BRANCHES
        service = source.removeprefix("branches:")
    elif source.startswith(("dc:", "branch:")):  # The second is a likely mistake, and is refused.
        datacenter, _, service = source.removeprefix("dc:").partition("/")
    else:
        return "", source
    if not (service and is_source_datacenter(datacenter.lower())) or "/" in service:
        raise ValueError("write dc:DATACENTER/SERVICE or branches:SERVICE")
    return datacenter.lower(), service
