"""Verifies the credentials of other systems. Import it with `workers.load`, because PyJWT is large."""
