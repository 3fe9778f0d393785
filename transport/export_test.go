package transport

import (
	"bufio"
	"io"
	"net"
	"net/netip"
	"time"

	"github.com/miwnode/miwnode/transport/internal/transportpb"
)

// Handshake performs the dialer's side of a plaintext handshake, for tests that then send raw
// bytes.
func Handshake(c net.Conn, kind Kind, id Identity) error {
	b, err := appendMessage(appendPreface(nil, byte(kind)), handshakeInfo{id: id}.hello())
	if err != nil {
		return err
	}
	if _, err := c.Write(b); err != nil {
		return err
	}
	var head [prefaceSize]byte
	if _, err := io.ReadFull(c, head[:]); err != nil {
		return err
	}
	var w transportpb.Welcome
	if err := readMessage(c, &w); err != nil {
		return err
	}
	_, err = c.Write([]byte{0, 0})
	return err
}

// Frame is a frame with exported fields.
type Frame struct {
	Call   uint64
	Kind   uint8
	Method Method
	Limit  time.Duration
	Body   []byte
}

// ReadFrame reads one frame.
func ReadFrame(r *bufio.Reader) (Frame, error) {
	f, err := readFrame(r)
	return Frame{f.call, uint8(f.kind), f.method, f.limit, f.body}, err
}

// AppendFrame writes a frame that ReadFrame has read.
func AppendFrame(b []byte, f Frame) []byte {
	if frameType(f.Kind) == frameRequest {
		return appendRequest(b, f.Call, f.Method, f.Limit, f.Body)
	}
	return append(appendHead(b, len(f.Body), f.Call, frameType(f.Kind)), f.Body...)
}

// DecodeFailure and AppendFailure decode and encode a failure frame.
func DecodeFailure(b []byte) (*RPCError, error)  { return decodeFailure(b) }
func AppendFailure(b []byte, e *RPCError) []byte { return appendFailure(b, 1, e) }
func ReadHello(r io.Reader) (Identity, error) {
	var h transportpb.Hello
	err := readMessage(r, &h)
	return handshakeInfoOf(&h).id, err
}

func AppendHello(b []byte, id Identity) ([]byte, error) {
	return appendMessage(b, handshakeInfo{id: id}.hello())
}

// OSWith returns the network of a machine that has the given resolver and address.
func OSWith(r *net.Resolver, local string) Network {
	return osNetwork{resolver: r, local: fixedAddr(local)}
}

// PerNameserver returns a resolver for each nameserver.
var PerNameserver = perNameserver

type fixedAddr string

func (a fixedAddr) LocalAddrs() ([]netip.Addr, error) {
	return []netip.Addr{netip.MustParseAddr(string(a))}, nil
}
