package api

import (
	"net/http"
	"strings"

	"github.com/miwnode/miwnode/fsm"
)

// role is what a token may do. Each role is one bit, so that roles combine into a set.
type role uint8

const (
	roleNone  role = 0 // the request has no valid token
	roleAdmin role = 1 << (iota - 1)
	roleRead
	roleClient
)

// tokenRoles lists the roles that a token can have.
var tokenRoles = []role{roleAdmin, roleRead, roleClient}

func (r role) String() string {
	switch r {
	case roleAdmin:
		return "admin"
	case roleRead:
		return "read"
	case roleClient:
		return "client"
	}
	return "none"
}

// allows reports whether a request with the role may call the route.
func (rt route) allows(r role) bool { return rt.public || (rt.roles|roleAdmin)&r != 0 }

// allowed returns the names of the roles whose tokens may call the route.
func (rt route) allowed() (names []string) {
	for _, r := range tokenRoles {
		if rt.allows(r) {
			names = append(names, r.String())
		}
	}
	return names
}

// refusal returns the error for a role that may not call the route.
func (rt route) refusal(r role) error {
	if r == roleNone {
		return fsm.Errorf(fsm.CodeUnauthenticated, "the API token is missing or wrong: send a token from this node's token file in the header Authorization: Bearer TOKEN")
	}
	return fsm.Errorf(fsm.CodePermissionDenied, "the token has the role %s, which may not call %s %s: use a token with the role %s",
		r, rt.method, rt.path, strings.Join(rt.allowed(), " or "))
}

// authenticate returns the role of a request, and its token unless it has or needs none.
func (h *handler) authenticate(r *http.Request) (role, *acceptedToken) {
	if h.tokens == nil {
		return roleAdmin, nil
	}
	if token := h.tokens.of(r); token != nil {
		return token.role, token
	}
	return roleNone, nil
}

// accessResponse is the response to GET /v1/access.
type accessResponse struct {
	Revision uint64 `json:"revision"`
	Role     string `json:"role"`
}

// access returns the role of the request's token.
func (c *call) access() (any, int, error) {
	return accessResponse{Revision: c.node.View().Revision(), Role: c.role.String()}, http.StatusOK, nil
}
