"""The workload `client`: short programs for the client's whole API, each with the results that its documentation promises."""
