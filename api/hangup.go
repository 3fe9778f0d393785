package api

import (
	"context"
	"net"
	"syscall"
	"time"
)

// hangUpCheckInterval is how often a waiting request checks that its client is still
// connected.
const hangUpCheckInterval = time.Second

type connKey struct{}

// ConnContext should be set as the ConnContext of an http.Server that serves [Handler]. It
// lets a waiting acquire detect a client that disconnects after it has begun to send another
// request, which net/http does not notice. [Server] sets it. It has an effect only on Linux.
func ConnContext(ctx context.Context, conn net.Conn) context.Context {
	return context.WithValue(ctx, connKey{}, conn)
}

// hungUp reports whether the client has closed the request's connection.
func hungUp(ctx context.Context) (gone bool) {
	conn, _ := ctx.Value(connKey{}).(net.Conn)
	socket, ok := socketOf(conn).(syscall.Conn)
	if !ok {
		return false
	}
	raw, err := socket.SyscallConn()
	if err != nil {
		return false
	}
	err = raw.Control(func(fd uintptr) { gone = peerClosed(fd) })
	return err == nil && gone
}
