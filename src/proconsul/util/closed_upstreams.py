"""How root tells the unprivileged agent which instances' upstreams the firewall fails to guard.

`services firewall` lists their IDs in a file that a boot deletes. A sidecar's unit sets a variable, by which
its Envoy names its instance to the agent. The agent then opens its upstreams only once the file allows it.
"""

from pathlib import Path

FILE = Path("/run/proconsul-firewall/closed-upstreams")
MISSING_PREFIX = "missing-"
"""Beside `FILE`, an empty file with this prefix stands for each table that could not be installed."""
IN_USE = "in-use"
"""Beside `FILE`, this empty file says that the machine has had or needed a table since its boot."""
VARIABLE = "PROCONSUL_GUARDED_INSTANCE"
"""It is no flag, because the previous release must be able to run with our units after a failed upgrade."""
NODE_KEY = "guarded_instance"
"""The key in the metadata of an Envoy's node."""


def are_closed(instance: str) -> bool:
    """Returns True if the file lists the instance, or if nobody has written it since the boot."""
    try:
        return instance in FILE.read_text(encoding="utf-8").split()
    except OSError:
        return True
