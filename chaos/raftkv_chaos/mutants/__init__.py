"""Planted bugs, to test whether the checks find them. The installed server contains none of them.

catalogue/   the bugs: small edits of the source text
planting.py  applies an edit while a module is imported, in a separate process
finders/     the checks that search for bugs: the simulator, rigs of Raft cores, and tests
hunt.py      runs a finder on a mutant with one seed after the other, in a worker process
campaign.py  distributes all mutants over worker processes
table.py     the record, found.toml, and the pages that are made from it
"""
