# pintle's task runner. `make` lists the targets.
#
# up, check and the tests use Cargo's dev profile, and share their build with plain cargo. build, packages and
# benchmarks use the release profile. scripts/env.sh chooses the RocksDB library.

export CARGO_TARGET_DIR ?= $(CURDIR)/target
export PINTLE_TOOLS ?= $(or $(XDG_CACHE_HOME),$(HOME)/.cache)/pintle/tools
CARGO := scripts/cargo
CLIPPY := $(CARGO) clippy --locked --workspace --all-targets --keep-going -- -D warnings
PINTLE := target/release/pintle
UP_BUILD := $(if $(RELEASE),release,debug)
BENCH_SCRIPTS := tools/bench/scripts
PACKAGED := PINTLE=$(CURDIR)/target/unpacked/pintle JEPSEN=$(CURDIR)/target/unpacked/pintle-jepsen
DEB = $(shell scripts/package --deb-path)
PREVIOUS_BINARY = $(if $(PREVIOUS),"$(abspath $(PREVIOUS))",$$(scripts/build-release))

.DEFAULT_GOAL := help
# Package managers take a lock, and cargo uses every core by itself.
.NOTPARALLEL:
.PHONY: help setup link build build-dev up down check test test-all timings parts dashboard page screenshots pictures package release release-files previous release-check rust-api reference cel-conformance machines fuzz differential differential-api differential-controllers differential-authz differential-node foreign-clients \
	failover operations jepsen availability benchmarks release-suites bench bench-api bench-services bench-page bench-logs bench-scheduler bench-idle bench-node-idle node-churn bench-soak bench-scale bench-sim-nodes bench-store bench-clients conformance e2e addons kubelets kubernetes-clients gateways operators chart corpus \
	integration tenants ingress bench-ingress etcd-versions migration drill application-availability unpacked why-cases kube-prometheus upgrade upgrade-apply outside

FIRST_TARGETS := up down test check test-all build package release setup reference timings
DESCRIBED := sed -n 's/^\([a-z0-9-]*\):.*\#\# \(.*\)/  make \1\t\2/p' Makefile | expand -t 26

help: # Lists the targets
	@for target in $(FIRST_TARGETS); do $(DESCRIBED) | grep "^  make $$target "; done
	@printf '\nOther suites, benchmarks and tools:\n'
	@$(DESCRIBED) | grep -v $(foreach target,$(FIRST_TARGETS),-e '^  make $(target) ')

setup: ## Install what building, running, testing and linting need, with apt or dnf
	@scripts/setup

setup-%: # One group of scripts/setup
	@scripts/setup $*

link: # Scripts look for the binaries in `target`, so with another CARGO_TARGET_DIR that is a link
	@if [ "$$(realpath -m "$$CARGO_TARGET_DIR")" = "$$(realpath -m target)" ]; then mkdir -p "$$(realpath -m target)"; \
	elif [ -L target ] || [ ! -e target ]; then mkdir -p "$$CARGO_TARGET_DIR" && ln -sfn "$$CARGO_TARGET_DIR" target; \
	else echo "build: CARGO_TARGET_DIR is not the directory target; unset it, or remove target" >&2; exit 1; fi

build-dev: setup-build link # The binaries that the tests use too
	@scripts/build --locked --workspace --bins

build: setup-build link ## Build target/release/pintle and pintle-jepsen, fully optimised
	@scripts/build --release --locked -p pintle -p pintle-jepsen

package: setup-build setup-package ## Build a Debian package, an RPM and a tar archive in dist/, with RocksDB compiled in
	@scripts/package

release: setup-build setup-release ## Build every file of a release in dist/release, for amd64 and arm64 (ARCH=amd64 builds one)
	@scripts/release $(ARCH)

release-files: setup-release setup-upgrade setup-tools ## Test the files in dist/release: on glibc 2.28, under qemu, and with rpm; needs root
	tests/release/run dist/release

unpacked: package link # The packaged binaries in target/unpacked, for measurements
	@mkdir -p target/unpacked && tar -xzf $$(scripts/package --archive-path) -C target/unpacked --strip-components=2 usr/bin

up: setup-run $(if $(RELEASE),build,build-dev) ## Start three servers and two nodes, and point kubectl at them (RELEASE=1 optimises fully)
ifeq ($(RELEASE),)
	@echo "up: this is the quick build, which is less optimised; for measurements, use make up RELEASE=1"
endif
	target/$(UP_BUILD)/pintle cluster up --wait 4m
	@scripts/link-tools $(UP_BUILD)

down: ## Stop that cluster and remove it
	$(firstword $(wildcard target/bin/pintle target/debug/pintle) $(PINTLE)) cluster down

check: setup-build setup-check link ## Check formatting, lints, types and licences (ADVISORIES=1 adds security advisories; needs the internet)
	@scripts/skips clear check
	@scripts/part lint scripts/parallel '$(CLIPPY)' '$(CARGO) fmt --all --check' 'scripts/lint && scripts/page check'
	@scripts/skips list check

test: setup-build setup-run setup-test link ## Run the tests, except the long ones (TEST_ONLY=store/unit runs one suite)
	@scripts/test $(if $(TEST_ONLY),,scripts/doc-test 'scripts/rust-api check') || { scripts/skips list test; exit 1; }
	@scripts/skips list test

test-all: ## Run the long tests too, with rates, fuzzing and planted bugs; continues an unfinished run
	@TEST_ALL=1 $(MAKE) --no-print-directory test
ifeq ($(TEST_ONLY),)
	@FUZZ_SECONDS=6 scripts/part "fuzz" scripts/fuzz
	@rm -f "$$CARGO_TARGET_DIR/test-all.json"
endif

outside: setup-run setup-outside build ## Run a site from a real registry on a local cluster, under ufw, while leaders are killed; needs root
	tests/outside/run --long

machines: setup-machines setup-outside package ## Install the package on Debian 13 under qemu and test it there; needs root
	tests/machines/run $(DEB)

upgrade: setup-upgrade package ## Upgrade three servers of the last release with apt while clients write (PREVIOUS=binary); needs root
	previous=$(PREVIOUS_BINARY) && scripts/upgrade "$$previous" $(DEB)

upgrade-apply: setup-upgrade setup-tools ## Run `pintle upgrade apply` on three servers and two nodes under traffic (FROM=old.deb); needs root
	$(if $(FROM),,PINTLE_COMMIT=previous $(MAKE) package && cp -L $(DEB) dist/previous.deb)
	$(MAKE) package
	scripts/upgrade-apply $(or $(FROM),dist/previous.deb) $(DEB)

release-check: previous rust-api setup-run setup-test setup-upgrade setup-machines package ## Run the cluster, upgrade and machine tests against the package (PREVIOUS=last.deb); needs root
	scripts/release-check "$(PREVIOUS)" $(DEB)

release-suites: link ## Run all suites against a package and write docs/reference/test-results.md (PACKAGE=FILE, PREVIOUS=last.deb, ONLY=e2e); needs root and Go
	tools/release-suites/run "$(or $(PACKAGE),$(DEB))" --only "$(ONLY)" $(if $(PREVIOUS),--previous "$(PREVIOUS)")

previous: # Fails before an hour of building, not after it
	@[ -f "$(PREVIOUS)" ] || { echo "release-check: name the package or binary of the last release: make release-check PREVIOUS=FILE" >&2; exit 2; }

rust-api: setup-build ## Fail if a public Rust item is gone, has another type, or is new; part of make test
	scripts/rust-api check

reference: build-dev ## Write the references of commands, configuration and limits, after a change to one of them
	scripts/gen-reference.py target/debug/pintle

page: dashboard
dashboard: ## Rebuild the dashboard, after a change in observability/dashboard/page
	@scripts/page build

pictures: screenshots
screenshots: setup-run setup-test build ## Take the manual's screenshots of the dashboard; needs root
	$(BENCH_SCRIPTS)/bench-page pictures

parts: timings
timings: ## Show how long each step of the last `make check test` took
	@scripts/part

fuzz: setup-build ## Fuzz every decoder and the state machine (FUZZ_SECONDS=600 per target)
	FUZZ_SECONDS=$${FUZZ_SECONDS:-60} scripts/fuzz

differential: setup-tools build ## Compare the store with etcd on a million random operations; `make test-all` does 50,000
	PINTLE_DIFF_OPS=$${PINTLE_DIFF_OPS:-1000000} $(CARGO) test --release --locked --workspace --test blackbox -- differential::pintle_answers --nocapture --test-threads=1

differential-api: setup-tools setup-api build ## Compare the API with a real kube-apiserver, which is built the first time (CORPUS=/folder adds manifests); needs root and Go
	scripts/build-kubernetes kube-apiserver > /dev/null
	scripts/lib/isolated tests/differential-api/run $(if $(CORPUS),--corpus "$(CORPUS)")

differential-controllers: setup-tools build ## Compare the controllers with a real kube-controller-manager, which is built the first time; needs root and Go
	scripts/build-kubernetes kube-apiserver kube-controller-manager > /dev/null
	work=$$(mktemp -d) && trap 'rm -r "$$work"' EXIT && \
		scripts/lib/isolated tests/differential-controllers/run --recording "$$work/upstream.json.xz" --record && \
		scripts/lib/isolated tests/differential-controllers/run --recording "$$work/upstream.json.xz" --servers 3

differential-authz: setup-tools build ## Compare what restricted users and nodes may do with a real kube-apiserver; needs root and Go
	scripts/build-kubernetes kube-apiserver > /dev/null
	scripts/lib/isolated tests/differential-authz/run

differential-node: setup-run build ## Compare the agent with a real kubelet and kube-proxy, which are built the first time; needs root and Go
	scripts/build-kubernetes kubelet kube-proxy > /dev/null
	tests/differential-node/run

integration: build ## Run upstream's integration tests of controllers and access rules (INTEGRATION="--only ^job/"); needs root and Go
	tests/integration/run $(INTEGRATION)

kubernetes-clients: setup-api build ## Create and read every kind with the official Python, Java and JavaScript clients; needs root, Maven and npm
	tests/kubernetes-clients/run

why-cases: setup-run setup-python build ## Score pintle why on 40 breakages from public threads; needs root
	tests/why/run tuning
	tests/why/run held-out

kube-prometheus: setup-run setup-python build ## Count kube-prometheus's alerts and panels that lack a metric, and test remote write (MANIFESTS=directory); needs root
	tests/kube-prometheus/run "$(MANIFESTS)"

etcd-versions: setup-tools ## Run the differential, migration and snapshot tests with etcd 3.6 and 3.7, which are built the first time; needs Go
	for version in 3.6 3.7; do \
		etcd=$$(scripts/build-etcd $$version) && \
		PINTLE_ETCD_DIR=$$etcd TEST_ONLY='tests/(differential|migrate_follow|store_backup)' scripts/test || exit; \
	done

foreign-clients: build ## Run etcd's own e2e tests, and those of its clients for Go, Rust, Node.js, Python and Java; needs root
	scripts/foreign-clients

migration: setup-migration build ## Move a kube-apiserver and a Patroni cluster from etcd 3.7 to pintle under load; needs root and Go
	tests/migration/run

failover: setup-run build ## Kill the leader twenty times under load; print write gaps and losses
	@$(PINTLE) cluster status > /dev/null || $(PINTLE) cluster up --isolated
	$(BENCH_SCRIPTS)/save-results failover target/release/pintle-jepsen failover

node-churn: setup-run build ## Run pods for an hour while agent and containerd are killed and paused (NODE_CHURN="--minutes 5 --seed 1"); needs root
	tests/node-churn/run $(NODE_CHURN)

tenants: setup-run build ## Two users abuse three servers of 1 GiB for ten minutes, while another tenant works; needs root
	tests/tenants/run

operations: setup-run setup-test build ## Run the long operations tests: 200 killed commands, 20 random restores, 10,000 objects from S3, upgrade and rollback (PREVIOUS=binary)
	previous=$(PREVIOUS_BINARY) && PINTLE_PREVIOUS="$$previous" PINTLE_TEST_SPEED=1 PINTLE_KILLS=200 PINTLE_RESTORES=20 PINTLE_OBJECTS=10000 $(CARGO) test --release --locked --workspace --test blackbox -- operations:: --skip jepsen_operations:: --include-ignored --nocapture --test-threads=1
	$(CARGO) test --release --locked --workspace --test blackbox -- controllers:: --ignored

jepsen: setup-run setup-tools build ## Inject faults into the store and etcd, a cluster, and simulated members (JEPSEN_TIME=1m per run)
	ETCD=$(ETCD) scripts/jepsen

availability: setup-run build ## Compare elections, failed writes and outages with etcd 3.7 on slow hardware (AVAILABILITY="--time 5s --conditions sync=100ms"); needs root
	target/release/pintle-jepsen availability --beside $(BENCH_ETCD) --out target/availability $(AVAILABILITY)

drill: setup-migration build ## Compare the failover of three servers with that of upstream's control plane (ROUNDS=10, an hour); needs root and Go
	tests/drill/run

application-availability: setup-run setup-proxies build ## Measure what applications notice of lost machines, beside upstream (hours; AVAILABILITY="--rows power-cut --rounds 1"); needs root and Go
	python3 tests/availability/test_judges.py
	tests/availability/cluster up -- tests/availability/agent-restarts
	tests/availability/cluster up --families dual -- tests/availability/addresses.py
	tests/availability/run $(AVAILABILITY)

conformance: setup-run setup-tools setup-addons build ## Run the Kubernetes v1.37 conformance suite (FOCUS=regex, PREVIOUS=binary to upgrade from), and write docs/reference/conformance.md
	scripts/conformance $(if $(FOCUS),--focus '$(FOCUS)') $(if $(PREVIOUS),--upgrade-from '$(PREVIOUS)')

e2e: setup-run setup-tools setup-addons build ## Run the tests of Kubernetes' e2e suite beyond conformance (FOCUS=regex), and write docs/reference/e2e.md
	scripts/e2e $(if $(FOCUS),--focus '$(FOCUS)')

addons: setup-run setup-tools setup-addons build ## Run cert-manager, Flux, Flannel, metrics-server, kube-state-metrics, CloudNativePG and Velero; needs root and Go
	tests/addons/run

kubelets: setup-run setup-tools setup-addons build ## Join an unmodified kubelet with kubeadm, and run the suite's network and CLI tests on it; needs root and Go
	tests/kubelets/run

cel-conformance: setup-build ## Run the conformance cases of the CEL specification; needs Go
	scripts/cel-conformance

gateways: setup-run setup-tools build ## Run the Gateway API conformance suite (TEST=HTTPRouteWeight)
	scripts/gateways $(TEST)

ingress: setup-run setup-ingress build ## Test the Ingress with Django in Chromium, and with gRPC; needs root
	tests/ingress/run
	tests/ingress/status reports
	tests/ingress/status policies
	tests/ingress/status policies --ipv6 --tunnel

operators: setup-run setup-tools build ## Test a controller-runtime operator, a kube-rs operator and Helm against a cluster
	scripts/operators

chart: setup-run setup-tools setup-addons build ## Run the store's image and Helm chart on a local cluster, and lose pods and volumes (IMAGE=archive); needs root
	tests/chart/run

corpus: setup-run setup-tools build ## Apply sets of public manifests and delete them again (CORPUS=/folder)
	scripts/corpus $(CORPUS)

benchmarks: setup-run setup-tools link ## Measure a package and write docs/reference/benchmarks.md, which takes hours (PACKAGE=FILE, ONLY=store,api); needs root and Go
	tools/bench/suite/run "$(or $(PACKAGE),$(DEB))" --only "$(ONLY)" $(if $(LOAD),--load "$(LOAD)") $(if $(QUICK),--quick)

bench: setup-run setup-tools build ## Benchmark 500 simulated nodes with 5,000 pods, real pod startup, and idle resource use
	$(BENCH_SCRIPTS)/save-results cluster $(BENCH_SCRIPTS)/bench

bench-api: setup-run setup-tools unpacked ## Benchmark the API against kube-apiserver (BENCH_API="--only create"), which is built the first time
	$(PACKAGED) $(BENCH_SCRIPTS)/save-results api $(BENCH_SCRIPTS)/bench-api $(BENCH_API)

bench-services: setup-run setup-tools build ## Benchmark the service proxy against kube-proxy, which is built the first time; needs root
	$(BENCH_SCRIPTS)/save-results services $(BENCH_SCRIPTS)/bench-services

bench-ingress: setup-run setup-proxies build ## Benchmark the Ingress proxy against Traefik; needs root
	$(BENCH_SCRIPTS)/save-results ingress $(BENCH_SCRIPTS)/bench-ingress

bench-page: setup-run setup-test build ## Benchmark the dashboard in a browser, with 500 simulated nodes and 10,000 pods
	$(BENCH_SCRIPTS)/save-results page $(BENCH_SCRIPTS)/bench-page

bench-logs: setup-run setup-tools build ## Benchmark log retention: 50 million lines at 10,000 per second, 83 minutes (FLUENT_BIT=/path/to/fluent-bit); needs root
	$(BENCH_SCRIPTS)/save-results logs $(BENCH_SCRIPTS)/bench-logs

bench-scheduler: setup-build ## Compare the scheduler with upstream's code, built the first time: 2,000 decisions, and speed on 5,000 nodes
	$(BENCH_SCRIPTS)/save-results decisions $(BENCH_SCRIPTS)/bench-scheduler equal
	$(BENCH_SCRIPTS)/save-results scheduler $(BENCH_SCRIPTS)/bench-scheduler speed

bench-idle: setup-migration unpacked ## Measure three idle servers beside three idle upstream control planes: 8 minutes; needs root and Go
	$(PACKAGED) $(BENCH_SCRIPTS)/save-results idle $(BENCH_SCRIPTS)/bench-idle

bench-node-idle: setup-run unpacked ## Measure an agent with 130 pods beside a kubelet and kube-proxy, which are built the first time; needs root and Go
	scripts/build-kubernetes kubelet kube-proxy > /dev/null
	$(PACKAGED) $(BENCH_SCRIPTS)/save-results node-idle $(BENCH_SCRIPTS)/bench-node-idle

bench-soak: setup-tools unpacked ## Create and delete pods, Jobs and namespaces for an hour, and check that the servers do not grow; needs root
	$(PACKAGED) $(BENCH_SCRIPTS)/save-results soak $(BENCH_SCRIPTS)/bench-soak

bench-scale: setup-run setup-tools unpacked ## Benchmark 5,000 simulated nodes with 100,000 pods: 20 minutes, 10 GB (SERVERS=3 adds a failover)
	$(PACKAGED) $(BENCH_SCRIPTS)/save-results scale $(BENCH_SCRIPTS)/bench-scale

bench-sim-nodes: unpacked ## Simulate leader kills and outages with 5,000 and 50,000 nodes: 25 minutes, 12 GB
	$(BENCH_SCRIPTS)/save-results sim-5000 target/unpacked/pintle-jepsen sim-nodes
	$(BENCH_SCRIPTS)/save-results sim-50000 target/unpacked/pintle-jepsen sim-nodes --nodes 50000 --kills 2

ETCD ?= $(PINTLE_TOOLS)/sid/usr/bin/etcd
BENCH_ETCD ?= $(if $(filter file,$(origin ETCD)),$(shell scripts/build-etcd 3.7)/etcd,$(ETCD))
BENCH_STORE ?=
bench-store: setup-tools unpacked ## Benchmark the packaged store against etcd 3.7 (BENCH_ETCD=/path/to/etcd, BENCH_STORE=--quick)
	$(BENCH_SCRIPTS)/save-results store target/unpacked/pintle bench store --against $(BENCH_ETCD) $(BENCH_STORE) --svg target/bench/store.svg

bench-clients: setup-tools unpacked ## Benchmark the package against etcd 3.7 and kube-apiserver through their Go clients; needs root and Go
	$(PACKAGED) $(BENCH_SCRIPTS)/save-results clients-store $(BENCH_SCRIPTS)/bench-clients store
	$(PACKAGED) $(BENCH_SCRIPTS)/save-results clients-api $(BENCH_SCRIPTS)/bench-clients api
