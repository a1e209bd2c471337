"""Detects slow and hung workers of training jobs from their heartbeats. The state is in the leader's memory and not replicated.

worker    one worker: step, step time, scores
job       the workers of a world: median, time limits, hung workers
hangs     the report of a hang: suspects and stacks
goodput   the working and lost time of a job; its changes are replicated
"""

from raftkv.server.stragglers.worker import STRAGGLER_SCORE, check_heartbeat

__all__ = ["STRAGGLER_SCORE", "check_heartbeat"]
