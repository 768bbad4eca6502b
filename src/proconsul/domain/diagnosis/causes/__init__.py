"""The declarations of all causes, with one module for each area. `catalog` lists the modules."""
