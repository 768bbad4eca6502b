"""The roots, settings and SPIFFE IDs of the mesh's CA."""
