package api

import "net/http"

// accessResponse is the response to GET /v1/access.
type accessResponse struct {
	Revision uint64 `json:"revision"`
	Role     string `json:"role"`
}

// access returns the role of the request's token.
func (c *call) access() (any, int, error) {
	role := "none"
	if c.h.authorized(c.r) {
		role = "admin"
	}
	return accessResponse{Revision: c.node.View().Revision(), Role: role}, http.StatusOK, nil
}
