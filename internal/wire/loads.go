package wire

// LoadsRequest is the body of POST /v1/groups/{name}/loads. A member that measures load sends it
// every 10 s, with a sample for each of its workloads.
type LoadsRequest struct {
	SessionID string       `json:"session_id"`
	Samples   []LoadSample `json:"samples"`
}

// LoadSample is the load that a workload has added since its previous sample, or since its grant.
type LoadSample struct {
	Workload string   `json:"workload"`
	Token    uint64   `json:"token"`
	Amount   *float64 `json:"amount,omitempty"` // absent if the run has reported nothing
	Seconds  float64  `json:"seconds"`          // the length of that time
	// Meter is what the last response returned for this grant. It holds the average, so that any node
	// can take the next sample.
	Meter []byte `json:"meter,omitempty"`
}

// LoadsSampled is the response to POST /v1/groups/{name}/loads.
type LoadsSampled struct {
	Revision uint64   `json:"revision"`
	Meters   [][]byte `json:"meters"` // one for each sample, in order
}
