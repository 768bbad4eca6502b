"""Rewrites the generated packages of the client."""

from proconsul.interfaces.http.openapi import describe
from scripts.client.packages import existing_files, generate

files = generate(describe())
for path in existing_files() - files.keys():
    path.unlink()
for path, text in files.items():
    path.parent.mkdir(exist_ok=True)
    if not path.exists() or path.read_text(encoding="utf-8") != text:
        path.write_text(text, encoding="utf-8")
