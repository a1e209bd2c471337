"""The programs and commands of the guides in docs/training, for a cluster on this machine."""

import re
import shlex

from tests.project.docs.pages import blocks, page_named

WAITS_FOR_FINISH = "time.sleep(0 if os.path.exists('finish') else 1)"


def recipe(page, containing, endpoints):
    """The first block of a page that contains this text."""
    text = next(block.text for block in blocks(page_named(page)) if containing in block.text)
    return re.sub(r"h1:2379,h2:2379,h3:2379|127\.0\.0\.1:2379", endpoints, text)


def words(command):
    return shlex.split(command.replace("\\\n", " "))


def write_stoppable_program(folder):
    """The first program of the page on schedulers. It is slow until the file `finish` exists."""
    (folder / "train.py").write_text(recipe("schedulers", "stop_at", "").replace("time.sleep(0.1)", WAITS_FOR_FINISH))
