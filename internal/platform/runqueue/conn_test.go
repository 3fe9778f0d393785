package runqueue

import (
	"errors"
	"io"
	"net"
	"os"
	"runtime"
	"sync"
	"testing"
	"time"
)

func pair(t *testing.T) (polled, peer net.Conn) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	if peer, err = net.Dial("tcp", l.Addr().String()); err != nil {
		t.Fatal(err)
	}
	if polled, err = l.Accept(); err != nil {
		t.Fatal(err)
	}
	polled = Wrap(polled)
	t.Cleanup(func() { polled.Close(); peer.Close() })
	return polled, peer
}

// A read that began before polling did moves to the poller, and ends as any other read.
func TestConn_ReadEnds(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("sockets are polled only on Linux")
	}
	for want, end := range map[error]func(c, peer net.Conn){
		nil:                    func(_, peer net.Conn) { peer.Write([]byte{1}) },
		io.EOF:                 func(_, peer net.Conn) { peer.Close() },
		net.ErrClosed:          func(c, _ net.Conn) { c.Close() },
		os.ErrDeadlineExceeded: func(c, _ net.Conn) { c.SetDeadline(time.Now().Add(20 * time.Millisecond)) },
	} {
		c, peer := pair(t)
		done := make(chan error)
		go func() {
			_, err := c.Read(make([]byte, 1))
			done <- err
		}()
		runtime.Gosched()
		stop := sockets.start()
		for !c.(*polledConn).waiting.Load() {
			runtime.Gosched()
		}
		end(c, peer)
		if err := <-done; !errors.Is(err, want) {
			t.Errorf("Read: %v, want %v", err, want)
		}
		stop()
	}
}

func TestConn_PollingStartsAndStopsUnnoticed(t *testing.T) {
	c, peer := pair(t)
	go io.Copy(peer, peer)
	var wg sync.WaitGroup
	t.Cleanup(wg.Wait)
	for range 2 {
		wg.Go(func() {
			for t.Context().Err() == nil {
				sockets.start()()
			}
		})
	}
	for i := range 300 {
		b := []byte{byte(i)}
		if _, err := c.Write(b); err != nil {
			t.Fatal(err)
		}
		b[0]++
		if _, err := io.ReadFull(c, b); err != nil || b[0] != byte(i) {
			t.Fatalf("read %d: %v, %v", i, b, err)
		}
	}
}
