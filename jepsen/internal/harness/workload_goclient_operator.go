package harness

import (
	"context"
	"math/rand/v2"
	"net/http"
	"strings"
	"time"

	"github.com/miwnode/miwnode/internal/shared/apiclient"
	"github.com/miwnode/miwnode/internal/wire"
)

// goOperator revokes, transfers and moves the leases of the Go clients.
type goOperator struct{ api *apiclient.Client }

func newGoOperator(n *HTTPNetwork) (*goOperator, error) {
	c, err := apiclient.New("http://"+poolHost, "")
	if err != nil {
		return nil, err
	}
	c.HTTP.Transport = httpTransport{n: n}
	return &goOperator{c}, nil
}

func (o *goOperator) do(ctx context.Context, req apiclient.Request, out any) error {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	_, err := o.api.Do(ctx, req, out)
	return err
}

func (o *goOperator) leases(ctx context.Context) ([]wire.Lease, error) {
	var page wire.Leases
	query := map[string][]string{"prefix": {goPrefix}, "consistency": {"linearizable"}}
	err := o.do(ctx, apiclient.Request{Method: http.MethodGet, Path: "/v1/leases", Query: query}, &page)
	return page.Leases, err
}

// run acts until ctx is done. The events show which of its requests succeeded.
func (o *goOperator) run(ctx context.Context, rng *rand.Rand) {
	for sleep(ctx, draw(rng, 100*time.Millisecond, 2*time.Second)) {
		leases, _ := o.leases(ctx)
		if len(leases) == 0 {
			continue
		}
		switch l := leases[rng.IntN(len(leases))]; {
		case l.Key == goLongKey:
		case rng.IntN(2) == 0 || !o.move(ctx, rng, l):
			body := wire.RevokeRequest{Key: l.Key, Token: l.Token, By: "operator"}
			_ = o.do(ctx, apiclient.Request{Method: http.MethodPost, Path: "/v1/leases/revoke", Body: body}, nil)
		}
	}
}

// move offers a lease to the instances in random order, and reports whether one could take it.
func (o *goOperator) move(ctx context.Context, rng *rand.Rand, l wire.Lease) bool {
	var all wire.Instances
	if o.do(ctx, apiclient.Request{Method: http.MethodGet, Path: "/v1/instances"}, &all) != nil {
		return false
	}
	for _, i := range rng.Perm(len(all.Instances)) {
		to := all.Instances[i].InstanceID
		if member := strings.HasPrefix(to, "http:"); member != (l.Group != "") {
			continue // only nodes wait for keys as instances, and only clients are in the group
		}
		req := apiclient.Request{Method: http.MethodPost, Path: "/v1/leases/transfer", Body: wire.TransferRequest{Key: l.Key, Token: l.Token, To: to, By: "operator"}}
		if workload, ok := strings.CutPrefix(l.Key, goGroup+"/"); ok {
			req.Path, req.Body = "/v1/groups/"+goGroup+"/move", wire.SteerRequest{Workload: workload, To: to, By: "operator"}
		}
		if o.do(ctx, req, nil) == nil {
			return true
		}
	}
	return false
}
