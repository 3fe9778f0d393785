# One line for laptop and CI: `make check`.
GO     ?= go
# Not `go tool`, which ignores GOFLAGS and would compile the standard library once more.
TOOL    = $(GO) run -modfile=.ci/tools.mod
PROTOS := fsm/fsmpb/fsm.proto node/nodepb/node.proto transport/transportpb/transport.proto
SEEDS  ?= 10000
# lint has vetted. The race detector would wait for a second at the end of every process that a test starts,
# and map its shadow memory anew for every large buffer.
TEST    = GORACE="atexit_sleep_ms=0 clear_shadow_mmap_threshold=67108864" $(GO) test -vet=off -timeout 40m $(TESTFLAGS)

.PHONY: help check fmt lint test race sim sim-plain sim-raced process soak fuzz golden proto bench build

help: ## this list
	@grep -hE '^[a-z]+:.*## ' $(MAKEFILE_LIST) | sed 's/:.*## /\t/' | sort | expand -t12

check: lint race sim ## everything that is fast: format, vet, staticcheck, tests under the race detector, simulated clusters

lint: ## format, go vet, staticcheck, tidy go.mod
	@out=$$($(TOOL) mvdan.cc/gofumpt -l $$(git ls-files '*.go' | grep -v '\.pb\.go$$')); test -z "$$out" || { echo "gofumpt would change (make fmt):"; echo "$$out"; exit 1; }
	$(GO) vet ./...
	$(TOOL) honnef.co/go/tools/cmd/staticcheck ./...
	$(GO) mod tidy -diff

fmt: ## format the tree
	$(TOOL) mvdan.cc/gofumpt -w $$(git ls-files '*.go' | grep -v '\.pb\.go$$')

# Where no goroutine is, the race detector has nothing to see: the house rules, fsm but for its Machine, the model for spin.
PLAIN := . ./fsm ./jepsen/model
SEEDED := '^TestSim(Group|Catalog|Members)?$$'

race: ## the fast tests under the race detector
	$(TEST) -race -short -skip $(SEEDED) $(filter-out $(shell $(GO) list $(PLAIN)),$(shell $(GO) list ./...))
	$(TEST) -race -short -run Machine ./fsm

sim: sim-plain sim-raced ## simulated clusters: 500 seeds, 50 of them under the race detector; planted bugs; fleets of up to 200; the state machine, the model

sim-plain:
	$(TEST) -short -skip 'Loopback|Socket' ./jepsen $(PLAIN)
	$(TEST) -short -run 'Fleet|TenThousand' ./coord
	$(TEST) -run ShutdownInTime ./node

sim-raced:
	$(TEST) -race -short -run $(SEEDED) ./jepsen

test: ## the fast tests, without the race detector
	$(GO) test -short ./...

process: ## real processes: kill -9, SIGSTOP, rolling restarts, partitions in network namespaces
	$(TEST) -count=1 -run '^TestProcess' ./jepsen ./cmd/miwnode ./guard ./node

soak: ## many simulated seeds, a quarter of each kind: make soak SEEDS=100000
	$(GO) test ./jepsen -run $(SEEDED) -count=1 -timeout 24h -seeds $$((($(SEEDS) + 3) / 4))

fuzz: ## every fuzz target for 30 seconds
	@for p in $$($(GO) list ./...); do for f in $$($(GO) test $$p -list '^Fuzz' | grep ^Fuzz); do \
		echo "$$p $$f"; $(GO) test $$p -run '^$$' -fuzz "^$$f$$" -fuzztime 30s || exit 1; done; done

golden: ## rewrite golden files; read the diff before you commit it
	$(GO) test ./fsm -update
	$(GO) test ./cmd/miwnode -run Help -update

bench: ## miwnode beside etcd, three nodes each, on this machine
	cd bench && $(GO) run . 

proto: ## regenerate *.pb.go (needs protoc)
	$(GO) build -modfile=.ci/tools.mod -o bin/protoc-gen-go google.golang.org/protobuf/cmd/protoc-gen-go
	protoc -I. --go_out=. --go_opt=module=github.com/miwnode/miwnode --plugin=bin/protoc-gen-go $(PROTOS)

build: ## the binary, here
	$(GO) build -trimpath -o miwnode ./cmd/miwnode
