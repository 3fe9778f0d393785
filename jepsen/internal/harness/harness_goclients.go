package harness

import (
	"context"
	"io"

	"github.com/miwnode/miwnode/internal/shared/apiclient"
)

// openGoClients connects the Go clients to the nodes' sockets.
func (h *harness) openGoClients() (err error) {
	h.sockets = map[string]*apiclient.Client{}
	for _, node := range h.Nodes() {
		if h.sockets[node], err = apiclient.New(h.API(node).sock, ""); err != nil {
			return err
		}
	}
	h.goClients, err = NewGoClients(NewHTTPNetwork(h.r, h.t.Seed, h, h.forward), GoClientsConfig{Seed: h.t.Seed, Margin: h.s.Margin})
	return err
}

// HTTPNetwork implements httpCluster.
func (h *harness) HTTPNetwork() *HTTPNetwork { return h.goClients.net }

func (h *harness) forward(ctx context.Context, req HTTPRequest) (HTTPResponse, error) {
	resp, err := h.sockets[req.Node].Forward(ctx, req.Head, req.Body)
	if err != nil {
		return HTTPResponse{}, err
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	return HTTPResponse{resp.StatusCode, resp.Header, body}, err
}

// closeGoClients stops the Go clients and closes their connections.
func (h *harness) closeGoClients() {
	h.goClients.Close()
	for _, s := range h.sockets {
		s.HTTP.CloseIdleConnections()
	}
}
