package api

import _ "embed" // for go:embed

//go:embed openapi.yaml
var openAPI []byte

// OpenAPI returns the OpenAPI 3.1 description, in YAML, of every route, parameter and field.
func OpenAPI() []byte { return openAPI }
