"""Mutation testing: measures whether the quick tests notice bugs in the rules for access and deletion."""
