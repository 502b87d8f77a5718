# pintle's task runner: a table of contents. `make` lists the targets.
#
# One Cargo profile (release) serves every target, so that dependencies are compiled once; scripts/env.sh chooses RocksDB for all of them.
# Compiled code is kept outside the clone unless CARGO_TARGET_DIR says otherwise; `target` is a link to it.

export CARGO_TARGET_DIR ?= $(or $(XDG_CACHE_HOME),$(HOME)/.cache)/pintle/target
export PINTLE_TOOLS ?= $(or $(XDG_CACHE_HOME),$(HOME)/.cache)/pintle/tools
CARGO := scripts/cargo
PINTLE := target/release/pintle
DEB = $(shell scripts/package --deb-path)

.DEFAULT_GOAL := help
# Package managers take a lock, and cargo uses every core by itself.
.NOTPARALLEL:
.PHONY: help setup link build up down check test parts page pictures package previous release-check rust-api reference machines fuzz differential foreign-clients \
	failover operations jepsen bench bench-api bench-services bench-page bench-logs bench-scheduler bench-scale bench-store conformance gateways operators corpus

help: ## Show this list
	@sed -n 's/^\([a-z-]*\):.*## \(.*\)/  make \1\t\2/p' $(MAKEFILE_LIST) | expand -t 24

setup: ## Install what building, running, testing and linting need, with apt or dnf
	@scripts/setup

setup-%: # One group of scripts/setup
	@scripts/setup $*

link: # `target` in the clone leads to where compiled code is kept
	@[ "$$CARGO_TARGET_DIR" = "$(CURDIR)/target" ] || [ -L target ] || [ ! -e target ] || \
		{ echo "build: target is a directory of its own, made by cargo without make; remove it, it becomes a link to $$CARGO_TARGET_DIR" >&2; exit 1; }
	@mkdir -p "$$CARGO_TARGET_DIR" && { [ "$$CARGO_TARGET_DIR" = "$(CURDIR)/target" ] || ln -sfn "$$CARGO_TARGET_DIR" target; }

build: setup-build link ## Build target/release/pintle and pintle-jepsen
	@scripts/build --release --locked -p pintle -p pintle-jepsen

package: setup-build ## Build a Debian package and a tar archive in dist/, with RocksDB compiled in
	@scripts/package

up: setup-run build ## Start three servers and two nodes, and point kubectl at them
	$(PINTLE) cluster up
	@scripts/link-tools

down: ## Stop that cluster and remove it
	$(PINTLE) cluster down

check: setup-build setup-check link ## Formatting, lints, types, licences, advisories
	@scripts/skips clear check
	$(CARGO) fmt --all --check
	@scripts/part "lint scripts and dependencies" scripts/lint
	@scripts/part "dashboard: types, built files" scripts/page check
	@scripts/part "compile and lint" scripts/compile > /dev/null
	@scripts/skips list check

test: setup-build setup-run setup-test link ## Every test, and each fuzz target for a moment; lists what was skipped
	@scripts/test || { scripts/skips list test; exit 1; }
ifeq ($(TEST_ONLY),)
	@scripts/part "examples in doc comments" scripts/compile --doc
	@FUZZ_SECONDS=6 scripts/part "fuzz" scripts/fuzz
endif
	@scripts/skips list test

machines: setup-machines package ## Install the package on Debian 13 under qemu and test it there; needs root
	tests/machines/run $(DEB)

release-check: previous rust-api setup-run setup-test setup-upgrade setup-machines package ## Cluster, upgrade and machine tests against the package (PREVIOUS=last.deb); needs root
	scripts/release-check "$(PREVIOUS)" $(DEB)

previous: # Fails before an hour of building, not after it
	@[ -f "$(PREVIOUS)" ] || { echo "release-check: name the package or binary of the last release: make release-check PREVIOUS=FILE" >&2; exit 2; }

rust-api: setup-build ## Fail if a public Rust item of a release is gone or has another type
	scripts/rust-api check

reference: setup-build link ## Write the command and configuration references, after a change to either
	@scripts/compile > /dev/null
	scripts/gen-reference.py target/test/release/pintle

page: ## Build observability/dashboard/built from observability/dashboard/page, after a change there
	@scripts/page build

pictures: setup-run setup-test build ## Take README's pictures of the page; needs root
	scripts/bench-page pictures

parts: ## How long each part of the last `make check test` took
	@scripts/part

fuzz: setup-build ## Every decoder, and applying, under a coverage-guided fuzzer (FUZZ_SECONDS=600 for each target)
	FUZZ_SECONDS=$${FUZZ_SECONDS:-60} scripts/fuzz

differential: setup-tools build ## A million random operations on the store and on a real etcd; `make test` does 50,000
	PINTLE_DIFF_OPS=$${PINTLE_DIFF_OPS:-1000000} $(CARGO) test --release --locked --workspace --test differential -- --nocapture --test-threads=1

foreign-clients: build ## Suites of clients that others wrote: Go, Rust, Node, Python
	scripts/foreign-clients

failover: setup-run build ## Kill the leader twenty times under load; print write gaps and losses
	@$(PINTLE) cluster status > /dev/null || $(PINTLE) cluster up
	scripts/figures failover target/release/pintle-jepsen failover

operations: setup-run setup-test build ## Operations at length: 200 commands killed, 10,000 objects from S3, an upgrade and back (PREVIOUS=binary)
	$(if $(PREVIOUS),PINTLE_PREVIOUS="$(abspath $(PREVIOUS))") PINTLE_KILLS=200 PINTLE_OBJECTS=10000 $(CARGO) test --release --locked --workspace --test operations -- --nocapture --test-threads=1

jepsen: setup-run setup-tools build ## Faults at length: a store beside an etcd, a cluster, simulated members (JEPSEN_TIME=1m for each run)
	ETCD=$(ETCD) scripts/jepsen

conformance: setup-run setup-tools build ## The official conformance suite of Kubernetes v1.36 (FOCUS=expression), and docs/reference/conformance.md
	scripts/conformance $(if $(FOCUS),--focus '$(FOCUS)')

gateways: setup-run setup-tools build ## The conformance suite of the Gateway API (TEST=HTTPRouteWeight)
	scripts/gateways $(TEST)

operators: setup-run setup-tools build ## Operators made with controller-runtime and kube-rs, and helm, against a cluster
	scripts/operators

corpus: setup-run setup-tools build ## Apply sets of public manifests and delete them again (CORPUS=/folder)
	scripts/corpus $(CORPUS)

bench: setup-run setup-tools build ## 500 simulated nodes with 5,000 pods; start of real pods; cost when idle
	scripts/figures cluster scripts/bench

bench-api: setup-run setup-tools build ## The API against a kube-apiserver (BENCH_API="--only create"), which is built the first time
	scripts/bench-api $(BENCH_API)

bench-services: setup-run setup-tools build ## The service proxy against a kube-proxy, which is built the first time; needs root
	scripts/figures services scripts/bench-services

bench-page: setup-run setup-test build ## The page in a browser, with 500 simulated nodes and 10,000 pods
	scripts/figures page scripts/bench-page

bench-logs: setup-run setup-tools build ## 50 million kept lines at 10,000 a second, 83 minutes (FLUENT_BIT=/path/to/fluent-bit); needs root
	scripts/figures logs scripts/bench-logs

bench-scheduler: setup-build ## The scheduler against upstream's code, built the first time: 2,000 decisions, and speed on 5,000 nodes
	scripts/figures decisions scripts/bench-scheduler equal
	scripts/figures scheduler scripts/bench-scheduler speed

bench-scale: setup-run setup-tools build ## 5,000 simulated nodes with 100,000 pods: 20 minutes, 10 GB (SERVERS=3 adds a failover)
	scripts/figures scale scripts/bench-scale

ETCD ?= $(PINTLE_TOOLS)/sid/usr/bin/etcd
BENCH_STORE ?=
bench-store: setup-tools build ## The store against an etcd (ETCD=/path/to/etcd, BENCH_STORE=--quick): every figure, goals, docs/reference/benchmarks.md
	scripts/figures --page docs/.store.md store $(PINTLE) bench store --against $(ETCD) $(BENCH_STORE) --svg docs/reference/bench-store.svg --markdown docs/.store.md
