"""Generated programs: a seed draws the program that uses a recipe, as well as the faults."""
