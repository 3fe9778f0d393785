package apiclient

import (
	"net/http"
	"net/url"
	"strings"
)

const maxRedirects = 10

// checkRedirect follows a redirect only to the same call at another address, and never from https
// to http. The success of a GET or of a login page would be taken for that of a write.
func (c *Client) checkRedirect(next *http.Request, via []*http.Request) error {
	base, err := url.Parse(c.base)
	if err != nil {
		return err
	}
	first := via[0]
	route := strings.TrimPrefix(first.URL.Path, base.Path)
	sameCall := next.Method == first.Method && strings.HasSuffix(next.URL.Path, route) && next.URL.RawQuery == first.URL.RawQuery
	downgrade := via[len(via)-1].URL.Scheme == "https" && next.URL.Scheme != "https"
	if !sameCall || downgrade || len(via) >= maxRedirects {
		return http.ErrUseLastResponse
	}
	return nil
}
