"""The composition root: builds an agent from its configuration."""
