# `make help` lists the targets that have a comment after ##. CONTRIBUTING.md has the others.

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
# The sections of benches/results.md that `make bench` measures and only prints: SECTIONS='connect packets'.
SECTIONS ?=
# Selects tests by a filter expression of nextest: T='test(/^bridge::/)'. test-kubernetes and test-vm ignore it.
export T
# The cluster of `make test-kubernetes`, and optionally its groups: see tests/kubernetes/run. By default, all run.
SETUP   ?=

# The settings of `make soak`: see tests/README.md. Without SEED, each run has other steps.
MINUTES ?= 10
SEED    ?= $(shell date +%s)

# The architectures of `make dist`.
ARCHS   ?= amd64 arm64

# sudo takes rustup's directory out of PATH. Use the user's toolchain, but another target directory: files of root
# would make the user's own builds fail.
ifneq ($(and $(SUDO_USER),$(filter 0,$(shell id -u))),)
ifeq ($(shell $(CARGO) --version 2>/dev/null),)
USER_HOME := $(shell getent passwd '$(SUDO_USER)' | cut -d : -f 6)
export PATH := $(PATH):$(USER_HOME)/.cargo/bin
export RUSTUP_HOME ?= $(USER_HOME)/.rustup
export CARGO_TARGET_DIR ?= $(CURDIR)/target/sudo
$(shell for name in bin target; do test -d $$name || { mkdir $$name && chown --reference=. $$name; }; done)
endif
endif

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
# Builds the plugins. Further arguments are the compiler's options for the binary.
BUILD_PLUGINS := $(NO_PIE) scripts/cargo-static rustc --release $(LOCKED) -p cnm --no-default-features --features plugins --bin cnm-plugins --
# Builds the binaries other than the plugins. Both packages are always selected, so that their common dependencies have
# the same features and are compiled once.
BUILD_SMALL := scripts/cargo-static build --profile small $(LOCKED) -p cnm -p cnm-kubernetes --no-default-features --features cnm/agent
# The environment of tests: with the development build, or with the release build and earlier releases.
WITH_DEV     = CNM_TEST_BIN="$${CNM_TEST_BIN:-$(DEV_BIN)}"
WITH_RELEASE = CNM_RELEASED=$${CNM_RELEASED:-$$(scripts/released)} && export CNM_RELEASED && CNM_TEST_BIN="$${CNM_TEST_BIN:-$$PWD/bin}"
# Selects all packages and test programs. With fewer packages, the dependencies would be built again.
ALL_TESTS := $(LOCKED) --workspace --features privileged

.DEFAULT_GOAL := all
.PHONY: all demo demo-overlay demo-evpn demo-docker cluster quick test test-more test-without-root test-files test-slow test-released test-all test-podman5 test-podman6 test-docker28 test-deb test-reference test-vm mutants \
	mutants-netfilter bench bench-overlay bench-encryption bench-docker fuzz check deb dist test-arm64 install uninstall clean help
.PHONY: hot-functions soak cnm-kubernetes image demo-kubernetes test-kubernetes bench-kubernetes bench-rules test-main-paths test-vm-main-paths needs-cargo needs-namespaces needs-root

# These prerequisites come first, so that a target fails before it installs or builds anything.

needs-cargo:
	@$(CARGO) --version >/dev/null || { echo "Rust is missing: install it from https://rustup.rs" >&2; exit 1; }

needs-namespaces: needs-cargo
	@scripts/privileges '$(MAKECMDGOALS)' >/dev/null

needs-root: needs-cargo
	@scripts/privileges --real-root '$(MAKECMDGOALS)' >/dev/null

# ---- Build

all: needs-cargo ## build all binaries in bin/
	@scripts/install-packages build
	@# Run both builds in parallel, because the last step of each uses only one CPU.
	$(BUILD_PLUGINS) -C link-arg=-Tpackaging/hot-functions.ld & plugins=$$!; \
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

image: all cnm-kubernetes ## build the container image for Kubernetes
	@scripts/install-packages image
	scripts/image "$(OUT)/cnm-image.tar" $(NATIVE)=bin

# ---- Try it

demo: needs-namespaces ## show the six plugins with real traffic
	@scripts/install-packages demo
	@echo "building the plugins; the first build takes a few minutes"
	@scripts/dev-bin --without-daemons --quiet $(LOCKED)
	@BIN="$(DEV_BIN)" scripts/as-root $@ demo/plugins

demo-overlay: needs-root ## show an overlay across three hosts (root)
	@scripts/install-packages demo
	scripts/dev-bin $(LOCKED)
	BIN="$(DEV_BIN)" demo/overlay

demo-evpn: needs-root all ## show an overlay with BGP EVPN (root)
	@scripts/install-packages demo-evpn
	demo/evpn

demo-docker: needs-root all ## show one network for three Docker Engines (root)
	@scripts/install-packages demo-docker
	@scripts/install-packages docker-command
	demo/docker

demo-kubernetes: needs-root image ## show the pod network of three nodes (root)
	@scripts/install-packages kubernetes
	demo/kubernetes

cluster: needs-root all ## open a shell on N=5 simulated hosts (root)
	@scripts/install-packages cluster
	$(CARGO) build --quiet $(LOCKED) --workspace --example cluster
	@CNM_TEST_BIN=bin "$(OUT)/debug/examples/cluster" $(OPTIONS) $(N)

# ---- Test

quick:
	$(CARGO) test $(LOCKED) --workspace

test: needs-namespaces ## cargo test, real traffic, and the main paths
	@scripts/install-packages test
	@test "$$(scripts/privileges $@)" != real-root || scripts/install-packages real-root
ifeq ($(T),)
	@$(WITH_DEV) scripts/test $(LOCKED)
else
	@scripts/tool --install cargo-nextest
	$(CARGO) fetch $(LOCKED)
	scripts/dev-bin $(LOCKED)
	$(WITH_DEV) scripts/as-root $@ scripts/nextest run default $(LOCKED)
endif

test-more: needs-root ## all tests of the development build (root)
	@scripts/install-packages test-more
	@scripts/tool --install cargo-nextest
	scripts/dev-bin $(LOCKED)
	$(WITH_DEV) scripts/nextest run default $(LOCKED)

# Runs `make test` without root's capabilities, so in a user namespace. It keeps the access to files, because the
# checkout may belong to another user, and CAP_SETFCAP, without which root cannot map its own id.
test-without-root: needs-root
	@scripts/install-packages test
	setpriv --bounding-set=-all,+dac_override,+setfcap --inh-caps=-all $(MAKE) test

# What the slow tests need: the files of a release, root file systems, Nomad and cnitool.
test-files: needs-root
	@scripts/install-packages test-more build dist debian-root
	@# Create the root file systems while `dist` builds, because each job often uses only one CPU.
	(for release in 12 13 sid; do scripts/debian-root $$release || exit; done; scripts/debian-nft && scripts/tool --install nomad && scripts/tool --install cnitool) & roots=$$!; \
	$(MAKE) dist ARCHS=$(NATIVE); dist=$$?; wait $$roots && exit $$dist

# Run the slow tests, with the release build.
test-slow: test-files
	$(WITH_RELEASE) scripts/nextest run slow $(LOCKED)

# Run the slow tests that CI runs.
test-main-paths: test-files
	$(WITH_RELEASE) scripts/nextest run main-paths $(LOCKED)

# Run the last release's own tests against today's binaries.
test-released: needs-root all
	@scripts/install-packages test-more
	scripts/debian-root 13
	scripts/debian-root sid
	CNM_TEST_BIN="$${CNM_TEST_BIN:-bin}" scripts/test-released

test-all: needs-root test test-more test-without-root test-slow test-released test-docker28 test-kubernetes test-vm ## all tests, for about three hours (root)

soak: needs-root all ## random steps beside the last release, for MINUTES=10 (root)
	@scripts/install-packages engines
	scripts/debian-root 13
	scripts/debian-root sid
	@scripts/tool --install cnitool
	$(WITH_RELEASE) CNM_SOAK_SEED='$(SEED)' CNM_SOAK_MINUTES='$(MINUTES)' CNM_SOAK_LENGTH='$(LENGTH)' \
		CNM_SOAK_STEPS='$(abspath $(STEPS))' CNM_SOAK_SHORTEN="$${SHORTEN-}" \
		$(CARGO) test --quiet $(ALL_TESTS) --test soak -- --nocapture main_path::

# Run the tests with podman 5 on Debian 13.
test-podman5: needs-root all
	@scripts/install-packages engines
	scripts/debian-root 13
	$(WITH_RELEASE) scripts/nextest run podman5 $(LOCKED)

test-podman6: export CNM_PODMAN_DEBIAN := experimental
# Run the same tests with podman 6, which is in Debian experimental.
test-podman6: needs-root all
	@scripts/install-packages engines
	scripts/debian-root experimental
	$(WITH_RELEASE) scripts/nextest run podman6 $(LOCKED)

# The other suites use Debian 13's Docker 26, which creates a container's network namespace later than Docker 28.
test-docker28: export CNM_DOCKER_DEBIAN := sid
# Run the tests of Docker with version 28 or newer, which is in Debian sid.
test-docker28: needs-root all
	@scripts/install-packages engines
	scripts/debian-root sid
	$(WITH_RELEASE) scripts/nextest run docker28 $(LOCKED)

# Test the pod network under a real kubelet.
test-kubernetes: needs-root image
	@scripts/install-packages kubernetes
	tests/kubernetes/run $(SETUP)

# Install the packages and archives on Debian 12 and 13, and run the tests with them.
test-deb: needs-root
	$(MAKE) dist ARCHS=$(NATIVE)
	@scripts/install-packages engines
	scripts/debian-root 12
	scripts/debian-root 13
	$(WITH_RELEASE) scripts/nextest run deb $(LOCKED)

# Install the arm64 archive in an emulated machine, and run the demonstrations with it.
test-arm64: needs-root dist
	@scripts/install-packages test-arm64
	scripts/test-arm64

# CNM_REFERENCE=DIRECTORY compares with the plugins in this directory instead.
test-reference test-vm: export CNM_REFERENCE := $(or $(CNM_REFERENCE),$(abspath $(OUT))/debian-sid/usr/lib/cni)
# Compare the plugins with the newest reference plugins, which are in Debian sid.
test-reference: needs-root all
	@scripts/install-packages test-reference
	test -e "$$CNM_REFERENCE/bridge" || scripts/debian-root sid
	CNM_TEST_BIN="$$PWD/bin" scripts/nextest run reference $(LOCKED)

# Run the tests that need another kernel, in a virtual machine.
test-vm: needs-root all
	@scripts/install-packages test-vm
	test -e "$$CNM_REFERENCE/bridge" || { scripts/install-packages debian-root && scripts/debian-root sid; }
	scripts/test-vm vm $(LOCKED)

# Run the tests of test-vm that CI runs.
test-vm-main-paths: needs-root all
	@scripts/install-packages test-vm
	scripts/test-vm vm-main-paths $(LOCKED)

# List small changes of crates/plugin-core/lifecycle that its tests do not notice (hours; needs nextest); installs cargo-mutants.
mutants:
	@$(CARGO) mutants --version >/dev/null 2>&1 || $(CARGO) install --locked cargo-mutants
	$(CARGO) mutants --package lifecycle --jobs 2 --output "$(OUT)"

# OPTIONS='--shard 0/20' tests a twentieth of the changes.
# List small changes of crates/kernel/netfilter that its tests do not notice (a day).
mutants-netfilter: needs-root
	@scripts/install-packages test-more
	@$(CARGO) mutants --version >/dev/null 2>&1 || $(CARGO) install --locked cargo-mutants
	$(CARGO) mutants --package netfilter,nf-tables --no-config --test-package netfilter,nf-tables,cnm-library-tests --all-features \
		--cargo-arg=--lib --cargo-arg=--test=firewall --baseline skip --timeout 900 --jobs 2 --output "$(OUT)" $(OPTIONS) \
		-- -- --include-ignored --skip deb::

# Fuzz the parser and the forwarder of cnm-resolver for ten minutes (needs cargo-fuzz).
fuzz:
	@# The resolver has no unsafe code. Without a sanitizer, the stable toolchain is enough.
	$(CARGO) fuzz run --fuzz-dir crates/dns/resolver/fuzz --sanitizer none --debug-assertions messages -- -max_total_time=600

# ---- Measure

bench: needs-root image ## measure, and write benches/results.md (root)
	@scripts/install-packages bench test-vm
	scripts/debian-root 13
	scripts/debian-root sid
	$(NO_PIE) scripts/cargo-static build --release $(LOCKED) -p cnm-benches --examples
	$(CARGO) build $(ALL_TESTS) --examples --test overlay_cluster
	@ENDPOINTS=$(ENDPOINTS) scripts/bench $(SECTIONS)

# Find the functions of an ordinary ADD and DEL, which the linker puts side by side.
hot-functions: needs-root
	@scripts/install-packages build bench
	$(BUILD_PLUGINS) -C strip=none
	scripts/hot-functions "$(OUT)/$$(scripts/static-target)/release/cnm-plugins" >"$(OUT)/hot-functions.ld"
	cp "$(OUT)/hot-functions.ld" packaging/hot-functions.ld

# Measure one section of `make bench`.
bench-rules bench-docker: bench
bench-rules: SECTIONS := rule-costs
bench-docker: SECTIONS := docker

bench-overlay: export CNM_TEST_BIN := $(CURDIR)/bin
# Measure overlay-agent on 100 simulated hosts, and an overlay beside a plain VXLAN (15 minutes).
bench-overlay: needs-root all
	@scripts/install-packages traffic-tools
	@scripts/cargo-static test --quiet $(LOCKED) --profile small -p resolver-client --lib -- --ignored --nocapture cost_of
	@$(CARGO) test --quiet $(LOCKED) --release -p overlay-agent -p cnm-library-tests --features privileged --lib --test agent -- --ignored --nocapture cost_of
	@$(CARGO) test --quiet $(ALL_TESTS) --test overlay_cluster -- --ignored --nocapture throughput::

bench-encryption: export CNM_TEST_BIN := $(CURDIR)/bin
# Compare overlays with and without encryption, in a virtual machine.
bench-encryption: needs-root all
	@scripts/install-packages test-vm
	$(CARGO) build --quiet $(LOCKED) --workspace --example bench-encryption
	@mkdir -p "$(OUT)/vm/bench"
	@echo "CNM_TEST_BIN='$$CNM_TEST_BIN' '$(abspath $(OUT))/debug/examples/bench-encryption'" >"$(OUT)/vm/bench/command"
	@CNM_VM_PROCESSORS=2 scripts/vm/run "$(OUT)/vm/bench"; cat "$(OUT)/vm/bench/log"

# Compare RunPodSandbox with the reference plugins, and measure a node among 5,000 and the cost of NetworkPolicies.
bench-kubernetes: needs-root image
	@scripts/install-packages bench
	@scripts/install-packages kubernetes
	@benches/kubernetes
	@benches/kubernetes-nodes
	@benches/kubernetes-policies

# ---- Check

check: ## formatting, lints and licences
	$(CARGO) fmt --all --check
	scripts/check-shell
	scripts/tool actionlint .github/workflows/ci.yml
	scripts/manifest | diff -u deploy/kubernetes/cnm.yaml -
	scripts/check-dependencies
	$(CARGO) run --quiet $(LOCKED) --example source-check
	$(CARGO) clippy $(ALL_TESTS) --all-targets -- -D warnings
	RUSTDOCFLAGS="-D warnings" $(CARGO) doc $(LOCKED) --workspace --no-deps

# ---- Package and install

deb: all ## build the Debian package in target/debian/
	@scripts/install-packages deb
	scripts/dist deb "$(OUT)/debian" $(NATIVE)=bin

dist: all cnm-kubernetes ## build the files of a release in target/dist/
	@scripts/install-packages dist
	for arch in $(filter-out $(NATIVE),$(ARCHS)); do $(MAKE) all cnm-kubernetes CNM_ARCH=$$arch || exit; done
	scripts/dist all "$(OUT)/dist" $(foreach arch,$(ARCHS),"$(arch)=$(call bin_of,$(arch))")

install: ## install bin/, and back up replaced plugins (root)
	@test -x bin/cnm || { echo "bin/ is not built: run \`make\` first" >&2; exit 1; }
	bin/cnm install "$(PREFIX)" --bin-dir "$(BINDIR)" --driver-dir "$(NETAVARKDIR)" --unit-dir "$(UNITDIR)" \
		$(if $(DESTDIR)$(filter-out 0,$(shell id -u)),--root "$(DESTDIR)/")

uninstall: ## remove cnm, and restore those plugins (root)
	@test -x bin/cnm || { echo "bin/ is not built: run \`make\` first" >&2; exit 1; }
	bin/cnm uninstall --bin-dir "$(BINDIR)" $(if $(DESTDIR)$(filter-out 0,$(shell id -u)),--root "$(DESTDIR)/")

# ---- Other

clean: ## delete all build results
	$(CARGO) clean
	rm -rf bin

help:
	@sed -n 's/^\([a-z0-9-]*\):.*## \(.*\)/make \1\t\2/p' Makefile | expand -t 22
	@printf '\nCONTRIBUTING.md lists the parts of test-all, and the other targets.\n'
