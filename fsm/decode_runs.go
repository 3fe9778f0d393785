package fsm

import (
	"google.golang.org/protobuf/encoding/protowire"

	"github.com/miwnode/miwnode/internal/pb/fsmpb"
)

// decodeRecordRuns is on the hot path because every grant is recorded in a RecordRuns.
func decodeRecordRuns(r reader) (*Command, error) {
	op := &RecordRuns{}
	for {
		n, t := r.next()
		switch {
		case n == 0:
			return NewCommand(op), r.err
		case n == 1 && t == protowire.BytesType:
			m := new(decodedRuns)
			r.err = m.decodeGrant(r.message())
			op.Grants = append(op.Grants, &m.grant)
		default:
			r.unknown(n, t, "RecordRuns")
		}
	}
}

// decodedRuns holds the messages of one grant in one allocation.
type decodedRuns struct {
	grant            fsmpb.GrantRuns
	times            fsmpb.RunTimes
	started, stopped fsmpb.Instant
}

func (m *decodedRuns) decodeGrant(r reader) error {
	for {
		n, t := r.next()
		switch {
		case n == 0:
			return r.err
		case n == 1 && t == protowire.BytesType:
			m.grant.Key = r.string()
		case n == 2 && t == protowire.VarintType:
			m.grant.Token = r.uvarint()
		case n == 3 && t == protowire.BytesType:
			m.grant.Times, r.err = &m.times, m.decodeTimes(r.message())
		default:
			r.unknown(n, t, "GrantRuns")
		}
	}
}

func (m *decodedRuns) decodeTimes(r reader) error {
	for {
		n, t := r.next()
		switch {
		case n == 0:
			return r.err
		case n == 1 && t == protowire.BytesType:
			m.times.Started, r.err = &m.started, decodeInstant(&m.started, r.message())
		case n == 2 && t == protowire.BytesType:
			m.times.Stopped, r.err = &m.stopped, decodeInstant(&m.stopped, r.message())
		case n == 3 && t == protowire.VarintType:
			m.times.Bound = r.uvarint() != 0
		case n == 4 && t == protowire.VarintType:
			m.times.Assumed = r.uvarint() != 0
		default:
			r.unknown(n, t, "RunTimes")
		}
	}
}

func decodeInstant(m *fsmpb.Instant, r reader) error {
	for {
		n, t := r.next()
		switch {
		case n == 0:
			return r.err
		case n == 1 && t == protowire.Fixed64Type:
			m.Clock = r.fixed64()
		case n == 2 && t == protowire.VarintType:
			m.Ns = int64(r.uvarint())
		case n == 3 && t == protowire.VarintType:
			m.Wall = int64(r.uvarint())
		default:
			r.unknown(n, t, "Instant")
		}
	}
}
