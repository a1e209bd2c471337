"""Plants a hunt's bug into each Python process that a test starts. Python imports this module at its start if the folder is on its path."""

from raftkv_chaos.mutants.planting import plant_inherited

plant_inherited()
