"""The commands of features that proconsul lacks. Their lists are empty, and all others name the feature."""

from proconsul.cli.command import err, out
from proconsul.util.unsupported import (
    FEATURE_GATES,
    NAMESPACES,
    PARTITIONS,
    RESOURCE_API,
    enterprise,
)

_REASONS = {
    "resource": RESOURCE_API,
    "namespace": NAMESPACES,
    "partition": PARTITIONS,
    "license": enterprise("Licenses"),
    "operator area": enterprise("Network areas"),
    "operator feature": FEATURE_GATES,
    "operator utilization": enterprise("Utilization reports"),
    "snapshot agent": (
        "No snapshot agent is needed, because the servers take scheduled snapshots themselves. Add "
        '`snapshot_agent { snapshot { interval = "1h" } }` to the configuration of every server, then '
        "run `proconsul reload` and `proconsul snapshot status`. "
        "docs/how-to/snapshots.md has the settings for S3."
    ),
}
_LISTS = (
    "namespace list ",
    "partition list ",
    "operator area list ",
    "operator feature list ",
    "resource list ",
)


def run_unsupported(args: list[str]) -> int | None:
    """Returns the exit status if the command line is about a missing feature, and otherwise None."""
    line = " ".join(args) + " "
    reason = next((text for name, text in _REASONS.items() if line.startswith(f"{name} ")), None)
    if reason is None:
        return None
    err(reason)
    if not line.startswith(_LISTS):
        return 1
    if "-format json " in line.replace("=", " "):
        out("[]")
    return 0
