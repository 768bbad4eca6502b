"""Tells the operator's own configuration files from those of `setup` and `services add`.

The docstring of `config.last_good` has the design.
"""

from collections.abc import Sequence
from fnmatch import fnmatchcase
from pathlib import Path

from proconsul.app.fallback import ConfigFallback
from proconsul.config.last_good.directory import ConfigDirectory
from proconsul.config.load import configuration_paths
from proconsul.config.merge import merge
from proconsul.config.sources import read_paths
from proconsul.domain.enrolment.grants import MANAGED_BY
from proconsul.host import texts
from proconsul.host.stamp import Stamp
from proconsul.util.errors import ConfigError

_GENERATED = (
    texts.AGENT_FILE,
    texts.ENCRYPT_TO_FILE,
    texts.FIRST_START_FILE,
    texts.HTTP_PROXY_SETTING_FILE,
    texts.SECRETS_FILE,
    texts.SOCKETS_FILE,
)


def is_generated(path: Path) -> bool:
    """Returns True for a file of `setup`, and for a valid one of `services add`. It blocks.

    Operators also name their files `service-web.json`, so the content decides. A generated one that an edit
    has broken counts as a new file of the operator. The agent then starts without that service.
    """
    if not fnmatchcase(path.name, "service-*.json"):
        return path.name in _GENERATED
    try:
        (source,) = read_paths([str(path)], "", [])
    except ConfigError, OSError, ValueError:
        return False
    services = source.tree.get("service", ())
    return any(MANAGED_BY.items() <= service.get("meta", {}).items() for service in services)


def find_fallback(argv: Sequence[str]) -> ConfigFallback | None:
    """Returns None unless these flags of `agent` name only a directory from `setup`.

    The copy is in the data directory that `setup` has chosen, since the operator's files may name a wrong
    one. Raises `ConfigError`.
    """
    paths = [Path(path) for path in configuration_paths(argv)]
    if len(paths) != 1 or not _is_from_setup(paths[0]):
        return None
    data_dir = data_dir_of_setup(paths[0])
    directory = ConfigDirectory(argv, paths[0], is_generated)
    return ConfigFallback(directory, data_dir) if data_dir else None


def data_dir_of_setup(folder: Path) -> Path | None:
    """Returns the data directory of `setup`, which has the last working copy. Raises `ConfigError`."""
    data_dir = merge(read_paths([str(folder / texts.AGENT_FILE)], "", [])).get("data_dir")
    return Path(data_dir) if data_dir else None


def _is_from_setup(directory: Path) -> bool:
    try:
        return Stamp.read(directory) is not None
    except OSError:  # The loader of the configuration explains that better.
        return False
