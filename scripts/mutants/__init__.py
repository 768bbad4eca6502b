"""Mutation testing: measures whether the quick tests notice bugs in access, deletion and durability."""
