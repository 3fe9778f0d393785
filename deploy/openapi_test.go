package deploy

import (
	"bufio"
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"path/filepath"
	"strings"
	"testing"

	"github.com/getkin/kin-openapi/openapi3"
	"github.com/getkin/kin-openapi/openapi3filter"
	"github.com/getkin/kin-openapi/routers"
	"github.com/getkin/kin-openapi/routers/legacy"
)

func loadOpenAPI(t *testing.T) *openapi3.T {
	doc, err := openapi3.NewLoader().LoadFromFile("../api/openapi.yaml")
	if err != nil {
		t.Fatal(err)
	}
	return doc
}

func TestOpenAPIIsValid(t *testing.T) {
	if err := loadOpenAPI(t).Validate(t.Context(), openapi3.EnableMultiError(), openapi3.EnableSchemaFormatValidation()); err != nil {
		t.Error(err)
	}
}

// checkedClient validates its requests to a node, and the responses, against the description.
type checkedClient struct {
	*liveNode
	server string
	router routers.Router
	called map[*openapi3.Operation]bool
}

// call returns the fields of the response, which must have the given status.
func (c *checkedClient) call(status int, method, path, body string, args ...any) (fields map[string]json.RawMessage) {
	t := c.t
	t.Helper()
	req, err := http.NewRequestWithContext(t.Context(), method, c.server+path, strings.NewReader(fmt.Sprintf(body, args...)))
	if err != nil {
		t.Fatal(err)
	}
	if strings.HasPrefix(body, "{") {
		req.Header.Set("Content-Type", "application/json")
	} else if body != "" {
		req.Header.Set("Content-Type", "application/octet-stream")
	}
	route, params, err := c.router.FindRoute(req)
	if err != nil {
		t.Fatalf("%s %s: %v", method, path, err)
	}
	c.called[route.Operation] = true
	options := &openapi3filter.Options{MultiError: true, SkipSettingDefaults: true, AuthenticationFunc: openapi3filter.NoopAuthenticationFunc}
	request := &openapi3filter.RequestValidationInput{Request: req, PathParams: params, Route: route, Options: options}
	if err := openapi3filter.ValidateRequest(t.Context(), request); err != nil {
		t.Errorf("%s %s: %v", method, path, err)
	}
	resp, err := c.client.Do(req)
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	if resp.Header.Get("Content-Type") == "text/event-stream" {
		c.checkEvents(resp.Body, route.Operation.Responses.Status(status).Value.Content.Get("text/event-stream").Schema.Value)
		return nil
	}
	got, err := io.ReadAll(resp.Body)
	if err != nil || resp.StatusCode != status {
		t.Fatalf("%s %s: status %d, want %d: %s (%v)", method, path, resp.StatusCode, status, got, err)
	}
	if err := openapi3filter.ValidateResponse(t.Context(), &openapi3filter.ResponseValidationInput{
		RequestValidationInput: request, Status: status, Header: resp.Header, Body: io.NopCloser(bytes.NewReader(got)), Options: options,
	}); err != nil {
		t.Errorf("%s %s: %v", method, path, err)
	}
	_ = json.Unmarshal(got, &fields) // some responses are not JSON
	return fields
}

// checkEvents validates the events of a stream, up to the deletion of a worker.
func (c *checkedClient) checkEvents(stream io.Reader, schema *openapi3.Schema) {
	for lines := bufio.NewScanner(stream); lines.Scan(); {
		data, ok := strings.CutPrefix(lines.Text(), "data: ")
		if !ok {
			continue
		}
		var event map[string]any
		if err := json.Unmarshal([]byte(data), &event); err != nil {
			c.t.Fatal(err)
		}
		if err := schema.VisitJSON(event, openapi3.EnableJSONSchema2020()); err != nil {
			c.t.Errorf("event %s: %v", data, err)
		}
		if event["type"] == "worker.deleted" {
			return
		}
	}
	c.t.Error("the event stream ended early")
}

func TestOpenAPIMatchesLiveNode(t *testing.T) {
	t.Parallel()
	doc := loadOpenAPI(t)
	router, err := legacy.NewRouter(doc)
	if err != nil {
		t.Fatal(err)
	}
	c := &checkedClient{startNode(t), doc.Servers[0].URL, router, map[*openapi3.Operation]bool{}}
	text := func(field json.RawMessage) string { return strings.Trim(string(field), `"`) }

	session := c.call(201, "POST", "/v1/sessions", `{"ttl": "60s", "labels": {"k": "v"}, "instance": true}`)["session_id"]
	acquire := `{"key": "k", "session_id": %s, "holder": %q}`
	token := c.call(200, "POST", "/v1/leases/acquire", acquire, session, "first")["token"]
	c.call(409, "POST", "/v1/leases/acquire", acquire, session, "second")
	c.call(200, "POST", "/v1/sessions/"+text(session)+"/keepalive", "")
	c.call(200, "GET", "/v1/sessions/"+text(session)+"/watch?since=1&timeout=1ms", "")
	c.call(200, "POST", "/v1/jobs/record", `{"key": "k", "token": %s}`, token)
	c.call(200, "POST", "/v1/leases/stuck", `{"key": "k", "session_id": %s, "token": %s, "detail": "stack"}`, session, token)
	c.call(200, "POST", "/v1/leases/release", `{"key": "k", "session_id": %s, "token": %s}`, session, token)
	c.call(200, "POST", "/v1/leases/acquire", acquire, session, "second")

	c.call(200, "POST", "/v1/leases/acquire", `{"key": "s", "session_id": %s, "holder": "runner-1"}`, session)
	c.call(404, "POST", "/v1/singletons/move", `{"key": "s", "to": "nobody", "by": "ann", "reason": "test"}`)
	c.call(202, "POST", "/v1/singletons/resume", `{"key": "s"}`)
	c.call(202, "POST", "/v1/singletons/pause", `{"key": "s", "by": "ann", "reason": "test", "expires_in": "1h"}`)
	c.call(200, "GET", "/v1/singletons/why?key=s", "")

	instance := c.call(200, "GET", "/v1/status", "")["instance_id"]
	c.call(200, "PUT", "/v1/groups/g", `{"workloads": [{"key": "a", "weight": 2}, {"key": "b"}]}`)
	c.call(200, "POST", "/v1/groups/g/join", `{"session_id": %s}`, session)
	c.call(200, "POST", "/v1/groups/g/loads", `{"session_id": %s, "samples": [{"workload": "a", "token": 1, "amount": 2.5, "seconds": 10}]}`, session)
	c.call(202, "POST", "/v1/groups/g/pause", `{"workload": "b", "expires_in": "1h"}`)
	c.call(202, "POST", "/v1/groups/shards/pin", `{"workload": "a", "to": %s}`, instance)
	c.call(200, "POST", "/v1/groups/shards/plan", `{"without": %s, "add": 1}`, instance)
	c.call(202, "POST", "/v1/schedules/yearly/trigger", "")

	c.call(200, "PUT", "/v1/artifacts", "code")
	source := write(t, filepath.Join(c.dir, "worker.sh"), "#!/bin/sh\nexit 1\n")
	created := c.call(201, "POST", "/v1/workers", `{"name": "w", "runtime": "exec", "source": %q, "config": {"n": 1}, "env": {"K": "v"}, "start": true}`, source)
	worker := "/v1/workers/" + text(created["worker_id"])
	c.awaitText(worker, `"failing"`)
	c.call(202, "POST", "/v1/instances/"+text(instance)+"/cordon", `{"reason": "test"}`)

	for _, path := range []string{worker, worker + "/logs", "/v1/groups/g", "/v1/groups/shards/why?workload=a", "/v1/schedules/long"} {
		c.call(200, "GET", path, "")
	}
	for path, item := range doc.Paths.Map() {
		if item.Get != nil && !strings.Contains(path, "{") && path != "/v1/events" && path != "/v1/singletons/why" {
			c.call(200, "GET", path, "")
		}
	}
	c.call(404, "GET", "/v1/groups/none", "")
	c.call(409, "POST", worker+"/rollback", `{"by": "ann"}`)
	c.call(200, "DELETE", worker, "")
	c.call(204, "DELETE", "/v1/sessions/"+text(session), "")
	c.call(200, "GET", "/v1/events?since=0", "")

	for path, item := range doc.Paths.Map() {
		if item.Get != nil && !c.called[item.Get] {
			t.Errorf("no response of GET %s was validated", path)
		}
	}
}
