package api

import (
	"log/slog"
	"maps"
	"net/http"
	"regexp"
	"slices"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/shared/errdetail"
)

// healthz returns 200 while the process is serving.
func (c *call) healthz() (any, int, error) { return c.probe(c.node.Healthy()) }

// readyz returns 200 when the node knows a leader and its replica is caught up.
func (c *call) readyz() (any, int, error) { return c.probe(c.node.ReadyErr()) }

// servingz returns 200 when the replica may take traffic that needs no lease.
func (c *call) servingz() (any, int, error) {
	if n, ok := c.node.(interface{ ServingErr() error }); ok {
		return c.probe(n.ServingErr())
	}
	return c.readyz()
}

// probe returns the response to a probe whose check has returned err.
func (c *call) probe(err error) (any, int, error) {
	if err != nil {
		return nil, 0, c.notReady(err)
	}
	return Health{Revision: c.node.View().Revision(), OK: true}, http.StatusOK, nil
}

var uuidPattern = regexp.MustCompile(`([0-9a-f]{8})(-[0-9a-f]{4}){3}-[0-9a-f]{12}`)

// notReady returns the error of a failed probe. It abbreviates IDs for clients without a
// token, because gossip without a key relies on outsiders not knowing the cluster ID.
func (c *call) notReady(cause error) error {
	message := cause.Error()
	if c.role == roleNone {
		message = uuidPattern.ReplaceAllString(message, "$1")
	}
	return notReadyError(cause, message)
}

// metrics renders the metrics into memory, where they are much smaller than while being gathered.
func (c *call) metrics() (any, int, error) {
	if err := c.takeTurn(c.share.gathering); err != nil {
		return nil, 0, err
	}
	resp := &recordedResponse{header: http.Header{"Cache-Control": {"no-store"}}, status: http.StatusOK}
	c.h.metrics.ServeHTTP(resp, c.r)
	return resp, resp.status, nil
}

// recordedResponse is an http.ResponseWriter that keeps a response until it is admitted.
type recordedResponse struct {
	header http.Header
	status int
	Body   []byte // exported for footprint
}

func (r *recordedResponse) Header() http.Header    { return r.header }
func (r *recordedResponse) WriteHeader(status int) { r.status = status }

func (r *recordedResponse) Write(b []byte) (int, error) {
	r.Body = append(r.Body, b...)
	return len(b), nil
}

func (r *recordedResponse) writeTo(w http.ResponseWriter) {
	maps.Copy(w.Header(), r.header)
	writeHeader(w, r.status)
	for piece := range slices.Chunk(r.Body, pieceBytes) {
		_, _ = w.Write(piece) // fails only if the client is gone
	}
}

func metricsHandler(g prometheus.Gatherer, log *slog.Logger) http.Handler {
	return promhttp.HandlerFor(g, promhttp.HandlerOpts{
		ErrorLog:      slog.NewLogLogger(log.Handler(), slog.LevelWarn),
		ErrorHandling: promhttp.ContinueOnError,
	})
}

// notReadyError returns a not_ready error that keeps the reason of cause, if that
// reason is part of the HTTP API.
func notReadyError(cause error, message string) error {
	reason := errdetail.ReasonOf(cause)
	if reason == errdetail.DataDir {
		reason = ""
	}
	return errdetail.New(fsm.CodeNotReady, reason, message)
}
