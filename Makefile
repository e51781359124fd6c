# `make help` lists the targets, grouped by the lines that start with ##@.

CARGO   ?= cargo
LOCKED  ?= --locked
PREFIX  ?= /opt/cni/bin
BINDIR  ?= /usr/local/bin
# Where podman 5 searches for network drivers.
NETAVARKDIR ?= /usr/local/libexec/netavark
UNITDIR ?= /usr/local/lib/systemd/system
DESTDIR ?=
# Number of hosts for `make cluster`.
N       ?= 5
# More options for `make cluster` and `make mutants-netfilter` (see OPTIONS=--help).
OPTIONS ?=
# Number of endpoints in the longest cases of `make bench`.
ENDPOINTS ?= 200
# Selects tests by a filter expression of nextest: T='test(/^bridge::/)'. test-kubernetes and test-vm ignore it.
export T
# With SAMPLE=yes, the long suites run only their samples, as in .ci/run: see tests/selection.
export SAMPLE

# The architectures of `make dist`.
ARCHS   ?= amd64 arm64

NATIVE  := $(shell scripts/architecture debian $$(uname -m))
OUT     := $(or $(CARGO_TARGET_DIR),target)
# `make CNM_ARCH=arm64` builds for another architecture, whose binaries are not put into bin/.
bin_of   = $(if $(filter-out $(NATIVE),$(1)),$(OUT)/$(1)/bin,bin)
BIN_OUT := $(call bin_of,$(CNM_ARCH))
# The binaries of scripts/dev-bin.
DEV_BIN := $(abspath $(OUT))/dev-bin
# The plugins are not position-independent, because the relocations at each start take 8 % of the time of an ADD.
# overlay-agent and cnm-resolver, which receive packets, stay position-independent.
NO_PIE  := RUSTFLAGS="$(RUSTFLAGS) -C relocation-model=static"
# Builds the binaries other than the plugins. Both packages are always selected, so that their common dependencies have
# the same features and are compiled once.
BUILD_SMALL := scripts/cargo-static build --profile small $(LOCKED) -p cnm -p cnm-kubernetes --no-default-features --features cnm/agent
# Run a suite of tests/selection: with the development build, or with the release build and earlier releases.
TEST_DEV     = scripts/dev-bin $(LOCKED) --examples --tests && CNM_TEST_BIN="$${CNM_TEST_BIN:-$(DEV_BIN)}" scripts/test
TEST_RELEASE = CNM_RELEASED=$${CNM_RELEASED:-$$(scripts/released)} && export CNM_RELEASED && CNM_TEST_BIN="$${CNM_TEST_BIN:-$$PWD/bin}" scripts/test

.DEFAULT_GOAL := all
.PHONY: all demo demo-overlay demo-evpn demo-docker cluster quick test test-more test-without-root test-files test-slow test-released test-all test-podman5 test-podman6 test-docker28 test-deb test-reference test-vm mutants \
	mutants-netfilter bench bench-overlay bench-encryption bench-docker fuzz check deb dist test-arm64 install uninstall clean help
.PHONY: cnm-kubernetes image demo-kubernetes test-kubernetes bench-kubernetes bench-rules

##@ Build

all: ## build all programs in bin/
	@scripts/install-packages build
	@# Run both builds in parallel, because the last step of each uses only one CPU.
	$(NO_PIE) scripts/cargo-static build --release $(LOCKED) -p cnm --no-default-features --features plugins --bin cnm-plugins & plugins=$$!; \
	$(BUILD_SMALL) --bin cnm --bin cnm-resolver --bin overlay-agent; \
	others=$$?; wait $$plugins && exit $$others
	@triple=$$(scripts/static-target) && plugins="$(OUT)/$$triple/release/cnm-plugins" && \
	scripts/link-plugins "$$plugins" $(BIN_OUT) $$($(if $(filter bin,$(BIN_OUT)),"$$plugins",bin/bridge) --plugins) && \
	scripts/link-plugins "$(OUT)/$$triple/small/cnm" $(BIN_OUT) cnm && \
	scripts/link-plugins "$(OUT)/$$triple/small/cnm-resolver" $(BIN_OUT) cnm-resolver && \
	scripts/link-plugins "$(OUT)/$$triple/small/overlay-agent" $(BIN_OUT) overlay-agent
	@ls -l $(BIN_OUT)

# This binary is only shipped in the container image, so `all` does not build it.
cnm-kubernetes:
	@scripts/install-packages build
	$(BUILD_SMALL) --bin cnm-kubernetes
	@scripts/link-plugins "$(OUT)/$$(scripts/static-target)/small/cnm-kubernetes" $(BIN_OUT) cnm-kubernetes

image: all cnm-kubernetes ## build the container image for Kubernetes: target/cnm-image.tar
	@scripts/install-packages image
	scripts/image "$(OUT)/cnm-image.tar" $(NATIVE)=bin

##@ Try it

demo: ## demonstrate a bridge network with two containers, and an allow-list (root)
	@scripts/install-packages demo
	scripts/dev-bin --without-daemons $(LOCKED)
	BIN="$(DEV_BIN)" demo/bridge

demo-overlay: ## demonstrate an overlay network across three hosts (root)
	@scripts/install-packages demo
	scripts/dev-bin $(LOCKED)
	BIN="$(DEV_BIN)" demo/overlay

demo-evpn: all ## demonstrate an overlay network whose hosts find each other by BGP EVPN with FRR (root)
	@scripts/install-packages demo-evpn
	demo/evpn

demo-docker: all ## demonstrate one network for three Docker Engines, without Swarm (root)
	@scripts/install-packages demo-docker
	demo/docker

demo-kubernetes: image ## demonstrate the pod network of a real Kubernetes cluster with three nodes (root)
	@scripts/install-packages kubernetes
	demo/kubernetes

cluster: all ## create N=5 hosts in namespaces and open a shell; leaving the shell removes them (root)
	@scripts/install-packages cluster
	$(CARGO) build --quiet $(LOCKED) --workspace --example cluster
	@CNM_TEST_BIN=bin "$(OUT)/debug/examples/cluster" $(OPTIONS) $(N)

##@ Test

quick: ## run the short tests that need no root and no package
	scripts/test quick $(LOCKED)

test: ## run the unit tests, the plugins with real traffic, and the main paths (root); installs missing Debian packages
	@scripts/install-packages test
	$(TEST_DEV) $(if $(T),development,test) $(LOCKED)

test-more: ## run the other tests that need only the development build (root)
	@scripts/install-packages test
	{ scripts/list-tests $(LOCKED) && tests/kubernetes/run --list; } | scripts/select-tests --check
	@# The examples in doc comments. Print only failures, because most crates have no example.
	log=$$($(CARGO) test $(LOCKED) --workspace --doc 2>&1) || { echo "$$log"; exit 1; }
	$(TEST_DEV) more $(LOCKED)

test-without-root: ## run `make quick` without root's capabilities (root)
	@# Keep the access to files, because the checkout may belong to another user.
	setpriv --bounding-set=-all,+dac_override --inh-caps=-all $(MAKE) quick

# What the slow tests need: the files of a release, root file systems, Nomad and cnitool.
test-files:
	@scripts/install-packages test
	@# Create the root file systems while `dist` builds, because each job often uses only one CPU.
	(for release in 12 13 sid; do scripts/debian-root $$release || exit; done; scripts/debian-nft && scripts/tool --install nomad && scripts/tool --install cnitool) & roots=$$!; \
	$(MAKE) dist ARCHS=$(NATIVE); dist=$$?; wait $$roots && exit $$dist

test-slow: test-files ## run the slow tests, with the release build (root)
	$(TEST_RELEASE) slow $(LOCKED)

test-released: all ## run the last release's own tests against today's binaries (root)
	@scripts/install-packages test
	scripts/debian-root 13
	scripts/debian-root sid
	CNM_TEST_BIN="$${CNM_TEST_BIN:-bin}" scripts/test-released

test-all: test test-more test-without-root test-slow test-released test-docker28 test-kubernetes test-vm ## run all tests except test-podman6, test-reference and test-arm64 (root)

test-podman5: all ## run the tests with podman 5 on Debian 13 (root)
	@scripts/install-packages test
	scripts/debian-root 13
	$(TEST_RELEASE) podman5 $(LOCKED)

test-podman6: export CNM_PODMAN_DEBIAN := experimental
test-podman6: all ## run the same tests with podman 6, which is in Debian experimental (root)
	@scripts/install-packages test
	scripts/debian-root experimental
	$(TEST_RELEASE) podman6 $(LOCKED)

# The other suites use Debian 13's Docker 26, which creates a container's network namespace later than Docker 28.
test-docker28: export CNM_DOCKER_DEBIAN := sid
test-docker28: all ## run the tests of Docker with version 28 or newer, which is in Debian sid (root)
	@scripts/install-packages test
	scripts/debian-root sid
	$(TEST_RELEASE) docker28 $(LOCKED)

test-kubernetes: image ## test the pod network under a real kubelet (root)
	@scripts/install-packages kubernetes
	tests/kubernetes/run

test-deb: ## install the packages and archives on Debian 12 and 13, and run the tests with them (root)
	$(MAKE) dist ARCHS=$(NATIVE)
	@scripts/install-packages test
	scripts/debian-root 12
	scripts/debian-root 13
	$(TEST_RELEASE) deb $(LOCKED)

test-arm64: dist ## install the arm64 archive in an emulated machine, and run the demonstrations with it (root)
	@scripts/install-packages test-arm64
	scripts/test-arm64

# CNM_REFERENCE=DIRECTORY compares with the plugins in this directory instead.
test-reference: export CNM_REFERENCE := $(or $(CNM_REFERENCE),$(abspath $(OUT))/debian-sid/usr/lib/cni)
test-reference: all ## compare the plugins with the newest reference plugins, which are in Debian sid (root)
	@scripts/install-packages test
	test -e "$$CNM_REFERENCE/bridge" || scripts/debian-root sid
	CNM_TEST_BIN="$$PWD/bin" scripts/test newest-reference $(LOCKED)

test-vm: all ## run the tests that need another kernel, in a virtual machine (root)
	@scripts/install-packages test-vm
	scripts/test-vm $(LOCKED)

mutants: ## list small changes of crates/plugin-core/lifecycle that its tests do not notice (an hour); installs cargo-mutants
	@$(CARGO) mutants --version >/dev/null 2>&1 || $(CARGO) install --locked cargo-mutants
	$(CARGO) mutants --package lifecycle --jobs 2 --output "$(OUT)"

# OPTIONS='--shard 0/20' tests a twentieth of the changes.
mutants-netfilter: ## list small changes of crates/kernel/netfilter that its tests do not notice (root; a day)
	@scripts/install-packages test
	@$(CARGO) mutants --version >/dev/null 2>&1 || $(CARGO) install --locked cargo-mutants
	$(CARGO) mutants --package netfilter --test-package netfilter --jobs 2 --output "$(OUT)" $(OPTIONS)

fuzz: ## fuzz the parser and the forwarder of cnm-resolver for ten minutes (needs cargo-fuzz)
	@# The resolver has no unsafe code. Without a sanitizer, the stable toolchain is enough.
	$(CARGO) fuzz run --fuzz-dir crates/dns/resolver/fuzz --sanitizer none --debug-assertions messages -- -max_total_time=600

##@ Measure

bench: all ## measure all that docs/performance.md shows (root; about 15 minutes after the build); writes target/bench.txt
	@scripts/install-packages bench
	@scripts/install-packages test
	scripts/debian-root 13
	scripts/debian-root sid
	$(NO_PIE) scripts/cargo-static build --release $(LOCKED) -p cnm-benches --examples
	$(CARGO) build $(LOCKED) --workspace --example bench-podman --example bench-overlay --test overlay_cluster
	@scripts/bench --endpoints $(ENDPOINTS)

bench-rules: ## measure what each firewall rule costs a new connection to a published port (root; 4 minutes)
	@scripts/install-packages bench
	@scripts/install-packages test
	scripts/debian-root sid
	scripts/dev-bin $(LOCKED) --examples
	@"$(OUT)/debug/examples/bench" --ours "$(DEV_BIN)" --reference "$(OUT)/debian-sid/usr/lib/cni" --only 'cost of each rule'

bench-overlay: export CNM_TEST_BIN := $(CURDIR)/bin
bench-overlay: all ## measure overlay-agent on 100 simulated hosts, and an overlay beside a plain VXLAN (root; 15 minutes)
	@scripts/install-packages test
	@scripts/cargo-static test --quiet $(LOCKED) --profile small -p resolver-client --lib -- --ignored --nocapture cost_of
	@$(CARGO) test --quiet $(LOCKED) --release -p overlay-agent -- --ignored --nocapture cost_of
	@$(CARGO) test --quiet $(LOCKED) --workspace --test overlay_cluster -- --ignored --nocapture throughput::

bench-encryption: export CNM_TEST_BIN := $(CURDIR)/bin
bench-encryption: all ## compare overlays with and without encryption, in a virtual machine (root)
	@scripts/install-packages test-vm
	$(CARGO) build --quiet $(LOCKED) --workspace --example bench-encryption
	@mkdir -p "$(OUT)/vm/bench"
	@echo "CNM_TEST_BIN='$$CNM_TEST_BIN' '$(abspath $(OUT))/debug/examples/bench-encryption'" >"$(OUT)/vm/bench/command"
	@CNM_VM_PROCESSORS=2 scripts/vm/run "$(OUT)/vm/bench"; cat "$(OUT)/vm/bench/log"

bench-docker: all ## compare cnm's overlay with Docker Swarm's overlay (root)
	@scripts/install-packages test
	scripts/debian-root 13
	@CNM_TEST_BIN="$$PWD/bin" $(CARGO) run --quiet $(LOCKED) --example bench-docker

bench-kubernetes: image ## compare RunPodSandbox with the reference plugins, and measure a node among 5,000 and the cost of NetworkPolicies (root)
	@scripts/install-packages bench
	@scripts/install-packages kubernetes
	@benches/kubernetes
	@benches/kubernetes-nodes
	@benches/kubernetes-policies

##@ Check

check: ## run rustfmt, shellcheck, actionlint, cargo-deny, clippy and rustdoc, compare the manifest with its chart, and look for import cycles; warnings are errors
	$(CARGO) fmt --all --check
	scripts/check-shell
	scripts/tool actionlint .github/workflows/ci.yml
	scripts/manifest | diff -u deploy/kubernetes/cnm.yaml -
	scripts/check-dependencies
	$(CARGO) run --quiet $(LOCKED) --example source-check
	$(CARGO) clippy $(LOCKED) --workspace --all-targets -- -D warnings
	RUSTDOCFLAGS="-D warnings" $(CARGO) doc $(LOCKED) --workspace --no-deps

##@ Package and install

deb: all ## create the Debian package in target/debian/
	@scripts/install-packages deb
	scripts/dist deb "$(OUT)/debian" $(NATIVE)=bin

dist: all cnm-kubernetes ## create the archives, packages, image and checksums for ARCHS="amd64 arm64" in target/dist/
	@scripts/install-packages dist
	for arch in $(filter-out $(NATIVE),$(ARCHS)); do $(MAKE) all cnm-kubernetes CNM_ARCH=$$arch || exit; done
	scripts/dist all "$(OUT)/dist" $(foreach arch,$(ARCHS),"$(arch)=$(call bin_of,$(arch))")

install: ## install or upgrade the plugins and cnm-resolver in PREFIX=/opt/cni/bin, cnm and overlay-agent in BINDIR=/usr/local/bin, and the drivers of podman and Docker
	@test -x bin/cnm || { echo "bin/ is not built: run \`make\` first" >&2; exit 1; }
	bin/cnm install "$(PREFIX)" --bin-dir "$(BINDIR)" --driver-dir "$(NETAVARKDIR)" --unit-dir "$(UNITDIR)" \
		$(if $(DESTDIR)$(filter-out 0,$(shell id -u)),--root "$(DESTDIR)/")

uninstall: ## remove cnm from this host, and restore the plugins that it has replaced
	@test -x bin/cnm || { echo "bin/ is not built: run \`make\` first" >&2; exit 1; }
	bin/cnm uninstall --bin-dir "$(BINDIR)" $(if $(DESTDIR)$(filter-out 0,$(shell id -u)),--root "$(DESTDIR)/")

##@ Other

clean: ## delete all build results
	$(CARGO) clean
	rm -rf bin

help: ## list all targets
	@sed -n -e 's/^##@ \(.*\)/\n\1:/p' -e 's/^\([a-z0-9-]*\):.*## \(.*\)/  make \1\t\2/p' Makefile | expand -t 26
