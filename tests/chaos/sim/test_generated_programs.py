"""Generated programs: they pass, they call every public method of the recipes, and their checks find planted bugs."""

import asyncio
import inspect
from concurrent.futures import ThreadPoolExecutor
from contextlib import aclosing
from dataclasses import replace
from itertools import islice, product

import pytest
from click.testing import CliRunner

import raftkv.client
from raftkv.client.pollers import Pollers
from raftkv.client.recipe_methods import RecipeMethods, WaitingKV
from raftkv.errors import NotHolderError
from raftkv.recipes.delivery import Delivery
from raftkv.recipes.held import Held
from raftkv.recipes.semaphore import _Usage
from raftkv.recipes.shared_locks import Callers
from raftkv.recipes.tree_cache import TreeCache
from raftkv.recipes.work import Block, Work
from raftkv.testing import Cluster
from raftkv_chaos.sim.programs.command import explore, programs
from raftkv_chaos.sim.programs.drawing import MODELS, draw_program
from raftkv_chaos.sim.programs.program import Fault, Program, Script
from raftkv_chaos.sim.programs.simulated import simulate
from raftkv_chaos.sim.programs.threaded import run_on_threads
from tests.campaigns import campaign
from tests.chaos.sim.programs import finds, found_in, later, program_of, step

EXCUSED = {
    "only the client calls it": {"Signal.set", "Signal.clear", "Signal.remove_callback"},
    "it only converts a value": {"Token.encode", "Token.decode", "Failure.encode", "Failure.decode"},
    "the method of Held does the same": {"Token.guard", "Token.verify", "RecipeMethods.verify"},
}


def public_methods():
    exported = [getattr(raftkv.client, name) for name in raftkv.client.__all__]
    recipes = [each for each in exported if inspect.isclass(each) and str(each.__module__).startswith("raftkv.recipes")]
    return {
        method.__qualname__
        for each in (*recipes, raftkv.client.Elector, RecipeMethods)
        for name, method in inspect.getmembers(each, inspect.isroutine)
        if (not name.startswith("_") or name in {"__aenter__", "__aexit__"})
        and (getattr(method, "__module__", None) or "").startswith("raftkv")
        and not method.__qualname__.startswith("ClientPart")
    }


def may_call(recipe, method):
    """Saves time. Elections have the methods that several recipes share."""
    name = (
        method.lower().replace("_", "").replace("job.", "queue.").replace("seat.", "party.").replace("registration.", "party.")
    )
    name = name.removeprefix("recipemethods.").replace("acquirable.", "lock.")
    name = name.replace("changingmapping.", "treecache.").replace("keysandvalues.", "treecache.")
    return recipe == next((each for each in MODELS if name.startswith(each.replace("_", ""))), "election")


def test_every_public_method_is_drawn_or_excused():
    missing = public_methods().difference(*EXCUSED.values())
    for seed, recipe in product(range(100), MODELS):
        if any(may_call(recipe, method) for method in missing):
            outcome = simulate(replace(draw_program(seed, [recipe]), faults=(), nodes=1))
            missing -= {getattr(getattr(kind, name), "__qualname__", "") for kind, name in outcome.called}
    assert not missing


def test_every_method_of_a_blocking_recipe_is_one_that_the_models_draw():
    """The same models run on threads. Only a stream has other methods there, which `Model.first_of` calls."""
    drawn = public_methods().difference(*EXCUSED.values())
    modules = (".blocking_recipes", ".blocking_holds", ".blocking_semaphore", ".elector")
    for name in set(raftkv.client.__all__) - {"BlockingStream"}:
        kind = getattr(raftkv.client, name)
        if name.startswith("Blocking") and kind.__module__.endswith(modules):
            twin = getattr(raftkv.client, name.removeprefix("Blocking").replace("Acquirable", "Lock"))
            for method, _ in inspect.getmembers(kind, inspect.isroutine):
                if not method.startswith("_") and method != "only":  # `leader_only` calls that
                    assert getattr(twin, method).__qualname__ in drawn


@pytest.mark.parametrize("first", range(0, campaign(20, 2000), 20))
def test_programs_pass(first):
    result = CliRunner().invoke(programs, ["--seeds", f"{first}..{first + 20}"])
    assert result.exit_code == 0, result.output


@pytest.mark.parametrize(
    ("found_by", "name", "planted"),
    [
        ("needless error", "held.GRACE_S", 0.05),
        ("needless run", "held.Held._resigned", property(lambda _: False, lambda *_: None)),
        ("needless wait", "work.Work.remove", lambda *_: None),
    ],
)
def test_what_the_contract_has_no_cause_for_is_found(monkeypatch, found_by, name, planted):
    leader = [step("lead", (step("work", seconds=5),), form="run", clean_up=0)]
    helper = [
        step("work", seconds=0.3),
        step("working", whose="any", seconds=0.1, clean_up=0, releases=False),
        step("work", seconds=9),
    ]
    program = program_of("election", leader, helper, [step("work", seconds=0.6), step("resign", whose="any")])
    assert simulate(program).violation is None
    monkeypatch.setattr(f"raftkv.recipes.{name}", planted, raising=False)
    assert simulate(program).violation.found_by == found_by


def plant_default_limit(monkeypatch, seconds=10):
    def stop(held, timeout_s=None, original=Held._stop, **options):
        original(held, min(seconds, held._stop_timeout_s) if timeout_s is None else timeout_s, **options)

    monkeypatch.setattr(Held, "_stop", stop)


def plant_excused_working_block(monkeypatch):
    def excuse_caller(block):
        block.excused |= block.is_caller

    monkeypatch.setattr(Block, "excuse_caller", excuse_caller)


def plant_ignored_readers(monkeypatch):
    monkeypatch.setattr(Pollers, "at_work", lambda _: [])


def plant_unguarded_release(monkeypatch):
    def to_release(callers, caller):
        return max(
            callers, key=lambda held: (callers._holds[held] == caller, not held.ended.is_set(), held.token), default=None
        )

    monkeypatch.setattr(Callers, "to_release", to_release)


def in_block(*steps, clean_up=0):
    return [step("with_object", steps, clean_up=clean_up)]


@pytest.mark.parametrize(
    "release", [step("release_held", whose="other", method="release"), step("request_hand_over")], ids=["release", "request"]
)
def test_a_default_limit_for_slow_work_is_found(monkeypatch, release):
    program = program_of("lock", in_block(step("work", seconds=5), clean_up=13.5), later(0.3, release))
    assert found_in(program) is None
    plant_default_limit(monkeypatch)
    assert found_in(program) == "early release"


def test_a_default_limit_for_the_block_of_a_thread_is_found(monkeypatch):
    release = later(0.5, step("release_held", whose="other", method="release"))
    program = program_of("lock", in_block(step("work", seconds=2)), release)
    plant_default_limit(monkeypatch, 0.1)
    with Cluster() as cluster:
        assert run_on_threads(program, cluster.endpoints).violation.found_by == "early release"


def test_a_default_limit_for_a_healthy_leader_with_a_check_is_found(monkeypatch):
    leader = [step("poll_elector", piece=13.5, callback=False, check="quick")]
    program = program_of("election", leader, later(0.3, step("resign", whose="other")))
    assert found_in(program) is None
    plant_default_limit(monkeypatch, 2)
    assert found_in(program) == "early release"


def test_an_ignored_stop_timeout_is_found(monkeypatch):
    release = later(0.3, step("release_held", whose="other", method="release"))
    program = program_of("lock", in_block(step("work", seconds=5), clean_up=13.5), release, stop_timeout=1)
    assert found_in(program) is None
    monkeypatch.setattr(Work, "give_up_after", lambda *_: None)
    assert found_in(program) == "needless wait"


def test_a_release_that_waits_beyond_the_timeout_of_the_client_is_found(monkeypatch):
    release = later(0.3, step("release_held", whose="other", method="release"))
    program = program_of("lock", in_block(step("work", seconds=5), clean_up=13.5), release)
    monkeypatch.setattr(Work, "wait", lambda _work, end, _timeout_s: asyncio.wait([end]))
    assert found_in(program) == "late return"


@pytest.mark.parametrize("ends", ["stop", "resign"])
def test_a_working_block_that_is_excused_by_its_own_call_is_found(monkeypatch, ends):
    program = program_of("election", [step("poll_elector", piece=0.5, callback=False, check="", declares=True, ends=ends)])
    assert found_in(program) is None
    plant_excused_working_block(monkeypatch)
    assert found_in(program) == "early release"


def test_a_failed_check_in_a_helper_that_does_not_cancel_the_block_is_found(monkeypatch):
    program = program_of("lock", in_block(step("check_in_helper", after=0.5)), later(0.3, step("request_hand_over")))
    assert found_in(program) is None
    monkeypatch.setattr(Held, "_cancel_enclosing_blocks", lambda _: None)
    assert found_in(program) == "work after loss"


def test_a_withdrawn_hand_over_gives_a_reader_a_new_term_with_the_same_token():
    leader = [step("poll_elector", piece=13.5, callback=True, check="", ends="")]
    operator = later(
        0.3,
        step("request_hand_over", withdraw_after=1),
        step("work", seconds=13),
        step("use_held", whose="other", method="check"),
    )
    outcome = simulate(program_of("election", leader, operator, later(0.2, step("acquire"))))
    assert outcome.violation is None
    assert "Leadership.check returns" in "".join(outcome.trace)


def test_programs_pass_on_threads():
    drawn = (draw_program(seed) for seed in range(1000))
    short = (each for each in drawn if all(fault.for_s < 1 for fault in each.faults) and "3.5" not in str(each))
    with Cluster() as cluster, ThreadPoolExecutor(3) as pool:
        outcomes = list(pool.map(lambda each: run_on_threads(each, cluster.endpoints), islice(short, campaign(6, 100))))
    assert [(each.violation, each.trace) for each in outcomes if each.violation] == []


def test_a_thread_is_inside_its_barrier_after_a_request_for_a_hand_over():
    """It enters again, and so waits for itself. That is the program's fault."""
    body = (step("request_hand_over"), step("wait_for_end", whose="own"), step("with_object", ()))
    with Cluster() as cluster:
        outcome = run_on_threads(program_of("double_barrier", [step("with_object", body)], count=1), cluster.endpoints)
    assert outcome.violation is None


def test_a_seed_always_gives_the_same_run():
    program = draw_program(1, ["lock"])
    assert simulate(program).trace == simulate(program).trace


def test_cancelling_at_every_await_finds_a_get_that_loses_its_item(monkeypatch):
    async def forget(self):
        pass

    monkeypatch.setattr(Delivery, "_restore", forget)
    program = program_of("queue", [step("put", count=1, priority=0), step("get")], max_attempts=1)
    assert simulate(program).violation is None
    assert explore(program, every_await=True).outcome.violation.found_by == "item lost"


@pytest.mark.parametrize(
    "scripts",
    [
        [in_block(step("work", seconds=1)), later(0.3, step("release"))],
        [[step("acquire")], later(0.1, step("acquire", timeout=0.1), step("release"))],
        [[step("acquire")], later(0.1, step("acquire")), later(0.3, step("release"))],
    ],
    ids=["block", "failure", "waiter"],
)
def test_an_unguarded_release_of_another_hold_is_found_and_reduced(monkeypatch, scripts):
    program = program_of("lock", *scripts, [step("inspect", method="locked")])
    assert found_in(program) is None
    plant_unguarded_release(monkeypatch)
    result = explore(program)
    assert result.outcome.violation.found_by in {"release accepted", "ended by another"}
    assert "inspect" not in str(result.program)


def test_a_late_release_that_ends_the_next_hold_is_found(monkeypatch):
    loser = [step("acquire"), *later(1, step("release"))]
    program = program_of("lock", loser, later(0.5, step("release")), later(0.7, step("acquire")))
    program = replace(program, faults=(Fault("revoke", 0, 0.2, 0.0),))
    assert found_in(program) is None
    plant_unguarded_release(monkeypatch)
    assert found_in(program) == "ended by another"


def test_a_refused_release_of_a_hold_that_was_passed_on_is_found(monkeypatch):
    def refuse(*_):
        raise NotHolderError("x")

    program = program_of("lock", [step("acquire", wait_for=5), step("work", seconds=0.1), step("release")])
    assert found_in(program) is None
    monkeypatch.setattr(Callers, "to_release", refuse)
    assert found_in(program) == "unexpected error"


def test_a_key_that_goes_before_its_work_is_found(monkeypatch):
    leader = [step("start_elector", (), loops=True, clean_up=0.2), step("work", seconds=0.3), step("resign", whose="any")]
    program = program_of("election", leader, [step("work", seconds=0.1), step("acquire")])
    assert simulate(program).violation is None
    monkeypatch.setattr(Work, "running", False)
    assert simulate(program).violation.found_by == "two holders"


@pytest.mark.parametrize("callback", [False, True])
@pytest.mark.parametrize(
    "cause",
    [
        step("request_hand_over"),
        step("set_health", health="false"),
        step("resign", whose="any"),
        step("stop_elector", restart=False),
    ],
    ids=["request", "health", "resign", "stop"],
)
def test_a_hand_over_during_work_that_polls_is_found(monkeypatch, cause, callback):
    leader = [step("poll_elector", piece=1, callback=callback, check="quick")]
    program = program_of("election", leader, later(0.3, cause), stop_timeout=8)
    assert found_in(program) is None
    plant_ignored_readers(monkeypatch)
    assert found_in(program) in {"early release", "two holders"}


def test_a_limit_for_the_clean_up_after_a_callback_is_found(monkeypatch):
    program = program_of("election", [step("fail_as_leader", clean_up=12)], [step("work", seconds=0.3), step("acquire")])
    assert simulate(program).violation is None
    plant_default_limit(monkeypatch)
    assert found_in(program) in {"early release", "two holders"}


@pytest.mark.exhaustive
def test_programs_run_in_several_processes():
    result = CliRunner().invoke(programs, ["--seeds", "100000..100040", "--jobs", "2"])
    assert result.exit_code == 0, result.output


def test_a_leader_whose_helper_works_after_its_resignation_is_found(monkeypatch):
    body = (step("work", seconds=0.3), step("release_in_helper", form="wait", direct=False, beside=0.3))
    program = program_of("election", [step("with_object", body, clean_up=0)], [step("work", seconds=0.1), step("acquire")])
    assert simulate(program).violation is None
    monkeypatch.setattr(Block, "is_caller", Block.encloses_caller)
    assert simulate(program).violation.found_by == "two holders"


def with_crash(program, at_s):
    return replace(program, faults=(Fault("crash", 0, at_s, 0.7),), client_options={"wait_for_ready": False})


def test_a_key_that_a_client_gives_up_during_an_outage_is_found(monkeypatch):
    program = with_crash(program_of("lock", [step("with_object", (step("work", seconds=0.3),), clean_up=0)]), 0.2)
    assert simulate(program).violation is None
    monkeypatch.setattr("raftkv.recipes.session.Session.give_up_key", lambda _session, _key, attempt: attempt())
    assert simulate(program).violation.found_by == "left behind"


def test_seeds_draw_the_options_of_the_client_and_its_close():
    drawn = [draw_program(seed) for seed in range(100)]
    assert {"wait_for_ready", "timeout"} <= {name for program in drawn for name in program.client_options}
    assert any(each.action == "close_client" for program in drawn for each in program.steps())


def test_a_hold_that_begins_just_before_an_outage_still_gets_a_request_to_hand_over():
    holder = [step("with_object", (step("work", seconds=1000),), clean_up=0)]
    outcome = simulate(with_crash(program_of("lock", holder, [step("work", seconds=3), step("request_hand_over")]), 0.04))
    assert outcome.violation is None
    assert "a hand-over was requested" in "".join(outcome.trace)


def test_close_waits_for_work_that_polls():
    leader = [step("poll_elector", piece=0.5, callback=False, check="")]
    program = program_of("election", leader, [step("work", seconds=0.3), step("close_client")])
    successor = Script(1, True, (step("work", seconds=0.1), step("acquire")))
    assert simulate(replace(program, delays_s=(0.0, 0.0), scripts=(*program.scripts, successor))).violation is None


def test_a_put_that_is_in_doubt_adds_its_item_once():
    scripts = (Script(0, True, (step("put", count=1, priority=0),)), Script(1, True, (step("get"),)))
    program = Program(
        0, "queue", {"max_attempts": 1}, 1, (0.03, 0.0), scripts, (), {"wait_for_ready": False, "dial_timeout": 0.2}
    )
    returns_at_s = next(float(line.split()[0]) for line in simulate(program).trace if "Queue.put returns" in line)
    assert simulate(replace(program, faults=(Fault("reset", 0, returns_at_s - 0.035, 0.7),))).violation is None


def test_a_call_that_fails_fast_reports_that_its_client_was_closed():
    program = program_of("barrier", [step("wait")], [step("work", seconds=0.01), step("close_client")])
    assert simulate(replace(program, delays_s=(0.03,), client_options={"wait_for_ready": False})).violation is None


def test_a_cache_that_opens_just_before_an_outage_still_follows_the_cluster():
    steps = [step("switch", method="open"), step("work", seconds=3), step("read_own_write", method="get")]
    program = replace(program_of("tree_cache", steps), delays_s=(0.03,))
    opens_at_s = next(float(line.split()[0]) for line in simulate(program).trace if "open returns" in line)
    assert "TreeCache.get returns b'value'" in "".join(simulate(with_crash(program, opens_at_s)).trace)


@pytest.mark.parametrize(
    ("plant", "found_by", "recipe"),
    [
        (plant_default_limit, "early release", "election"),
        (plant_excused_working_block, "early release", "lock"),
        (plant_ignored_readers, "early release", "election"),
        (plant_unguarded_release, "release accepted", "lock"),
    ],
)
def test_seeds_find_a_breach_of_the_rule_for_keys(monkeypatch, plant, found_by, recipe):
    plant(monkeypatch)
    assert finds(found_by, recipe)


def test_clients_that_choose_the_same_slot_are_found(monkeypatch):
    monkeypatch.setattr(_Usage, "numbers_of_others", lambda *_, **__: set())
    assert finds("shared slot", "semaphore")


def test_a_cache_that_ignores_deletions_is_found(monkeypatch):
    original = TreeCache._set
    monkeypatch.setattr(TreeCache, "_set", lambda cache, key, entry: entry and original(cache, key, entry))
    assert finds("wrong result", "tree_cache")


@pytest.mark.sampled(4)
@pytest.mark.parametrize("recipe", [each for each in MODELS if each != "counter"])
def test_a_wait_that_ends_a_second_late_is_found(monkeypatch, recipe):
    async def late(*args, watch=WaitingKV.watch, **options):
        async with aclosing(watch(*args, **options)) as responses:
            async for response in responses:
                await asyncio.sleep(1)
                yield response

    monkeypatch.setattr(WaitingKV, "watch", late)
    assert finds("stalled" if recipe == "barrier" else "late wake-up", recipe)
