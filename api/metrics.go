package api

import (
	"bytes"
	"compress/gzip"
	"errors"
	"io"
	"maps"
	"mime"
	"net/http"
	"slices"
	"strconv"
	"strings"

	"github.com/prometheus/common/expfmt"
)

// metrics renders the metrics into memory, where they are much smaller than while being gathered.
// It serves the others if some cannot be gathered or encoded.
func (c *call) metrics() (any, int, error) {
	if err := c.takeTurn(c.share.gathering); err != nil {
		return nil, 0, err
	}
	families, problems := c.h.gatherers.Gather()
	format := expfmt.NegotiateAccept(c.r.Header, expfmt.DefaultAcceptedFormats()...)
	header := http.Header{"Cache-Control": {"no-store"}, "Content-Type": {string(format)}, "Vary": {"Accept", "Accept-Encoding"}}
	var body bytes.Buffer
	var out io.Writer = &body
	if acceptsGzip(c.r) {
		header.Set("Content-Encoding", "gzip")
		out = gzip.NewWriter(&body)
	}
	encoder := expfmt.NewEncoder(out, format)
	for _, f := range families {
		problems = errors.Join(problems, encoder.Encode(f))
	}
	if compressor, ok := out.(io.Closer); ok {
		problems = errors.Join(problems, compressor.Close())
	}
	if problems != nil {
		c.h.log.Warn("cannot serve some metrics", "error", problems)
	}
	return &recordedResponse{header, body.Bytes()}, http.StatusOK, nil
}

func acceptsGzip(r *http.Request) bool {
	for entry := range strings.SplitSeq(r.Header.Get("Accept-Encoding"), ",") {
		if coding, params, _ := mime.ParseMediaType(entry); coding == "gzip" {
			weight, err := strconv.ParseFloat(params["q"], 64)
			return err != nil || weight > 0
		}
	}
	return false
}

// recordedResponse keeps a response with the status 200 until it is admitted.
type recordedResponse struct {
	header http.Header
	Body   []byte // exported for footprint
}

func (r *recordedResponse) writeTo(w http.ResponseWriter) {
	maps.Copy(w.Header(), r.header)
	writeHeader(w, http.StatusOK)
	for piece := range slices.Chunk(r.Body, pieceBytes) {
		_, _ = w.Write(piece) // fails only if the client is gone
	}
}
