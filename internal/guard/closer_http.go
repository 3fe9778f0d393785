package guard

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strings"

	"github.com/miwnode/miwnode/internal/shared/apiclient"
)

// closeHTTP deletes the session through a node's API. An unknown or expired session counts as
// closed.
func closeHTTP(ctx context.Context, s Session) error {
	addr := s.HTTP.Addr
	if !strings.HasPrefix(addr, "http://") && !strings.HasPrefix(addr, "https://") {
		addr = "unix://" + addr
	} else if u, err := url.Parse(addr); err == nil {
		u.User = nil // apiclient would refuse it
		addr = u.String()
	}
	node, err := apiclient.New(addr, s.HTTP.CAFile)
	if err != nil {
		return fmt.Errorf("close session: %w", err)
	}
	defer node.HTTP.CloseIdleConnections()
	// The session's ID is a secret, and only this address may confirm the close.
	node.HTTP.CheckRedirect = func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }
	resp, err := node.Send(ctx, apiclient.Request{Method: http.MethodDelete, Path: "/v1/sessions/" + url.PathEscape(s.ID), Token: s.HTTP.Token})
	if err != nil {
		return fmt.Errorf("close session: %w", err)
	}
	defer resp.Body.Close()
	switch resp.StatusCode {
	case http.StatusOK, http.StatusNoContent, http.StatusGone:
		return nil
	}
	text, _ := io.ReadAll(io.LimitReader(resp.Body, 512))
	return fmt.Errorf("close session: status %d: %s", resp.StatusCode, strings.TrimSpace(string(text)))
}
