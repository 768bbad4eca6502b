"""The `acl` commands."""
