"""Rewrites the generated part of each page."""

import sys

from scripts.references.markdown import DescriptionError
from scripts.references.pages import pages

try:
    for path, content in pages().items():
        path.write_text(content, encoding="utf-8")
except DescriptionError as error:
    sys.exit(str(error))
