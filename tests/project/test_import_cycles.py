"""import-linter orders the folders; this test covers the modules inside them, and a package's own `__init__`."""

from graphlib import TopologicalSorter

import grimp


def test_no_module_imports_itself_through_others() -> None:
    """Imports inside functions and under TYPE_CHECKING count. CycleError lists the modules of a cycle."""
    graph = grimp.build_graph("raftkv", "raftkv_cli", "raftkv_chaos", "raftkv_jepsen", cache_dir=None)
    TopologicalSorter(
        {module: graph.find_modules_directly_imported_by(module) - {module} for module in graph.modules}
    ).prepare()
