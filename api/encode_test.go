package api

import (
	"bytes"
	"encoding/json"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/miwnode/miwnode/internal/wire"
)

// pieceRecorder notes the length of the longest write.
type pieceRecorder struct {
	bytes.Buffer
	longest int
}

func (r *pieceRecorder) Write(b []byte) (int, error) {
	r.longest = max(r.longest, len(b))
	return r.Buffer.Write(b)
}

func TestEncodePieces_MatchesMarshal(t *testing.T) {
	text := strings.Repeat(`<"]\,`, 200)
	group := wire.Group{
		Name: text, UpdatedAt: time.Now(), Counts: map[string]int{"active": 1}, Pins: []wire.Pin{},
		Workloads: slices.Repeat([]wire.GroupWorkload{{Key: "k", Labels: map[string]string{"l": text}, Stuck: &wire.Stuck{Detail: text}}}, 200),
	}
	for _, resp := range []any{
		group,
		wire.Groups{Age: new(wire.Duration(5)), Groups: []wire.Group{group, {}, {}, group}, Next: "next"},
		wire.KeptAlive{},
		wire.Schedule{Recent: slices.Repeat([]wire.JobRun{{Detail: text}}, 500)},
		wire.Workers{Workers: []wire.Worker{{Args: []string{strings.Repeat(text, 70), ""}, Config: json.RawMessage(`[1, 2]`)}}},
		statusResponse{Status: wire.Status{NodeID: "n"}, Warnings: slices.Repeat([]string{text}, 500)},
	} {
		want, err := json.Marshal(resp)
		if err != nil {
			t.Fatal(err)
		}
		var got pieceRecorder
		if err := encodePieces(&got, resp); err != nil || !bytes.Equal(got.Bytes(), append(want, '\n')) {
			t.Errorf("%T: got %d bytes %.100s, %v; want %d bytes %.100s", resp, got.Len(), got.Bytes(), err, len(want), want)
		}
		if got.longest > 200_000 {
			t.Errorf("%T: %d bytes were encoded at once", resp, got.longest)
		}
	}
}
