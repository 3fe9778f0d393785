package apiclient

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"
)

// decode checks that a response with the body raw is a node's complete report of a success, and
// decodes it into out unless that is nil.
func (c *Client) decode(req Request, resp *http.Response, raw []byte, out any) error {
	isJSON := strings.HasPrefix(resp.Header.Get("Content-Type"), "application/json")
	if resp.StatusCode >= 300 {
		e := ErrorOf(resp, raw)
		switch {
		case e.Code != "":
		case e.Transient():
			return &UnreachableError{Addr: c.Addr, Sent: true, Err: e}
		case isJSON && truncated(raw):
			return c.cutOff()
		}
		return e
	}
	var err error
	switch {
	case resp.StatusCode == http.StatusNoContent:
	case out != nil:
		err = json.Unmarshal(raw, out)
	case isJSON && req.Method != http.MethodHead && !json.Valid(raw):
		err = errors.New("its response is not JSON")
	}
	if err != nil && isJSON && truncated(raw) {
		return c.cutOff()
	}
	// The caller of a read examines the JSON itself.
	if err == nil && strings.HasPrefix(req.Path, "/v1/") && !hasRevision(resp, raw) && (req.Method != http.MethodGet || !json.Valid(raw)) {
		err = errors.New("its response has no revision")
	}
	if err != nil {
		return fmt.Errorf("the server at %s is not a miwnode: %w", c.Addr, err)
	}
	return nil
}

// truncated reports whether raw ends before its JSON value does. A proxy can turn a broken
// connection into a response that is otherwise well-formed.
func truncated(raw []byte) bool {
	err := json.NewDecoder(bytes.NewReader(raw)).Decode(new(json.RawMessage))
	return err == io.EOF || err == io.ErrUnexpectedEOF
}

func (c *Client) cutOff() error {
	return &UnreachableError{Addr: c.Addr, Sent: true, Err: fmt.Errorf("the response was cut off: %w", io.ErrUnexpectedEOF)}
}

// hasRevision reports whether a response has the revision that a node puts in both the header and
// the body.
func hasRevision(resp *http.Response, raw []byte) bool {
	if resp.Header.Get("Miw-Revision") != "" {
		return true
	}
	var body struct{ Revision *uint64 }
	return json.Unmarshal(raw, &body) == nil && body.Revision != nil
}
