package fsm

import (
	"encoding/binary"
	"errors"
	"fmt"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// EncodeBatch sets the version of each proposal in b and returns the deterministic encoding of
// b. It checks the total size but does not validate the commands.
func EncodeBatch(b *Batch) ([]byte, error) {
	for _, p := range b.GetProposals() {
		for _, c := range p.GetCommands() {
			p.Version = max(p.Version, CommandNeeds(c))
		}
	}
	data, err := proto.MarshalOptions{Deterministic: true}.Marshal(b)
	if err != nil {
		return nil, Errorf(CodeInvalidArgument, "encode batch: %v", err)
	}
	if len(data) > MaxBatchBytes {
		return nil, invalid("batch", "has %d bytes, at most %d are allowed", len(data), MaxBatchBytes)
	}
	return data, nil
}

// AppendStamp appends the timestamp field to one or more concatenated serialized batches,
// which together decode as one batch.
func AppendStamp(dst []byte, stamp int64) []byte {
	return binary.AppendUvarint(append(dst, stampTag), uint64(stamp))
}

const stampTag = 2<<3 | byte(protowire.VarintType)

// DecodeBatch is the strict inverse of [EncodeBatch]. It rejects commands without exactly one
// op. For an unknown field at any depth, or a command that needs a newer binary, the error
// wraps a [*VersionError]. It does not check limits.
func DecodeBatch(data []byte) (*Batch, error) {
	b, err := decodeBatch(data)
	if err == nil {
		return b, nil
	}
	// Data that this binary does not understand came from a newer one, which names the
	// required version in the proposal.
	if _, ok := errors.AsType[*VersionError](err); !ok {
		if need := neededVersion(data); need > Version || errors.Is(err, errUnknown) {
			err = &VersionError{Need: max(need, Version+1), What: err.Error()}
		}
	}
	return nil, fmt.Errorf("decode batch: %w", err)
}

// errUnknown marks a field that this binary does not know.
var errUnknown = errors.New("unknown field")

// noUnknown returns an error if m has an unknown field at any depth.
func noUnknown(m protoreflect.Message) (err error) {
	if u := m.GetUnknown(); len(u) > 0 {
		n, _, _ := protowire.ConsumeTag(u)
		return fmt.Errorf("%w %d in %s", errUnknown, n, m.Descriptor().Name())
	}
	m.Range(func(fd protoreflect.FieldDescriptor, v protoreflect.Value) bool {
		switch {
		case fd.Message() == nil:
		case fd.IsList():
			for i := range v.List().Len() {
				if err = noUnknown(v.List().Get(i).Message()); err != nil {
					return false
				}
			}
		default:
			err = noUnknown(v.Message())
		}
		return err == nil
	})
	return err
}

// neededVersion returns the highest version that any proposal in data names.
func neededVersion(data []byte) (need uint32) {
	eachField(data, func(n protowire.Number, t protowire.Type, v []byte) {
		if n != 1 || t != protowire.BytesType {
			return
		}
		eachField(v, func(n protowire.Number, t protowire.Type, v []byte) {
			if n == 5 && t == protowire.VarintType {
				version, _ := protowire.ConsumeVarint(v)
				need = max(need, uint32(version))
			}
		})
	})
	return need
}

// checkKnownVersion returns an error if a binary whose newest state version is version could
// not apply b.
func checkKnownVersion(version uint32, b *Batch) error {
	for _, p := range b.GetProposals() {
		if p.Version > version {
			return &VersionError{Need: p.Version, What: "commands of node " + p.NodeId, known: version}
		}
		for _, c := range p.GetCommands() {
			var raised uint32
			switch op := OpOf(c).(type) {
			case *SetVersion:
				raised = op.Version
			case *InitCluster:
				raised = op.Version
			}
			if raised > version {
				return &VersionError{Need: raised, What: "entry sets the cluster version", known: version}
			}
		}
	}
	return nil
}

// eachField calls f for each field of a message, stopping at malformed data. For a
// length-delimited field, v is the content without the length.
func eachField(data []byte, f func(n protowire.Number, t protowire.Type, v []byte)) {
	for len(data) > 0 {
		n, t, tag := protowire.ConsumeTag(data)
		if tag < 0 {
			return
		}
		size := protowire.ConsumeFieldValue(n, t, data[tag:])
		if size < 0 {
			return
		}
		v := data[tag : tag+size]
		if t == protowire.BytesType {
			v, _ = protowire.ConsumeBytes(v)
		}
		f(n, t, v)
		data = data[tag+size:]
	}
}
