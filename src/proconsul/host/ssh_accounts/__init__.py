"""The accounts through which people reach the mesh with OpenSSH, without a shell on this machine."""
