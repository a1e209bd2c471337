"""The forms in which public projects launch their training, with gloo workers, without and with RAFTKV_ADOPT."""

import pytest

from tests.torch.adoption import GLOO, STATIC, outcome
from tests.torch.agents import TORCHRUN
from tests.torch.recipes import recipe, words

C10D = "--nnodes 2 --rdzv_backend c10d --rdzv_endpoint localhost:{port} --local_addr {address}"
WRAPPER = (
    "-c",
    "import subprocess, sys; sys.exit(subprocess.call([sys.executable, '-m', 'torch.distributed.run', *sys.argv[1:]]))",
)
IN_PROCESS = ("-c", "from torch.distributed import run; run.run(run.get_args_parser().parse_args())")
ACCELERATE = ("-m", "accelerate.commands.launch")
MACHINES = "--machine_rank {rank} --main_process_ip 127.0.0.1 --main_process_port {port}"
TWO = f"--multi_gpu --num_machines 2 --num_processes 2 {MACHINES}"
CONFIG = (
    "compute_environment: LOCAL_MACHINE\ndistributed_type: MULTI_GPU\nnum_machines: 2\nnum_processes: 2\nrdzv_backend: static\n"
)
FORMS = {
    "c10d with a constant id": (f"{C10D} --rdzv_id 101 --max_restarts 0", TORCHRUN[1:]),
    "c10d with roles": (f"{C10D} --role node{{rank}}: --tee 3", TORCHRUN[1:]),
    "c10d in the wrapper's process": (C10D, IN_PROCESS),
    "static": (f"{STATIC} --nproc_per_node 2", TORCHRUN[1:]),
    "static with an endpoint": (
        "--nnodes 2:2 --node_rank {rank} --rdzv_id 12347 --rdzv_backend static --rdzv_endpoint {address}:{port} --rdzv_conf read_timeout=420",
        TORCHRUN[1:],
    ),
    "static by torch.distributed.launch": (STATIC, ("-m", "torch.distributed.launch")),
    "static by a wrapper": (STATIC, WRAPPER),
    "static by accelerate": (f"--config_file config.yaml {MACHINES}", ACCELERATE),
    "static by accelerate with unknown options": (f"{TWO} --rdzv_conf rdzv_backend=c10d,rdzv_endpoint=h1:29500", ACCELERATE),
    "c10d by accelerate": (f"{TWO} --rdzv_backend c10d --rdzv_conf is_host={{is_host}}", ACCELERATE),
    "alone with --standalone": ("--standalone --nproc_per_node 2", TORCHRUN[1:]),
    "alone at port 0": ("--rdzv_backend c10d --rdzv_endpoint localhost:0 --nproc_per_node 2", TORCHRUN[1:]),
}
RESTART = "the script runs from its top, and must load its own checkpoint"


@pytest.mark.exhaustive
@pytest.mark.timeout(600)
@pytest.mark.parametrize("name", FORMS)
def test_script_sees_the_same_and_recovers_from_a_killed_worker(unchanged, name):
    form, launcher = FORMS[name]
    (unchanged.folder / "config.yaml").write_text(CONFIG)
    random = {"MASTER_PORT": not name.startswith("static"), "TORCHELASTIC_RUN_ID": "standalone" in name}

    def launch(adopt, **variables):
        ranks = range(1 if name.startswith("alone") else 2)
        nodes = [unchanged.start(form, rank, adopt, program=GLOO, launcher=launcher, **variables) for rank in ranks]
        assert {each.wait() for each in nodes} == {0}
        assert {len(each.said("raftkv: adopted this")) for each in nodes} == {int(bool(adopt))}
        assert {len(each.said(RESTART)) for each in nodes} == {len(variables)}
        return [
            {key: value or None for key, value in seen.items() if not random.get(key)}
            for each in nodes
            for seen in each.results()
        ]

    before = launch("")
    assert len(before) >= 2
    assert launch("1") == before
    assert launch("restarts=3,preload=torch", KILL="1") == before
    unchanged.check_clean()


def test_static_launch_keeps_its_ranks_and_its_fixed_address_through_a_restart(unchanged):
    both = unchanged.both(f"{STATIC} --max_restarts 0", "restarts=1", program=f"{GLOO} tcp://127.0.0.1:{{port}}", KILL="1")
    for rank, node in enumerate(both):
        assert node.wait() == 0
        (seen,) = node.results()
        expected = {"RANK": str(rank), "MASTER_PORT": str(unchanged.port), "TORCHELASTIC_RUN_ID": "none", "RAFTKV_ADOPT": None}
        assert seen == seen | expected | {"total": 3}
        assert [len(node.said(each)) for each in ("adopted this static launch", RESTART)] == [1, 1]
        assert node.said("rank 1 on .*, SIGKILL")
    unchanged.check_clean()


@pytest.mark.exhaustive
@pytest.mark.parametrize("containing", ["--rdzv-conf rank_order", "PET_RDZV_CONF"])
def test_migration_guide_keeps_the_node_ranks_without_the_variable(unchanged, endpoints, containing):
    def start(rank):
        text = recipe("from-c10d", containing, endpoints).replace("$((NODE_RANK+1))", str(rank + 1))
        given = words(text.replace("job7", unchanged.folder.name))
        if given[0] == "export":
            return unchanged.start(STATIC, rank, "", **dict(each.split("=", 1) for each in given if "=" in each), work=work)
        return unchanged.start(f"{' '.join(given[1:-1])} --nnodes 2 --nproc-per-node 1", rank, "", work)

    work = 'test "$RAFTKV_JOB"'
    assert outcome([start(1), start(0)]) == "1/2 exit 0; 0/2 exit 0"
