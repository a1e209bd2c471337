"""Starts the server. Only the modules of the option may come from the working directory, which `-m` puts first in the path."""

import sys

if __name__ == "__main__":
    path = sys.path[:]
    sys.path[:] = path[not sys.flags.safe_path :]
    from raftkv.preloaded.server import main

    sys.path[:] = path
    main()
