# Coverage, fuzzing, planted bugs, further benchmarks and generated manifests.

COVERAGE = COVERAGE_FILE=$(CURDIR)/build/coverage/data $(BIN)/coverage
coverage: $(VENV)/.applications $(VENV)/clients/.done  # branch coverage, with pages in build/coverage/html; of some tests: TESTS=tests/client
	rm -rf build/coverage && mkdir -p build/coverage
	-$(SCRATCH) $(COVERAGE) run -m pytest -n $(JOBS) --dist worksteal --timeout=600 -o faulthandler_timeout=0 $(TESTS)
	$(COVERAGE) combine --quiet
	$(COVERAGE) html --include "$(CURDIR)/*" --quiet --directory build/coverage/html
	$(COVERAGE) report --include "$(CURDIR)/*"

SEED ?= 0
SEEDS ?= 100000
LIVES ?= 100
fuzz: $(VENV)/.dev  # bytes and messages from seeds, at both ports and every method: make fuzz SEED=7 SEEDS=1000 LIVES=10
	$(BIN)/python -m tests.server.http2.fuzz $(SEED) $(SEEDS)
	$(BIN)/python -m tests.server.peer.fuzz $(SEED) $(SEEDS)
	$(BIN)/python -m tests.server.rpc.fuzz $(SEED) $(LIVES)

manifests:  # deploy/kubernetes from the Helm chart; needs helm
	deploy/helm/render deploy/kubernetes

# torch looks up the name of each address that it connects to, so a slow name server would decide the figures.
bench-torch: TORCH_BENCH = RES_OPTIONS=attempts:0 PYTHONPATH="$(CURDIR)/.native" $(TORCH_VENV)/bin/python -m
bench-torch: native $(TORCH_VENV)/.done  # kills and rendezvous beside c10d and etcd, TCPStore beside torch's own server: benchmarks/results/training.md
	$(TORCH_BENCH) benchmarks.kills
	$(TORCH_BENCH) benchmarks.stores
	$(TORCH_BENCH) benchmarks.rendezvous
	$(TORCH_BENCH) benchmarks.launches
	$(TORCH_BENCH) benchmarks.goodput --faults 12

MUTANT_JOBS ?= 4
MUTANT_OPTIONS ?= --write docs/internals/mutants.md
mutants: $(VENV)/.dev  # every planted bug of the catalogue, and what found it (an hour on 4 cores): build/mutants.md
	RAFTKV_CAMPAIGNS=full $(BIN)/raftkv-chaos mutants --budget 5000 --seconds 300 --jobs $(MUTANT_JOBS) $(MUTANT_OPTIONS)

chaos-sim: $(VENV)/.dev  # the other half in virtual time: a seed takes a core about two seconds
	$(BIN)/raftkv-chaos sim --workload all --seeds $(SEED)..$$(( $(SEED) + $(CHAOS_TIME) / 4 * $(SIM_JOBS) )) --jobs $(SIM_JOBS)

chaos-live: $(VENV)/.dev  # half of that time on real processes, with reports in chaos-*/
	$(BIN)/raftkv-chaos run --time 60 --seed $(SEED) --rounds $$(( $(CHAOS_TIME) / 2 / $(LIVE_ROUND) + 1 ))
