"""The dashboard at /ui: shows the cluster and its training jobs in a browser.

    browser --GET /ui/...-------> assets: files of this package, kept in memory
            --GET /ui/api/...---> queries: one JSON response
            --GET /ui/api/live--> the same query repeatedly, as server-sent events
            --POST /ui/api/sign-out--> this member forgets the caller's token
            --POST /v3/...------> the JSON gateway, for all changes

Every query needs the caller's token and returns only what that user may read. Nothing here writes to the log.
"""

from raftkv.server.ui.dashboard import Dashboard

__all__ = ["Dashboard"]
