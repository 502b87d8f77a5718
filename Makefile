# pintle's task runner: a table of contents. `make` lists the targets.
#
# One Cargo profile (release) serves every target, so that RocksDB, ten minutes and more on two cores, is compiled once.
# Compiled code is kept outside the clone unless CARGO_TARGET_DIR says otherwise; `target` is a link to it.

export CARGO_TARGET_DIR ?= $(or $(XDG_CACHE_HOME),$(HOME)/.cache)/pintle/target
export PINTLE_TOOLS ?= $(or $(XDG_CACHE_HOME),$(HOME)/.cache)/pintle/tools
CARGO := cargo
PINTLE := target/release/pintle
# A RocksDB that the machine has is used instead of compiling it: ROCKSDB_LIB_DIR=/directory/of/librocksdb.so (docs/installing.md).
ifneq ($(ROCKSDB_LIB_DIR),)
export LD_LIBRARY_PATH := $(ROCKSDB_LIB_DIR)$(if $(LD_LIBRARY_PATH),:$(LD_LIBRARY_PATH))
endif

.DEFAULT_GOAL := help
.PHONY: help setup link build up down check test parts page pictures package fuzz differential foreign-clients failover jepsen bench bench-api bench-services bench-page bench-logs bench-scheduler bench-scale bench-store conformance gateways operators corpus

help: ## Show this list
	@sed -n 's/^\([a-z-]*\):.*## \(.*\)/  make \1\t\2/p' $(MAKEFILE_LIST) | expand -t 24

setup: ## Install what building, running and testing needs (Debian 12; elsewhere it prints the list)
	@scripts/setup

link: # `target` in the clone leads to where compiled code is kept
	@[ "$$CARGO_TARGET_DIR" = "$(CURDIR)/target" ] || [ -L target ] || [ ! -e target ] || \
		{ echo "build: target is a directory of its own, made by cargo without make; remove it, it becomes a link to $$CARGO_TARGET_DIR" >&2; exit 1; }
	@mkdir -p "$$CARGO_TARGET_DIR" && { [ "$$CARGO_TARGET_DIR" = "$(CURDIR)/target" ] || ln -sfn "$$CARGO_TARGET_DIR" target; }

build: setup link ## Build target/release/pintle
	@scripts/build --release --locked -p pintle

package: setup ## Build a Debian package and a tar archive in dist/
	@scripts/package

up: build ## Start three servers and two workers, and point kubectl at them
	$(PINTLE) cluster up

down: ## Stop that cluster and remove it
	$(PINTLE) cluster down

check: setup link ## Formatting, lints, licences, advisories
	$(CARGO) fmt --all --check
	@scripts/part "compile and lint" scripts/compile > /dev/null
	@scripts/part "page: types, built files" scripts/page check
	@if command -v cargo-deny > /dev/null; then cargo deny --locked check; else echo "check: cargo-deny is not installed, licences and advisories not checked"; fi

test: setup link ## Every test: unit, script, in-process clusters, real processes and clients; each fuzz target for a moment
	@scripts/page setup
	@scripts/test
	@FUZZ_SECONDS=6 scripts/part "fuzz" scripts/fuzz

page: ## Build dashboard/built from dashboard/page, after a change there
	@scripts/page build

pictures: build ## Take README's pictures of the page; needs root
	scripts/bench-page pictures

parts: ## How long each part of the last `make check test` took
	@scripts/part

fuzz: setup ## Every decoder, and applying, under a coverage-guided fuzzer (FUZZ_SECONDS=600 for each target)
	FUZZ_SECONDS=$${FUZZ_SECONDS:-60} scripts/fuzz

differential: build ## A million random operations on the store and on a real etcd; `make test` does 50,000
	PINTLE_DIFF_OPS=$${PINTLE_DIFF_OPS:-1000000} $(CARGO) test --release --locked -p pintle-tests --test differential -- --nocapture --test-threads=1

foreign-clients: build ## Suites of clients that others wrote: Go, Rust, Node, Python
	scripts/foreign-clients

failover: build ## Kill the leader twenty times under load; print write gaps and losses
	$(CARGO) build --release --locked -p pintle-jepsen
	@$(PINTLE) cluster status > /dev/null || $(PINTLE) cluster up
	scripts/figures failover target/release/pintle-jepsen failover

jepsen: build ## Faults at length: a store beside an etcd, a cluster, simulated members (JEPSEN_TIME=1m for each run)
	$(CARGO) build --release --locked -p pintle-jepsen
	ETCD=$(ETCD) scripts/jepsen

conformance: build ## The official conformance suite of Kubernetes v1.36 (FOCUS=expression), and docs/conformance.md
	scripts/conformance $(if $(FOCUS),--focus '$(FOCUS)')

gateways: build ## The conformance suite of the Gateway API (TEST=HTTPRouteWeight)
	scripts/gateways $(TEST)

operators: build ## Operators made with controller-runtime and kube-rs, and helm, against a cluster
	scripts/operators

corpus: build ## Apply sets of public manifests and delete them again (CORPUS=/folder)
	scripts/corpus $(CORPUS)

bench: build ## 500 simulated nodes with 5,000 pods; start of real pods; cost when idle
	scripts/figures cluster scripts/bench

bench-api: build ## The API against a kube-apiserver (BENCH_API="--only create"), which is built the first time
	scripts/bench-api $(BENCH_API)

bench-services: build ## The service proxy against a kube-proxy, which is built the first time; needs root
	scripts/figures services scripts/bench-services

bench-page: build ## The page in a browser, with 500 simulated nodes and 10,000 pods
	scripts/figures page scripts/bench-page

bench-logs: build ## 50 million kept lines at 10,000 a second, 83 minutes (FLUENT_BIT=/path/to/fluent-bit); needs root
	scripts/figures logs scripts/bench-logs

bench-scheduler: setup ## The scheduler against upstream's code, built the first time: 2,000 decisions, and speed on 5,000 nodes
	scripts/figures decisions scripts/bench-scheduler equal
	scripts/figures scheduler scripts/bench-scheduler speed

bench-scale: build ## 5,000 simulated nodes with 100,000 pods: 20 minutes, 10 GB (SERVERS=3 adds a failover)
	$(CARGO) build --release --locked -p pintle-jepsen
	scripts/figures scale scripts/bench-scale

ETCD ?= $(PINTLE_TOOLS)/sid/usr/bin/etcd
BENCH_STORE ?=
bench-store: build ## The store against an etcd (ETCD=/path/to/etcd, BENCH_STORE=--quick): every figure, goals, docs/BENCH.md
	scripts/figures --page docs/.store.md store $(PINTLE) bench store --against $(ETCD) $(BENCH_STORE) --svg docs/bench-store.svg --markdown docs/.store.md
