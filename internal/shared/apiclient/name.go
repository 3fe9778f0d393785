package apiclient

import (
	"context"
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"path"
	"strings"
)

// A proxy may decode %2F, merge slashes and resolve dots, which turns a request for the name
// a/../b into one for b. The path of such a name has NamePlaceholder, and the name is in the query.
const (
	NamePlaceholder = "-"
	NameParameter   = "name"
)

// moveName moves the name in a path /v1/KIND/NAME[/ACTION] to the query. It returns an empty
// name if the path needs no change.
func moveName(req Request) (moved Request, name string) {
	if !strings.ContainsAny(req.Path, "%.") {
		return req, ""
	}
	segments := strings.Split(req.Path, "/")
	if len(segments) < 4 || segments[1] != "v1" {
		return req, ""
	}
	name, err := url.PathUnescape(segments[3])
	if err != nil || name != "." && name != ".." && !strings.Contains(name, "/") {
		return req, ""
	}
	segments[3] = NamePlaceholder
	query := url.Values{NameParameter: {name}}
	maps.Copy(query, req.Query)
	req.Path, req.Query = strings.Join(segments, "/"), query
	return req, name
}

// doNamed is do with the name in the query if that is needed. An older node refuses the
// parameter, and then gets the plain path unless a proxy could turn that into another name.
func (c *Client) doNamed(ctx context.Context, req Request, out any) ([]byte, error) {
	moved, name := moveName(req)
	raw, err := c.do(ctx, moved, out)
	e, refused := err.(*Error)
	if name == "" || !refused || !strings.HasPrefix(e.Message, `unknown parameter "`+NameParameter+`"`) {
		return raw, err
	}
	if c.IsSocket() || path.Clean("/"+name) == "/"+name || c.keepsName(ctx, req, name) {
		return c.do(ctx, req, out)
	}
	e.Message = fmt.Sprintf("a proxy could change the slashes or dots of %q on the way to a node of this release: use the node's socket, or upgrade it", name)
	return raw, e
}

// keepsName reports whether the name in the path of req reaches an older node unchanged. Such a
// node quotes the path of a request for which it has no route.
func (c *Client) keepsName(ctx context.Context, req Request, name string) bool {
	escaped := strings.Split(req.Path, "/")[3]
	_, err := c.do(ctx, Request{Method: http.MethodGet, Path: "/v1/-/" + escaped + "/-", Token: req.Token}, nil)
	e, ok := err.(*Error)
	return ok && e.Message == "there is nothing at /v1/-/"+name+"/-"
}
