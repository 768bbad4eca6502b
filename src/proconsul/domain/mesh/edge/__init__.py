"""Which routes an API gateway serves, as pure functions of config entries."""
