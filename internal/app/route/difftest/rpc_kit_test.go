package difftest

import (
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"

	"connectrpc.com/connect/v2"
	"connectrpc.com/connect/v2/connecthttp"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	pb "google.golang.org/grpc/interop/grpc_testing"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/miwnode/miwnode"
)

// This file gives the servers and clients of grpc-go and connect-go one interface.

var (
	unarySpec  = connect.Spec{Procedure: pb.TestService_UnaryCall_FullMethodName, StreamType: connect.StreamTypeUnary}
	duplexSpec = connect.Spec{Procedure: pb.TestService_FullDuplexCall_FullMethodName, StreamType: connect.StreamTypeBidi}
)

// answerFunc responds to a unary call, or to one message of a stream.
type answerFunc func(ctx context.Context, text string) (string, error)

// errRejected makes a server respond with FailedPrecondition.
var errRejected = errors.New("rejected")

// rpcServer returns a handler whose calls end with the trailer "end: yes", and a function that waits for them.
type rpcServer func(answerFunc) (handler http.Handler, stop func())

func (s rpcServer) serve(ctx context.Context, l *miwnode.Lease, answer answerFunc) error {
	handler, stop := s(answer)
	defer stop()
	return miwnode.Serve(ctx, l, handler)
}

func payload(text string) *pb.Payload { return &pb.Payload{Body: []byte(text)} }

// answerAll answers each message. A unary call has the same encoding as a stream with one message.
func answerAll(ctx context.Context, answer answerFunc, receive, send func(any) error) error {
	for {
		var req pb.SimpleRequest
		if err := receive(&req); errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return err
		}
		text, err := answer(ctx, string(req.GetPayload().GetBody()))
		if err == nil {
			err = send(&pb.SimpleResponse{Payload: payload(text)})
		}
		if err != nil {
			return err
		}
	}
}

func grpcServer(answer answerFunc) (http.Handler, func()) {
	s := grpc.NewServer(grpc.WaitForHandlers(true), grpc.UnknownServiceHandler(func(_ any, stream grpc.ServerStream) error {
		stream.SetTrailer(metadata.Pairs("end", "yes"))
		err := answerAll(stream.Context(), answer, stream.RecvMsg, stream.SendMsg)
		if err == errRejected {
			return status.Error(codes.FailedPrecondition, err.Error())
		}
		return err
	}))
	return s, s.Stop
}

func connectServer(answer answerFunc) (http.Handler, func()) {
	handler := func(ctx context.Context, _ connect.Spec, stream connect.ServerStream) error {
		info, _ := connect.CallInfoForServerContext(ctx)
		info.ResponseTrailer().Set("end", "yes")
		err := answerAll(ctx, answer, stream.Receive, stream.Send)
		if err == errRejected {
			return connect.NewError(connect.CodeFailedPrecondition, err.Error())
		}
		return err
	}
	s, mux := connect.NewServer(), http.NewServeMux()
	s.Register(connect.Method{Spec: unarySpec, Handler: handler}, connect.Method{Spec: duplexSpec, Handler: handler})
	connecthttp.Mount(mux, s)
	return mux, func() {}
}

// rpcClient sends the room in the metadata.
type rpcClient interface {
	unary(ctx context.Context, room, text string) (reply, trailer string, err error)
	stream(ctx context.Context, room string) (*rpcStream, error)
}

type rpcStream struct {
	send, receive func(any) error
	closeSend     func() error
	trailer       func() string
}

func (s *rpcStream) exchange(text string) (string, error) {
	s.send(&pb.SimpleRequest{Payload: payload(text)}) // next reports a failure
	return s.next()
}

func (s *rpcStream) next() (string, error) {
	var resp pb.SimpleResponse
	err := s.receive(&resp)
	return string(resp.GetPayload().GetBody()), err
}

func codeOf(err error) codes.Code {
	if e, ok := errors.AsType[*connect.Error](err); ok {
		return codes.Code(e.Code())
	}
	return status.Code(err)
}

type dialFunc func(ctx context.Context, addr string) (net.Conn, error)

type grpcClient struct{ conn *grpc.ClientConn }

func newGRPCClient(t testing.TB, dial dialFunc, addr string) rpcClient {
	conn, err := grpc.NewClient("passthrough:///"+addr, grpc.WithContextDialer(dial), grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	return grpcClient{conn}
}

func (c grpcClient) unary(ctx context.Context, room, text string) (string, string, error) {
	var trailer metadata.MD
	ctx = metadata.AppendToOutgoingContext(ctx, "room", room)
	resp, err := pb.NewTestServiceClient(c.conn).UnaryCall(ctx, &pb.SimpleRequest{Payload: payload(text)}, grpc.Trailer(&trailer))
	return string(resp.GetPayload().GetBody()), strings.Join(trailer["end"], ""), err
}

func (c grpcClient) stream(ctx context.Context, room string) (*rpcStream, error) {
	s, err := pb.NewTestServiceClient(c.conn).FullDuplexCall(metadata.AppendToOutgoingContext(ctx, "room", room))
	if err != nil {
		return nil, err
	}
	return &rpcStream{s.SendMsg, s.RecvMsg, s.CloseSend, func() string { return strings.Join(s.Trailer()["end"], "") }}, nil
}

type connectClient struct{ client *connect.Client }

func connectClientWith(options ...connecthttp.Option) func(testing.TB, dialFunc, string) rpcClient {
	return func(t testing.TB, dial dialFunc, addr string) rpcClient {
		transport := &http.Transport{Protocols: new(http.Protocols)}
		transport.Protocols.SetUnencryptedHTTP2(true)
		transport.DialContext = func(ctx context.Context, _, addr string) (net.Conn, error) { return dial(ctx, addr) }
		t.Cleanup(transport.CloseIdleConnections)
		return connectClient{connect.NewClient(connecthttp.NewTransport(&http.Client{Transport: transport}, "http://"+addr, options...))}
	}
}

func (c connectClient) unary(ctx context.Context, room, text string) (string, string, error) {
	ctx, info := connect.NewClientContext(ctx)
	info.RequestHeader().Set("room", room)
	var resp pb.SimpleResponse
	err := c.client.CallUnary(ctx, unarySpec, &pb.SimpleRequest{Payload: payload(text)}, &resp)
	return string(resp.GetPayload().GetBody()), info.ResponseTrailer().Get("end"), err
}

func (c connectClient) stream(ctx context.Context, room string) (*rpcStream, error) {
	ctx, info := connect.NewClientContext(ctx)
	info.RequestHeader().Set("room", room)
	s, err := c.client.CallClientStream(ctx, duplexSpec)
	if err != nil {
		return nil, err
	}
	context.AfterFunc(ctx, func() { s.Close() })
	return &rpcStream{s.Send, s.Receive, s.CloseSend, func() string { return info.ResponseTrailer().Get("end") }}, nil
}

func newH2CServer(handler http.Handler) *http.Server {
	server := &http.Server{Handler: handler, Protocols: new(http.Protocols)}
	server.Protocols.SetHTTP1(true)
	server.Protocols.SetUnencryptedHTTP2(true)
	return server
}

func roomOf(r *http.Request) string { return r.Header.Get("Room") }
