"""The folder that an agent puts first on the PYTHONPATH of its workers, so that Python runs its `sitecustomize`."""
