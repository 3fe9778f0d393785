package route

import (
	"encoding/binary"
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"path"
	"strconv"
	"strings"

	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
)

// This file knows the wire formats of gRPC, gRPC-Web and Connect.

// protocol says how the messages and the status of a call are encoded.
type protocol int

const (
	plainHTTP     protocol = iota // includes the unary calls of Connect, which have no frames
	grpcNative                    // the status is in the trailer
	grpcWeb                       // the status is in a frame with flagWebTrailer
	connectStream                 // the status is in a frame with flagEndStream
)

// A frame begins with a prefix: one byte of flags, and the length of the rest.
const (
	prefixBytes    = 5
	flagEndStream  = 0x02
	flagWebTrailer = 0x80
)

func protocolOf(req *http.Request) protocol {
	mediaType := req.Header.Get("Content-Type")
	if i := strings.IndexAny(mediaType, "+;"); i >= 0 {
		mediaType = mediaType[:i]
	}
	switch mediaType {
	case "application/grpc":
		return grpcNative
	case "application/grpc-web":
		return grpcWeb
	case "application/connect":
		return connectStream
	}
	return plainHTTP
}

func isConnectUnary(req *http.Request) bool {
	return req.Header["Connect-Protocol-Version"] != nil || req.Method == http.MethodGet && req.URL.Query().Get("connect") == "v1"
}

// needsHTTP2 reports whether req is forwarded over HTTP/2. Other requests must also reach an owner
// that has only HTTP/1.1.
func needsHTTP2(req *http.Request) bool {
	return req.ProtoMajor >= 2 && protocolOf(req) != plainHTTP
}

// methodKind says whether a call is expected to end by itself.
type methodKind int

const (
	unknownMethod methodKind = iota
	unaryMethod
	streamingMethod
)

// kindOf looks up the method of a call, because gRPC encodes a unary call just like a stream.
func kindOf(req *http.Request) methodKind {
	if protocolOf(req) == connectStream {
		return streamingMethod
	}
	service, name := path.Split(req.URL.Path)
	found, _ := protoregistry.GlobalFiles.FindDescriptorByName(protoreflect.FullName(path.Base(service) + "." + name))
	switch method, ok := found.(protoreflect.MethodDescriptor); {
	case !ok:
		return unknownMethod
	case method.IsStreamingClient() || method.IsStreamingServer():
		return streamingMethod
	}
	return unaryMethod
}

// rpcStatus is the result of a call that has failed. Its JSON is an error of Connect.
type rpcStatus struct {
	number  int    // of the code
	Code    string `json:"code"`
	Message string `json:"message"`
}

// statusFor returns the equivalent of a refusal with an HTTP status.
func statusFor(httpStatus int, message string) rpcStatus {
	if httpStatus == http.StatusNotFound {
		return rpcStatus{5, "not_found", message}
	}
	return rpcStatus{14, "unavailable", message}
}

// respond writes a response that has only a status. It removes the status and the trailer that a handler has set.
func (p protocol) respond(w http.ResponseWriter, req *http.Request, s rpcStatus) {
	h := w.Header()
	removeStatus(h)
	maps.DeleteFunc(h, func(name string, _ []string) bool {
		return name == "Trailer" || strings.HasPrefix(name, http.TrailerPrefix)
	})
	h.Set("Content-Type", req.Header.Get("Content-Type"))
	if p == connectStream {
		p.finish(w, s)
		return
	}
	s.setFields(h, "")
	w.WriteHeader(http.StatusOK)
}

// finish appends a status to a response, in place of one that a handler has put in the trailer.
func (p protocol) finish(w http.ResponseWriter, s rpcStatus) {
	switch p {
	case grpcNative:
		removeStatus(w.Header())
		s.setFields(w.Header(), http.TrailerPrefix)
	case grpcWeb:
		writeFrame(w, flagWebTrailer, fmt.Appendf(nil, "grpc-status: %d\r\ngrpc-message: %s\r\n", s.number, url.PathEscape(s.Message)))
	case connectStream:
		end, _ := json.Marshal(map[string]rpcStatus{"error": s}) // it cannot fail
		writeFrame(w, flagEndStream, end)
	}
}

func (s rpcStatus) setFields(h http.Header, prefix string) {
	h[prefix+"Grpc-Status"] = []string{strconv.Itoa(s.number)}
	h[prefix+"Grpc-Message"] = []string{url.PathEscape(s.Message)}
}

func removeStatus(h http.Header) {
	maps.DeleteFunc(h, func(name string, _ []string) bool {
		name = strings.TrimPrefix(name, http.TrailerPrefix)
		return name == "Grpc-Status" || name == "Grpc-Message" || name == "Grpc-Status-Details-Bin"
	})
}

func writeFrame(w http.ResponseWriter, flags byte, content []byte) {
	prefix := binary.BigEndian.AppendUint32([]byte{flags}, uint32(len(content)))
	_, _ = w.Write(append(prefix, content...)) // it fails only if the client has left
}

// frames follows the frames of a body.
type frames struct {
	prefix    []byte // of the current frame, until it is complete
	remaining int64  // of its content
	messages  int
	hasStatus bool
}

// between reports whether no frame is incomplete.
func (f *frames) between() bool { return len(f.prefix) == 0 && f.remaining == 0 }

// advance consumes p, or with finishOnly no more than the rest of the current frame. It returns how
// many bytes that is.
func (f *frames) advance(p []byte, finishOnly bool) (n int) {
	for n < len(p) && !(finishOnly && f.between()) {
		if f.remaining > 0 {
			content := min(f.remaining, int64(len(p)-n))
			f.remaining -= content
			n += int(content)
			continue
		}
		f.prefix = append(f.prefix, p[n])
		if n++; len(f.prefix) < prefixBytes {
			continue
		}
		if f.prefix[0]&(flagEndStream|flagWebTrailer) != 0 {
			f.hasStatus = true
		} else {
			f.messages++
		}
		f.prefix, f.remaining = f.prefix[:0], int64(binary.BigEndian.Uint32(f.prefix[1:]))
	}
	return n
}
