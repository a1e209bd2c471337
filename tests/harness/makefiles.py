"""The text of the Makefile and of the files that it includes."""

from pathlib import Path

ROOT = Path(__file__).parents[2]
MAKEFILES = "\n".join(file.read_text() for file in (ROOT / "Makefile", *sorted(ROOT.glob("make/*.mk"))))
