# Needs Python 3.14 (with headers), a C compiler and make; the rest installs itself into
# .venv. `make VENV=` uses the interpreter as it is instead. Options go into ARGS and TESTS:
#   make serve ARGS="--port 7000 --shards 4"      make test TESTS=tests/unit

SHELL := /bin/bash
PYTHON ?= $(if $(shell command -v python3.14),python3.14,python3)
VENV ?= .venv
ARGS ?=
TESTS ?= tests
CONFIG ?= configs/shardis.conf
DASHBOARD ?= 8379
IMAGE ?= shardis
DROP_IN ?= $(IMAGE)$(if $(findstring :,$(notdir $(IMAGE))),-,:)drop-in
SHARDIS_BUILD ?= release
ORACLES ?= redis72 redis8 valkey9
export SHARDIS_ORACLES ?= $(CURDIR)/build/oracles
JOBS ?= $(shell nproc)

# Tests wait as much as they compute, so four processes keep two processors busy, a file at a time.
# In path order the short unit tests come last, so no core idles at the end.
# `ARGS="-n 0"` runs them in one process, as a debugger needs it. pytest-benchmark, where it is
# installed, would warn of this.
TESTERS ?= 4
SHARED = -n $(TESTERS) --dist loadfile --no-loadscope-reorder -p no:benchmark
# These rarely wait, and each additional process has to collect all tests again.
quick asan-unit: TESTERS = $(shell echo $$(($(JOBS) < 8 ? $(JOBS) : 8)))

# The tests start hundreds of servers, and each would compile every module anew.
unexport PYTHONDONTWRITEBYTECODE
# A simulation's seed reproduces its run only if sets iterate in the same order.
quick test test-long test-safety test-extended test-distributed test-wheel asan-unit asan-server debug soak: export PYTHONHASHSEED = 0

PACKAGES := $(filter-out bench tests,$(patsubst %/__init__.py,%,$(wildcard */__init__.py)))
KERNELS := $(shell find $(PACKAGES) -name '*.pyx' -o -name '*.pxd')
BUILT := .stamps/built-$(SHARDIS_BUILD)
PROBES := $(BUILT)-probes
# A separate build folder keeps the probes out of a later `pip install .`.
BUILD_PROBES = SHARDIS_PROBES=1 SHARDIS_JOBS=$(JOBS) $(ABSOLUTE_PY) setup.py -q build_ext --inplace --build-lib build/probes
PY = $(shell cat .stamps/python)
ABSOLUTE_PY = $(abspath $(shell command -v $(PY)))
PINS := tests/constraints.txt
# .ci/common installs with uv instead. The BUILD variables pin the tools that build an sdist.
INSTALLER = pip install --disable-pip-version-check
INSTALL = $(addsuffix _CONSTRAINT=$(PINS),PIP PIP_BUILD UV UV_BUILD) flock .stamps $(PY) -m $(INSTALLER) --quiet

.PHONY: help build probes serve man docs reference release constraints image chart oracles test check check-style check-types check-stubs check-tree bench asan debug soak clean
.PHONY: extensions quick test-long test-safety test-extended check-static test-distributed test-wheel test-kernel test-image test-arm test-upgrade check-cython limits asan-unit asan-server copy-asan copy-debug build-asan build-debug

define HELP
build             Compile the extensions, after installing what they need into .venv
serve             Build, then run a server and its dashboard; options go into ARGS
test              Run the main tests, in about five minutes, or those in TESTS
test-long         Run the longer sweeps and simulations, which CI also runs on every change
quick             Run the unit tests and short simulations, without a reference server
test-safety       Run the tests against data loss: crashes, full disks, backups and failovers
test-extended     Run the tests of tools, third-party libraries, the browser and operations
test-distributed  Run the longer replication, Sentinel and cluster tests
test-wheel        Install and start a wheel built from the sdist, and one with the oldest dependencies
test-kernel       Run the server under a real kernel and systemd, in an emulated machine
test-image        Build the Docker images and try them under Docker, in an emulated machine
test-arm          Cross-compile for AArch64, and try that as a replica of this build, under emulation
test-upgrade      Run the live and rolling upgrades from the last release
soak              Run every test at full length, for several hours
asan              Run tests under AddressSanitizer and UBSan: asan-unit, then asan-server
debug             Run tests on a build with assertions
check             Run check-static and check-tree
check-static      Run the next four checks
check-style       Lint the Python code and check its formatting
check-cython      Lint the Cython code
check-types       Check the type annotations
check-stubs       Compare the .pyi stubs with the compiled extensions
check-tree        Check the import layers and the layout of the source tree
oracles           Install the Redis and Valkey servers that the tests compare with
probes            Compile the extensions that only the tests use
bench             Benchmark against Redis and Valkey
limits            Check the limits on latency and CPU time, on an idle machine
docs              Build the manual as a website, in build/docs
man               Build the man pages, in build/man
reference         Regenerate the lists in docs/reference, and the types of the directives
release           Build an sdist and a wheel, in dist
constraints       Pin the image's dependencies and the development tools to their newest permitted versions
image             Build the Docker images, named IMAGE and DROP_IN
chart             Package the Helm chart in dist, for this version's image in the repository IMAGE
clean             Delete everything that was built, and .venv
endef

help:
	@:$(info $(HELP))

build: $(BUILT)

probes: $(PROBES)

serve: $(BUILT)
	@exec $(PY) -m router.main $(wildcard $(CONFIG)) --dashboard-port $(DASHBOARD) $(ARGS)

man: $(BUILT)
	@$(PY) -m scripts.man_pages build/man
	@ls build/man/*

docs: $(BUILT) .stamps/docs
	@$(PY) -m scripts.site build/docs
	@NO_MKDOCS_2_WARNING=1 $(PY) -m mkdocs build --quiet --strict --config-file build/docs/mkdocs.yml
	@echo build/docs/site/index.html

reference: $(BUILT)
	@$(PY) -m scripts.reference

release: .stamps/release
	@$(PY) -m scripts.release dist
	@ls dist/*

# The image has its own pins, because a tool may hold back a package that the server uses too.
RESOLVE = $(PY) -m uv pip compile -q pyproject.toml --universal --python-version 3.14 \
    --upgrade --no-annotate --custom-compile-command "make constraints"
constraints: .stamps/test
	@$(RESOLVE) --extra s3 --extra build -o deploy/docker/constraints.txt
	@$(RESOLVE) --all-extras -o $(PINS)

image:
	docker build -f deploy/docker/Dockerfile -t $(IMAGE) .
	docker build -f deploy/docker/Dockerfile -t $(DROP_IN) --target drop-in .

chart: .stamps/python
	@$(PY) -m scripts.oracles helm
	@$(PY) -m scripts.chart $(IMAGE) dist

oracles: .stamps/python
	@$(PY) -m scripts.oracles $(ORACLES)

LONG_SIMULATIONS = exec fan_out isolation moving one_clock order pubsub replica scripts simulation \
    transactions waiting wakeup_order

quick: $(PROBES) .stamps/test
	@$(PY) -m pytest $(SHARED) -q -m "not (slow or distributed or extended or oracle)" \
	    $(LONG_SIMULATIONS:%=--ignore=tests/sim/test_%.py) \
	    tests/integration/test_smoke.py tests/sim tests/unit $(ARGS)

# Each test that is not slow is in exactly one of these suites.
test: MARKERS = not (slow or distributed or extended or long)
test-long: MARKERS = long and not (slow or distributed or extended)
test-safety: MARKERS = safety and not slow
test-extended: MARKERS = extended and not (slow or distributed or safety)
test-distributed: MARKERS = distributed and not (slow or safety)

# For files or folders that are named in TESTS, a target also runs their longer tests.
SELECT = -m "$(if $(filter tests,$(TESTS)),$(MARKERS),$(1))" $(TESTS) $(ARGS)

test: $(PROBES) .stamps/test oracles
	@$(PY) -m pytest $(SHARED) $(call SELECT,not (slow or distributed))

test-long: $(PROBES) .stamps/test oracles
	@$(PY) -m pytest $(SHARED) $(call SELECT,$(MARKERS))

test-extended: $(PROBES) .stamps/test oracles
	@$(PY) -m pytest $(SHARED) $(call SELECT,extended and not (slow or distributed))

# These mostly wait for timeouts, so idle processes take over single tests. Each runs several servers.
test-safety: $(PROBES) .stamps/test oracles
	@$(PY) -m pytest $(SHARED) --dist worksteal $(call SELECT,$(MARKERS))

test-distributed: TESTERS = 3
test-distributed: $(PROBES) .stamps/test oracles
	@$(PY) -m pytest $(SHARED) --dist worksteal $(call SELECT,distributed and not slow)

# Install a wheel in an empty environment and start the server: once built from the sdist, and
# once with the lowest dependency versions.
test-wheel: $(PROBES) .stamps/test
	@$(PY) -m pytest -n 2 -p no:benchmark -q -m slow --timeout=1800 tests/meta/test_packaging.py $(ARGS)

# Needs root on Debian, and qemu-system-x86.
test-kernel: $(PROBES) .stamps/test
	@$(PY) -m pytest -n 0 -v -m slow $(if $(filter tests,$(TESTS)),tests/kernel/test_kernel.py,$(TESTS)) $(ARGS)

# Needs root on Debian for x86-64, and the packages that .ci/guests lists.
test-image:
	@tests/image/guest $(ARGS)

# Needs Debian 12 for x86-64, gcc-aarch64-linux-gnu, libc6-dev-arm64-cross and qemu-user.
test-arm: $(PROBES) .stamps/test oracles
	@tests/arm/cross-build $(ABSOLUTE_PY) build/arm
	@cd build/arm && arm/bin/python tree/scripts/try_installed.py
	@SHARDIS_ARM=$(CURDIR)/build/arm/arm/bin $(PY) -m pytest -n 0 -v -m slow tests/arm $(ARGS)

test-upgrade: TESTERS = 2
test-upgrade: $(PROBES) .stamps/test oracles
	@$(PY) -m tests.support.releases
	@$(PY) -m pytest $(SHARED) -v -m slow tests/group/test_upgrade.py \
	    tests/sentinel/test_rolling_upgrade.py tests/integration/test_upgrade_from_release.py $(ARGS)

soak: $(PROBES) .stamps/test oracles
	@SHARDIS_EXAMPLES=soak $(PY) -m pytest -m "" --timeout=7200 $(TESTS) $(ARGS)

# `make -k check` goes on after the first part that fails.
check: check-static check-tree

check-static: check-style check-cython check-types check-stubs

check-style: .stamps/check
	@$(PY) -m ruff check .
	@$(PY) -m ruff format --check .

# cython-lint runs pycodestyle from PATH.
check-cython: .stamps/check
	@PATH="$(dir $(ABSOLUTE_PY)):$$PATH" cython-lint \
	    $(filter-out $(shell grep '^[a-z]' scripts/cython-lint-exclude.txt),$(KERNELS))

check-types: .stamps/check .stamps/test
	@$(PY) -m mypy

check-stubs: $(BUILT) .stamps/check
	@modules=$$($(PY) scripts/stubs.py); test -z "$$modules" || \
	    $(PY) -m mypy.stubtest --concise --mypy-config-file pyproject.toml --allowlist scripts/stubtest-allowlist.txt \
	    --ignore-unused-allowlist --ignore-missing-stub --ignore-positional-only \
	    --ignore-disjoint-bases $$modules

check-tree: $(PROBES) .stamps/test
	@$(PY) -m pytest -q tests/meta/test_layers.py tests/meta/test_tree.py

bench: $(BUILT)
	@$(PY) -m scripts.oracles redis72 redis8 valkey9
	@$(PY) -m bench.macro $(ARGS)

limits: $(PROBES) .stamps/test
	@$(PY) -m bench.limits $(ARGS)

# Other build modes get a fresh copy of the tree. Unchanged extensions come from the cache.
copy-asan copy-debug: copy-%:
	@mkdir -p build/$*
	@find build/$* -mindepth 1 -maxdepth 1 ! -name build -exec rm -rf {} +
	@git ls-files -z --cached --others --exclude-standard --deduplicate \
	    | while IFS= read -r -d '' file; do test ! -e "$$file" || printf '%s\0' "$$file"; done \
	    | xargs -0 cp --preserve=timestamps --parents --target-directory=build/$*

# GCC 14 and later refuse these, so an older compiler must not let them in.
build-asan build-debug: export SHARDIS_CFLAGS += \
    $(addprefix -Werror=,incompatible-pointer-types int-conversion implicit-function-declaration)
build-asan build-debug: build-%: copy-% .stamps/run
	@cd build/$* && SHARDIS_BUILD=$* SHARDIS_JOBS=$(JOBS) $(ABSOLUTE_PY) setup.py -q build_ext --inplace
	@cd build/$* && SHARDIS_BUILD=$* $(BUILD_PROBES)

# Recording a stack for every Python object is slow. For full allocation and free stacks in a
# report, rerun with ASAN_FRAMES=30.
ASAN_FRAMES ?= 2
# greenlet copies raw stack memory, which ASan tolerates only with its red zones on a fake stack.
ASAN_COMMON = detect_leaks=0:detect_stack_use_after_return=1:malloc_context_size=$(ASAN_FRAMES)
SANITIZED = env PYTHONPATH=$(CURDIR)/build/asan PYTHONMALLOC=malloc \
    LD_PRELOAD=$(shell cc -print-file-name=libasan.so):$(shell cc -print-file-name=libubsan.so) \
    ASAN_OPTIONS=$(ASAN_COMMON) UBSAN_OPTIONS=halt_on_error=1:print_stacktrace=1
ASAN_UNIT ?= tests/property tests/sim/test_delegation.py \
    $(addprefix tests/unit/,protocol sessions lua persistence router/worker \
    actors/ipc/test_mailbox.py actors/ipc/test_zmtp.py \
    $(addprefix shards/,types execution inspect keyspace process migration durability port test_*.py))
# Longest first, so that no core idles at the end.
ASAN_SERVER ?= tests/differential/test_differential.py \
    $(addprefix tests/integration/,test_pipelines.py test_multi_shard.py test_scripts.py \
    test_multi.py test_cached_pages.py test_dump.py test_released.py) \
    tests/differential/test_rdb_files.py

asan: asan-unit asan-server

# Bytecode and Hypothesis's tables are slow to generate under the sanitizers, so reuse this tree's.
asan-unit: export HYPOTHESIS_STORAGE_DIRECTORY = $(CURDIR)/.hypothesis
asan-unit: build-asan .stamps/test oracles
	@find $(PACKAGES) tests -name '*.pyc' -exec cp --parents --target-directory=build/asan {} +
	@cd build/asan && $(SANITIZED) $(ABSOLUTE_PY) -m pytest $(SHARED) --dist worksteal -q \
	    -p no:cacheprovider -p no:faulthandler --capture=sys $(ASAN_UNIT) $(ARGS)

# Only the servers are sanitized here. A sanitizer report in a server's log fails the run.
asan-server: build-asan $(PROBES) .stamps/test oracles
	@SHARDIS_TEST_WRAPPER="$(SANITIZED)" \
	    SHARDIS_PIPELINES=4 $(PY) -m pytest $(SHARED) -q -p no:cacheprovider \
	    -k "not lookups and not spoilt" $(ASAN_SERVER) $(ARGS)

# In a debug build, a shard aborts when a command breaks the contract of effects.
debug: build-debug .stamps/test oracles
	@cd build/debug && $(ABSOLUTE_PY) -m pytest $(SHARED) -p no:cacheprovider \
	    tests/differential tests/unit/shards tests/sim $(ARGS)

clean:
	rm -rf build dist .stamps .venv .mypy_cache .ruff_cache .pytest_cache *.egg-info
	find $(PACKAGES) -name '*.so' -delete
	rm -f tests/probes/*.so tests/probes/*.c
	find . -name __pycache__ -prune -exec rm -rf {} +
	for kernel in $(filter %.pyx,$(KERNELS)); do rm -f "$${kernel%.pyx}.c"; done

# Which interpreter. What the build needs is looked at first, so that a missing compiler is not found
# out after a minute. `make VENV=` installs into the interpreter given, if its system lets pip do so.
.stamps/python:
	@mkdir -p .stamps
	@command -v $(PYTHON) >/dev/null || { echo "$(PYTHON) is missing: install Python 3.14"; exit 1; }
	@$(PYTHON) scripts/check_machine.py "$(VENV)"
	@if test -n "$(VENV)"; \
	then rm -rf $(VENV) && $(PYTHON) -m venv $(VENV) && echo $(VENV)/bin/python > $@; \
	else echo $(PYTHON) > $@; fi

# Most modules of these packages are never imported, so their bytecode is left to the first use.
.stamps/cython: .stamps/python pyproject.toml $(PINS)
	@$(PY) scripts/check_machine.py || { echo "To replace $(PY), run make clean" >&2; exit 1; }
	@$(INSTALL) --no-compile $$($(PY) scripts/dependencies.py --only build)
	@touch $@

.stamps/run: .stamps/cython
	@$(INSTALL) --no-compile $$($(PY) scripts/dependencies.py)
	@touch $@

.stamps/test: .stamps/run
	@$(INSTALL) $$($(PY) scripts/dependencies.py test)
	@touch $@

.stamps/docs: .stamps/run
	@$(INSTALL) $$($(PY) scripts/dependencies.py docs)
	@touch $@

.stamps/release: .stamps/run
	@$(INSTALL) $$($(PY) scripts/dependencies.py release)
	@touch $@

.stamps/check: .stamps/run
	@$(INSTALL) $$($(PY) scripts/dependencies.py check)
	@touch $@

# Compiling needs only Cython, so the server's dependencies are installed meanwhile.
$(BUILT): .stamps/cython setup.py $(addprefix scripts/,extensions.py optimization.py pruning.py) $(KERNELS)
	@rm -f .stamps/built-*
	@$(MAKE) --silent $(if $(findstring -j,$(MAKEFLAGS)),,-j2) .stamps/run extensions
	@touch $@

extensions: .stamps/cython
	@SHARDIS_BUILD=$(SHARDIS_BUILD) SHARDIS_JOBS=$(JOBS) $(PY) setup.py -q build_ext --inplace

$(PROBES): $(BUILT) $(wildcard tests/probes/*.pyx)
	@SHARDIS_BUILD=$(SHARDIS_BUILD) $(BUILD_PROBES)
	@touch $@
