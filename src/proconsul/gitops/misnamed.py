"""Finds the files that a directory skips for their names, although their author meant them as entries.

Notepad saves `web.hcl` as `web.hcl.txt`. Such a file is never applied, but `-prune` must not take its entry
for a deleted one.
"""

import re
from contextlib import suppress
from pathlib import Path

from proconsul.config.entry_text import parse_entry_text
from proconsul.config.errors import SettingError
from proconsul.runtime import regular_file, text_file

_BYTES_MAX = 1 << 20
_NOTEPAD = re.compile(r"(?i)\.(hcl|json)\.txt\Z")
_ON_PURPOSE = re.compile(
    r"(?i)(~|#|\.(bak|backup|old|orig|disabled|off|example|sample|in|j2|tmpl|tpl|template))\Z"
)
"""Backups, templates, and files that were turned off."""


def is_misnamed(path: Path) -> bool:
    """Returns True if a file without the extension of an entry has one, or has got `.txt` appended."""
    if _NOTEPAD.search(path.name):
        return True
    if _ON_PURPOSE.search(path.name):
        return False
    with suppress(OSError, SettingError):
        text = text_file.decode(regular_file.read(path, _BYTES_MAX), path, lossy=True)
        if re.search(r"(?i)\bkind\b", text):
            return "kind" in map(str.lower, parse_entry_text(text, path.name))
    return False
