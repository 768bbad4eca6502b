"""Keeps the node's ID across restarts: a random UUID in data_dir/node-id (setupNodeID)."""

import uuid
from contextlib import suppress
from pathlib import Path

from proconsul.config.errors import SettingError
from proconsul.runtime import atomic_file, regular_file
from proconsul.settings.agent import AgentConfig


def resolve_node_id(config: AgentConfig) -> str:
    """Returns the configured or saved node ID, or creates and saves a new one.

    Blocks on file I/O. In dev mode, no file is read or written. Raises SettingError if the file contains no
    UUID, or cannot be read or written.
    """
    if config.dev_mode and not config.data_dir:
        return config.node_id or str(uuid.uuid4())
    path = Path(config.data_dir) / "node-id"
    try:
        return _resolve(config, path)
    except OSError as error:
        reason = (error.strerror or str(error)).lower()
        raise SettingError(
            f"data_dir cannot be used: {path}: {reason}", key="data_dir", source=config.data_dir,
            remedy="Name a directory that the agent may create and write to",
        ) from error  # fmt: skip


def _resolve(config: AgentConfig, path: Path) -> str:
    if config.node_id:
        with suppress(OSError):  # A restart must not need space on the disk.
            if regular_file.read(path) == config.node_id.encode():
                return config.node_id
        atomic_file.write(path, config.node_id)
        return config.node_id
    try:
        text = regular_file.read_text(path).strip().lower()
    except FileNotFoundError:
        fresh = str(uuid.uuid4())
        atomic_file.write(path, fresh)
        return fresh
    try:
        return str(uuid.UUID(text))
    except ValueError:
        raise SettingError(
            f"{path} contains no UUID", key="node_id", source=str(path),
            remedy="Delete the file for a new identity, or restore it",
        ) from None  # fmt: skip
