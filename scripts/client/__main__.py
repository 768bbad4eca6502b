"""Rewrites the generated packages of the client, and the types of the console."""

from proconsul.interfaces.http.openapi import describe
from scripts.client.packages import existing_files, generate
from scripts.client.typescript import API_TYPES, generate_types

files = generate(describe()) | {API_TYPES: generate_types()}
for path in existing_files() - files.keys():
    path.unlink()
for path, text in files.items():
    path.parent.mkdir(exist_ok=True)
    if not path.exists() or path.read_text(encoding="utf-8") != text:
        path.write_text(text, encoding="utf-8")
