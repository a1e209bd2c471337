"""The namespaces in which a test plays several machines."""

ISOLATED = ["unshare", "--net", "--pid", "--mount-proc", "--fork", "--kill-child"]
