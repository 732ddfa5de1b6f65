# Every target sets up what it needs; the first run on a machine takes a minute or two for that.

export PATH := $(CURDIR)/node_modules/.bin:$(PATH)
# Hundreds of processes run the same sources; each would compile them anew.
export NODE_COMPILE_CACHE := $(CURDIR)/.cache/tests
node := node_modules/.bin/node

.PHONY: help docs ok test test-packages test-vm sim mutants conformance unit-file lab soak campaign demo pictures build install uninstall \
  bench bench-failover bench-idle bench-stability bench-proposals bench-lb bench-relay bench-ipvs bench-storage cleanup setup \
  packages tools root kubernetes test-all test-kubernetes demo-kubernetes bench-kubernetes

help:
	@echo 'make demo            three hosts, the real CLI, a killed leader: what a client sees (root)'
	@echo 'make demo-kubernetes real kubectl on a kubeadm cluster, through a failover (root)'
	@echo 'make test            what CI runs: the fast suites, one Kubernetes cluster, the fence in a VM (root)'
	@echo 'make test-all        also all mutants, 1,000 seeds, the package matrix and repeated suites (root)'
	@echo 'make test-kubernetes the kubeadm recipe and fault scenarios on a real cluster (root)'
	@echo 'make ok              types, lint, tidy and unit tests: the fast gate'
	@echo 'make sim SEEDS=500   the cluster in one thread, by seed; SEED=17 replays one'
	@echo 'make mutants         each known bug put in: what catches it, and how soon'
	@echo 'make lab             real agents in network namespaces (root)'
	@echo 'make test-packages   our packages on fresh Debian hosts that are booted for it (root)'
	@echo 'make test-vm         what needs another kernel or another clock, in an emulated machine (root)'
	@echo 'make soak            balancing at full load, a fault every 10 s: no leak; MINUTES=10 (root)'
	@echo 'make campaign        every fault, on three and five nodes: never two holders; RUNS=30 (root)'
	@echo 'make pictures        the status page of a real cluster, as the docs show it (root)'
	@echo 'make docs            regenerate the reference pages and JSON Schemas'
	@echo 'make build           bundle into dist/, run as bin/holdfast'
	@echo 'make packages        .deb, .rpm and .tar.gz for amd64 and arm64, into packages/ (root, to install the tools)'
	@echo 'make install         the built program, its Node and the unit into /usr (root; DESTDIR=)'
	@echo 'make uninstall       the host as it was before; refuses while there is a node (root; DESTDIR=)'
	@echo 'make bench           every comparison once, short, in one table of ratios (root)'
	@echo 'make bench-failover  failover beside keepalived; RUNS=10 (root)'
	@echo 'make bench-idle      processor and memory of an idle host beside keepalived and HAProxy (root)'
	@echo 'make bench-stability elections that nobody needed, under hardship; MINUTES=15 (root)'
	@echo 'make bench-proposals writes a second and their latency beside etcd; ROUNDS=5 (root)'
	@echo 'make bench-lb        balancing beside HAProxy and nginx; ROUNDS=20 (root)'
	@echo 'make bench-relay     what clients feel of faults, beside keepalived and HAProxy; STREAMS=1000 RATE=500 (root)'
	@echo 'make bench-kubernetes faults on a kubeadm cluster, compared with keepalived and HAProxy (root)'
	@echo 'make bench-ipvs      virtual servers beside HAProxy, in the emulated machine; ROUNDS=10 (root)'
	@echo 'make bench-storage   what a million writes leave on disk; WRITES=1000000'
	@echo 'make cleanup         remove what an interrupted lab left behind (root)'

setup:
	@packaging/setup.sh

tools: root
	@packaging/setup.sh lab

kubernetes: root
	@packaging/setup.sh kubernetes

root:
	@[ "$$(id -u)" = 0 ] || { echo 'this needs root: it makes network namespaces' >&2; exit 1; }

ok: setup
	@npm run --silent ok

docs: setup
	@$(node) packaging/docs/main.ts

build: setup
	@npm run --silent bundle

test: tools
	@packaging/setup.sh vm
	@$(node) test/everything.ts

test-all: tools
	@packaging/setup.sh vm
	@$(node) test/everything.ts --all

test-kubernetes: kubernetes build
	@$(node) --test --test-reporter=spec --test-concurrency=1 'test/kubernetes/*.test.ts'

packages: build
	@packaging/setup.sh packaging
	@$(node) packaging/packages/main.ts

install: build
	@$(node) packaging/install.ts

uninstall: setup
	@$(node) packaging/host/uninstall.ts

sim: setup
	@npm run --silent sim -- $(if $(SEED),--seed=$(SEED) $(if $(TRACE),--trace=$(TRACE)),--seeds=$(or $(SEEDS),100))

mutants: setup
	@npm run --silent mutants

conformance: tools
	@npm run --silent conformance

unit-file: tools
	@npm run --silent unit-file

lab: tools build
	@npm run --silent lab

test-packages: root
	@packaging/setup.sh hosts
	@npm run --silent bundle
	@npm run --silent pack-quickly
	@npm run --silent packages

test-vm: root
	@packaging/setup.sh vm
	@npm run --silent bundle
	@npm run --silent vm

pictures: root
	@packaging/setup.sh pictures
	@npm run --silent bundle
	@$(node) test/lab/pictures.ts

soak: tools build
	@HOLDFAST_SOAK_MINUTES=$(or $(MINUTES),10) HOLDFAST_SOAK_EVERY_MS=2 \
	  $(node) --test --test-reporter=spec test/lab/balancing/lb-soak.ts

campaign: tools build
	@RUNS=$(or $(RUNS),30) $(node) test/lab/campaign/campaign.ts

demo: tools build
	@$(node) test/lab/demo.ts

demo-kubernetes: kubernetes build
	@$(node) test/kubernetes/demo.ts

bench: root
	@packaging/setup.sh balancers
	@packaging/setup.sh etcd
	@packaging/setup.sh vm
	@npm run --silent bundle
	@$(node) bench/all.ts

bench-failover: tools build
	@RUNS=$(or $(RUNS),10) $(node) bench/failover.ts

bench-idle: root
	@packaging/setup.sh balancers
	@npm run --silent bundle
	@$(node) bench/idle.ts

bench-stability: tools build
	@$(node) bench/stability.ts

bench-proposals: root
	@packaging/setup.sh etcd
	@ROUNDS=$(or $(ROUNDS),5) $(node) bench/proposals.ts

bench-lb: root
	@packaging/setup.sh balancers
	@npm run --silent bundle
	@ROUNDS=$(or $(ROUNDS),20) $(node) bench/balancing.ts

bench-relay: tools build
	@STREAMS=$(or $(STREAMS),1000) RATE=$(or $(RATE),500) $(node) bench/relay.ts

bench-kubernetes: kubernetes build
	@$(node) bench/kubernetes.ts

bench-ipvs: root
	@packaging/setup.sh balancers
	@packaging/setup.sh vm
	@npm run --silent bundle
	@ROUNDS=$(or $(ROUNDS),10) $(node) bench/ipvs.ts

bench-storage: setup
	@WRITES=$(or $(WRITES),1000000) $(node) bench/storage.ts

cleanup: tools
	@$(node) test/lab/cleanup.ts
