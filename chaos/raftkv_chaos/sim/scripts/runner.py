"""The program that runs random scripts."""

import inspect

from raftkv_chaos.sim.clients.program import Program
from raftkv_chaos.sim.machine.tls import certificates
from raftkv_chaos.sim.scripts import access, jobs, keys, recipes, tcpstore, waits
from raftkv_chaos.sim.scripts.script import EXCUSED, Stage

SCRIPTS = [
    script
    for module in (access, jobs, keys, recipes, tcpstore, waits)
    for name, script in inspect.getmembers(module, inspect.iscoroutinefunction)
    if script.__module__ == module.__name__ and not name.startswith("_")
]


class ScriptRunner(Program):
    """Each script is one operation of the history."""

    kind = "script"

    async def run(self) -> None:
        certificates()
        await super().run()

    async def act(self) -> None:
        script, process = self.rng.choice(SCRIPTS), self.unique()
        self.waits_for = f"the script {script.__name__}"
        self.recorder.note("invoke", process, script.__name__)
        try:
            async with Stage(self) as stage:
                await script(stage)
        except* EXCUSED:
            self.recorder.note("info", process, script.__name__)
        else:
            self.recorder.note("ok", process, script.__name__)
