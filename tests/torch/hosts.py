"""Hosts of a job with embedded members, each in its own network namespace."""

import re
import signal
import subprocess
import sys
from pathlib import Path

from raftkv.embed.process import Process
from tests.embed.leftovers import until
from tests.torch.adoption import GLOO

ANNOUNCING = Path(__file__).parent / "programs" / "announcing.py"
REQUEUE = 75
PATIENCE_S = 400


class Hosts:
    def __init__(self, folder, stack):
        self.folder, self._stack, self._agents = folder, stack, []
        switch = self._namespace("unshare", "--user", "--map-root-user", "--net")
        _shell(switch, "ip link add bridge type bridge && ip link set bridge up")
        self._pids = {host: self._namespace(*_inside(switch), "unshare", "--net") for host in range(1, 7)}
        for host, pid in self._pids.items():
            _shell(switch, f"ip link add h{host} type veth peer name eth0 netns {pid} && ip link set h{host} master bridge up")
            _shell(pid, f"ip link set lo up && ip address add 10.0.0.{host}/24 dev eth0 && ip link set eth0 up")

    def _namespace(self, *command):
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        holder = self._stack.enter_context(subprocess.Popen([*command, "sh", "-c", "echo; read _"], **pipes))
        assert holder.stdout.readline()
        return holder.pid

    def disk(self, host):
        return self.folder / f"disk{host}"

    def agent(self, host, members, *, job="job", port=29400, nodes="2:3", program=ANNOUNCING, conf="", **variables):
        conf += f"embed=true,embed_dir={self.disk(host)},last_call_timeout=5,requeue_exit_code={REQUEUE},shutdown_timeout=120"
        command = [
            *(*_inside(self._pids[host]), sys.executable, "-m", "torch.distributed.run", f"--nnodes={nodes}"),
            *("--max-restarts=20", "--rdzv-backend=raftkv", f"--rdzv-id={job}", f"--local-addr=10.0.0.{host}"),
            *(f"--rdzv-endpoint={','.join(f'10.0.0.{each}:{port}' for each in members)}", f"--rdzv-conf={conf}", program),
        ]
        return self._start(f"{job}-{host}", command, **variables)

    def _start(self, name, command, **variables):
        log = self.folder / f"{len(self._agents)}-{name}.log"
        agent = Process(log.name, command, log=log, environment={"GLOO_SOCKET_IFNAME": "eth0", **variables})
        agent.start()
        self._stack.callback(agent.end)
        self._agents.append(agent)
        return agent

    def adopted(self, host, master, adopt, program=(GLOO,)):
        command = [
            *_inside(self._pids[host]),
            sys.executable,
            "-m",
            "torch.distributed.run",
            "--nnodes=2",
            f"--node-rank={host - 1}",
        ]
        return self._start(
            f"adopted-{host}", [*command, f"--master-addr={master}", *program], RAFTKV_ADOPT=adopt, TMPDIR=str(self.folder)
        )

    def block(self, host, port):
        _shell(self._pids[host], f"ip rule add dport {port} prohibit")

    def until(self, reached):
        return until(reached, lambda: "\n".join(f"--- {each.name}\n{each.log_tail()}" for each in self._agents), PATIENCE_S)

    def saves(self, agents, world):
        """Waits until all have saved again in a world of this size."""
        before = {each: len(steps(each, f"world of {world} saved")) for each in agents}
        for each in agents:
            self.until(lambda each=each: each.check_running() or len(steps(each, f"world of {world} saved")) > before[each] + 1)

    def pause(self, agents):
        for each in agents:
            each.send_signal(signal.SIGTERM)
        assert [each.wait_for_end(PATIENCE_S) for each in agents] == [REQUEUE] * len(agents)


def _inside(pid):
    return "nsenter", f"--target={pid}", "--user", "--net", "--preserve-credentials"


def _shell(pid, script):
    subprocess.run([*_inside(pid), "sh", "-c", script], check=True)


def steps(agent, event):
    return [int(step) for step in re.findall(rf"{event} (\d+)\.", agent.log.read_text())]
