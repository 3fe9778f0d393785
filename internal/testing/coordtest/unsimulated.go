package coordtest

import (
	"context"
	"errors"
	"time"

	"github.com/miwnode/miwnode/fsm"
	"github.com/miwnode/miwnode/internal/artifact"
	"github.com/miwnode/miwnode/internal/shared/attention"
)

// unsimulated has the methods for the features of a node that an Instance lacks. Test those with nodetest.
type unsimulated struct{}

func (unsimulated) SimulatedExit() func(int)                   { return nil }
func (unsimulated) ClusterTime() (time.Time, bool)             { return time.Now(), true }
func (unsimulated) AwaitsOnce(string) bool                     { return false }
func (unsimulated) WarnBeforeRun(string) func()                { return func() {} }
func (unsimulated) AddAttentionSource(attention.Source) func() { return func() {} }
func (unsimulated) Terminations() (uint64, bool)               { return 0, false }
func (unsimulated) ArtifactStore() *artifact.Store             { return nil }
func (unsimulated) ServeOutput(func([]byte) ([]byte, error))   {}

func (unsimulated) SpreadArtifact(context.Context, artifact.Digest) error {
	return errors.ErrUnsupported
}

func (unsimulated) ReadOutput(context.Context, fsm.Identity, []byte) ([]byte, error) {
	return nil, errors.ErrUnsupported
}
