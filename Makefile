# .ci/run calls these targets; `make check` is .ci/run full without installing anything.
# With MIW_TEST_TIER=change, as in the run for each change, sim and process run fewer cases.
GO     ?= go
TOOL    = $(GO) tool -modfile=.ci/tools.mod
PROTOS := internal/pb/fsmpb/fsm.proto internal/pb/nodepb/node.proto transport/internal/transportpb/transport.proto
SEEDS  ?= 10000
FROM   ?= 1
# By default the race detector sleeps for a second when a process exits, and remaps shadow memory for every large buffer.
# The other targets vet the same code.
RACE    = CGO_ENABLED=1 GORACE="atexit_sleep_ms=0 clear_shadow_mmap_threshold=67108864" $(GO) test -race -vet=off -timeout 1h
# Every package but the simulations.
UNIT    = $(shell $(GO) list ./... | grep -v /jepsen)
# The packages that have a test whose name matches. go test starts packages in the order given and ignores repeats,
# so the targets name their slowest package first: it would otherwise run alone at the end.
having  = $(addprefix ./,$(sort $(dir $(shell git grep -lE '^func ($(1))' -- '*_test.go' ':!deploy' ':!bench' $(MODULES:%=':!%')))))
PROCESS = $(call having,TestProcess)
# The packages that have the flag -exact, and the simulations that take seeds.
EXACT   = ./jepsen ./internal/app/schedule ./internal/testing/replay ./internal/testing/ownertest
SEEDED  = TestSim(App|Catalog|Client|Deploy|Group|Hang|Lifecycle|Members|Recovery|Schedule)?
# What `make modules` tests: Go modules that keep their dependencies out of ours, and the Python client.
MODULES = $(dir $(wildcard contrib/*/go.mod examples/*/go.mod)) internal/app/route/difftest/
PYTESTS = $(notdir $(wildcard clients/python/tests/test_*.py))
# The system's Python, which sees the distribution's packages.
PYTHON ?= $(firstword $(wildcard /usr/bin/python3) python3)
# What `make dist` builds. Without a VERSION on the command line, the commit's tag gives it.
PLATFORMS = linux/amd64 linux/arm64 darwin/amd64 darwin/arm64 windows/amd64
VERSION   =
# Empty in the run for each change.
FULL    = $(if $(filter change,$(MIW_TEST_TIER)),,1)
# The toolchain of `make newest`.
NEWEST   ?= $(shell $(GO) list -m -f '{{.Version}}' toolchain@latest)

.PHONY: help check quick replay search delays test unit newest lint weblint fmt api race scenarios sim model process modulelint modules chart deploy kubernetes compose systemd cross browser soak fuzz golden proto bench benchlint build dist distlint distcheck

help: ## this list
	@grep -hE '^[a-z]+:.*## ' $(MAKEFILE_LIST) | sed 's/:.*## /\t/' | sort | expand -t12

check: test unit newest lint weblint distlint benchlint modulelint api race sim model process modules deploy browser ## everything that .ci/run full runs

quick: lint test ## for the edit loop: lint, the short tests unless they are cached, and three more seeds of each simulation
	$(GO) test ./jepsen -run '^$(SEEDED)$$' -from 2 -seeds 3

test: ## the short tests; they need only Go
	$(GO) test -short ./...

scenarios: ## the short tests, and a sample of the cases of each slow test
	MIW_TEST_SCENARIOS=1 $(GO) test -short ./...

# make sim runs jepsen and the packages of EXACT at full size.
unit: ## at full size, the tests that make test and make race shorten
	tests=$$($(GO) run ./internal/testing/shortened $(filter-out $(EXACT),$(UNIT:github.com/miwnode/miwnode%=.%))) && \
		$(GO) test -timeout 30m ./node $$tests

newest: ## on the newest Go, the packages that depend on details of net/http; NEWEST=go1.27.3 selects a release
	MIW_TEST_SCENARIOS=1 GOTOOLCHAIN=$(or $(NEWEST),$(error cannot look up the newest Go: set NEWEST)) $(GO) test -short ./api ./internal/app/route

lint: ## format, go vet for Linux, macOS and Windows, staticcheck, tidy go.mod
	@out=$$($(TOOL) mvdan.cc/gofumpt -l $$(git ls-files '*.go' | grep -v '\.pb\.go$$')); test -z "$$out" || { echo "gofumpt would change (make fmt):"; echo "$$out"; exit 1; }
	GOOS=linux $(GO) vet ./...
	$(GO) vet -modfile=.ci/tools.mod ./.ci/sourcevet
	$(GO) build -modfile=.ci/tools.mod -o bin/sourcevet ./.ci/sourcevet
	GOOS=darwin bin/sourcevet ./...
	GOOS=windows bin/sourcevet ./...
	$(TOOL) honnef.co/go/tools/cmd/staticcheck ./...
	$(GO) mod tidy -diff

# Debian's eslint needs NODE_PATH under a node from elsewhere.
weblint: ## the dashboard: eslint, tsc, and the linters on its browser tests
	cd internal/dashboard && NODE_PATH=/usr/share/nodejs eslint -f unix static && tsc -p .
	staticcheck=$$($(TOOL) -n honnef.co/go/tools/cmd/staticcheck); \
		cd internal/dashboard/browsertest && $(GO) vet . && $$staticcheck . && $(GO) mod tidy -diff

fmt: ## format the tree
	$(TOOL) mvdan.cc/gofumpt -w $$(git ls-files '*.go' | grep -v '\.pb\.go$$')

api: ## the documented Go names against the last release, and the total of exported names
	cd .ci/apicheck && $(GO) vet . && $$(cd ../.. && $(TOOL) -n honnef.co/go/tools/cmd/staticcheck) . && $(GO) test .
	bash .ci/apidiff

# Only the Machine in fsm is concurrent.
race: ## the short tests and a sample of each slow test under the race detector
	MIW_TEST_SCENARIOS=1 $(RACE) -short ./node $(filter-out %/fsm,$(UNIT))
	MIW_TEST_SCENARIOS=1 $(RACE) -short -run Machine ./fsm

# One seed in five runs on the ordinary runtime, which preempts. make test has run the checkers at full size.
# Planted bugs compile the tests again, so only the full tier has them. make unit runs those of node.
# The single seed with -delays checks that delay injection still builds and injects.
sim: ## simulated clusters: 584 seeds, most of them in exact mode, and 64 under the race detector; planted bugs
	$(GO) test -timeout 30m -skip '^Test(Process|.*Checker$$$(if $(FULL),,|Defect|Shrink_PlantedBug))' ./jepsen ./internal/testing/replay -exact 80
	$(GO) test ./internal/app/schedule -exact 80 $(if $(FULL),,-skip PlantedBugs)
	$(if $(FULL),$(GO) test ./internal/testing/ownertest -exact 100 -delays -seeds 1)
	$(if $(FULL),$(RACE) -skip '^TestProcess' ./jepsen ./jepsen/internal/...)

model: ## the protocol models, with spin
	$(GO) test -timeout 30m ./jepsen/model

replay: ## one seed in exact mode: make replay TEST=TestSim SEED=17
	$(if $(and $(TEST),$(SEED)),,$(error usage: make replay TEST=TestSim SEED=17))
	$(call exact,$(TEST)) -v -from $(SEED) -seeds 1 $(FLAGS)

search: ## many seeds in exact mode: make search TEST=TestSim SEEDS=1000 FROM=1; without TEST, of each simulation
	$(call exact,$(or $(TEST),$(SEEDED))) -from $(FROM) -seeds $(SEEDS) $(FLAGS)

delays: ## a search with late goroutines, judged on safety: make delays SEEDS=1000 FROM=1; TEST=TestSimGroup selects another simulation
	$(call exact,$(or $(TEST),TestSimOwners)) -delays -from $(FROM) -seeds $(SEEDS) $(FLAGS)

exact = $(GO) test -p 1 -timeout 0 -run '^($(1))$$' \
	$(or $(filter $(EXACT:=/),$(call having,($(1))[^[:alnum:]_])),$(error no simulation is named $(1))) -exact 100

# No other package runs beside jepsen: their tests keep every core busy for seconds, which causes elections.
# apptest's request load and the test with a thousand commands would disturb all others too.
# The rest mostly wait, so several run at once. The run for each change has three of jepsen's tests.
process: ## real processes: kill -9, SIGSTOP, a rolling upgrade, partitions in network namespaces
	$(GO) test -timeout 30m -count=1 -run '^TestProcess$(if $(FULL),,(Partition|Torture)?$$)' -parallel 3 ./jepsen
	$(GO) test -timeout 30m -count=1 -run '^TestProcess' -skip ThousandCommands -parallel 4 ./cmd/miwnode $(filter-out ./jepsen/ %/apptest/,$(PROCESS))
	$(GO) test -timeout 30m -count=1 -run '^TestProcess' -parallel 4 ./internal/testing/apptest
	$(GO) test -count=1 -run ThousandCommands ./cmd/miwnode
	$(if $(FULL),$(RACE) -count=1 -run '^TestProcess' ./internal/guard ./node)

modulelint: ## lint deploy/, the other separate Go modules and the Python client, and check its types
	staticcheck=$$($(TOOL) -n honnef.co/go/tools/cmd/staticcheck); for m in deploy $(MODULES); do \
		(cd $$m && $(GO) vet -tags e2e ./... && $$staticcheck -tags e2e ./...) || exit 1; done
	cd deploy && $(GO) mod tidy -diff
	$(MAKE) --no-print-directory $(MODULES:%/=%.tidy)
	$(PYTHON) -m flake8 clients/python examples/python
	$(PYTHON) -m mypy --strict --cache-dir /dev/null clients/python/miwnode examples/python

# The suites mostly wait, so they run together, once everything is compiled.
modules: ## test contrib/, the PostgreSQL examples, routing behind web frameworks, and the Python client
	for m in $(MODULES); do $(GO) test -C $$m -run '^$$' ./... || exit 1; done
	$(GO) build -o bin/miwnode ./cmd/miwnode
	$(MAKE) --no-print-directory -j $(MODULES:%/=%.gotest) $(PYTESTS:.py=.pytest)

# go mod tidy ignores go.work, and a module may require a version of miwnode that has no tag yet.
# It therefore checks a copy of go.mod in which the checkout replaces that version.
%.tidy:
	tmp=$$(mktemp -d) && trap 'rm -r "$$tmp"' EXIT && cd $* && cp go.mod go.sum "$$tmp" && export GOWORK=off && \
		$(GO) mod edit -replace github.com/miwnode/miwnode="$(CURDIR)" "$$tmp/go.mod" && $(GO) mod tidy -diff -modfile="$$tmp/go.mod"

%.gotest:
	cd $* && $(GO) test -count=1 ./...

%.pytest:
	cd clients/python && timeout 600 $(PYTHON) -B -m unittest tests.$*

chart: ## the Helm chart: lint, rendering, and a comparison with the plain manifests
	cd deploy && $(GO) test -count=1 -run '^TestChart' .

deploy: ## deploy/: Compose on the local Docker engine, the manifests, the chart, the systemd unit, the alerts; the OpenAPI description
	cd deploy && $(GO) test -count=1 -timeout 20m .

kubernetes: ## the manifests and their runbook on a real Kubernetes in a container; RUN=regexp selects scenarios
	cd deploy && $(GO) test -tags e2e -count=1 -timeout 2h -parallel 6 -v -run '^TestE2EKubernetes$$/$(RUN)'

compose: ## automatic recovery and rollouts with the Compose files on the local Docker engine; RUN=regexp selects scenarios
	cd deploy && $(GO) test -tags e2e -count=1 -timeout 30m -parallel 3 -v -run '^TestE2ECompose$$/$(RUN)'

systemd: ## the unit under a real systemd in three containers; RUN=regexp selects scenarios
	cd deploy && $(GO) test -tags e2e -count=1 -timeout 1h -v -run '^TestE2ESystemd$$/$(RUN)'

cross: ## Windows under wine, and linux/arm64 under qemu-user; RUN=windows or RUN=arm64 selects one
	bash .ci/cross $(RUN)

browser: ## the dashboard in headless Chromium; SCREENSHOTS=/absolute/dir saves every view
	cd internal/dashboard/browsertest && $(GO) test -count=1 -parallel 4 . -screenshots '$(SCREENSHOTS)'

soak: export MIW_SOAK = 1
soak: ## every test with activity floors and real-time limits, then many seeds: make soak SEEDS=100000
	$(GO) test -timeout 2h -count=1 -p 1 ./...
	$(GO) test -count=1 -timeout 30m ./node/internal/cluster/voters -run 'TestSearch$$' -skip 'TestSearch/(zones|statefulset_expect_5)_once' -members 7
	$(GO) test -count=1 -timeout 30m ./node/internal/cluster/voters -run 'TestSearch$$/(zones|statefulset_expect_5)_once' -members 5
	cd deploy && $(GO) test -count=1 -timeout 30m .
	$(MAKE) --no-print-directory search SEEDS=$$((($(SEEDS) + 4) / 5))
	$(MAKE) --no-print-directory delays SEEDS=$$((($(SEEDS) + 9) / 10))

fuzz: ## every fuzz target for 30 seconds
	@for p in $$($(GO) list ./...); do for f in $$($(GO) test $$p -list '^Fuzz' | grep ^Fuzz); do \
		echo "$$p $$f"; $(GO) test $$p -run '^$$' -fuzz "^$$f$$" -fuzztime 30s || exit 1; done; done

golden: ## rewrite golden files; read the diff before you commit it
	$(GO) test ./fsm -update
	$(GO) test ./cmd/miwnode -run Help -update

bench: ## miwnode beside etcd and NATS, as separate processes on this machine
	cd bench && $(GO) run .

benchlint: ## lint and test bench/, without measuring
	cd bench && $(GO) vet ./... && $$(cd .. && $(TOOL) -n honnef.co/go/tools/cmd/staticcheck) ./... && $(GO) mod tidy -diff && $(GO) test -short .

proto: ## regenerate *.pb.go (needs protoc)
	$(GO) build -modfile=.ci/tools.mod -o bin/protoc-gen-go google.golang.org/protobuf/cmd/protoc-gen-go
	protoc -I. --go_out=. --go_opt=module=github.com/miwnode/miwnode --plugin=bin/protoc-gen-go $(PROTOS)

build: ## the binary, here
	$(GO) build -trimpath -o miwnode ./cmd/miwnode

dist: ## the release files of HEAD, in dist/: archives, Debian packages, the Helm chart, the Python wheel, checksums
	VERSION='$(VERSION)' PLATFORMS='$(PLATFORMS)' PYTHON='$(PYTHON)' bash packaging/build

# manpages.go compiles only as a part of cmd/miwnode, with modules that go.mod lacks.
distlint: ## shellcheck on the scripts, and go vet on packaging/
	shellcheck .ci/run .ci/apidiff .ci/cross .ci/export-release cmd/miwnode/testdata/generate deploy/*.sh deploy/kubernetes/*.sh packaging/build packaging/debian/p*
	tmp=$$(mktemp -d) && trap 'rm -r "$$tmp"' EXIT && cp go.mod go.sum "$$tmp" && sed '/^\/\/go:build/d' packaging/manpages.go >"$$tmp/m.go" && \
		echo "{\"Replace\": {\"cmd/miwnode/manpages.go\": \"$$tmp/m.go\"}}" >"$$tmp/overlay" && \
		$(GO) vet -mod=mod -modfile="$$tmp/go.mod" -overlay="$$tmp/overlay" ./cmd/miwnode

distcheck: dist ## make dist, then install and run its files and the Go modules; RUN=regexp selects checks
	cd deploy && VERSION='$(VERSION)' PYTHON='$(PYTHON)' $(GO) test -tags e2e -count=1 -timeout 1h -v -run '^TestE2EDist$$/$(RUN)'
