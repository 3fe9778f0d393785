package route

import (
	"bytes"
	"io"
	"math/rand/v2"
	"testing"
	"testing/synctest"
	"time"
)

// Readers that share buffers must not see each other's bytes, wherever a source pauses.
func TestAheadReader_SharesNoBytes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		sizes := []int{0, 1, serverBuffer - 1, serverBuffer, serverBuffer + 1, copyBytes, aheadBytes - 1, aheadBytes, aheadBytes + 1, 3 * aheadBytes}
		type body struct {
			*aheadReader
			want []byte
			got  bytes.Buffer
		}
		random := rand.NewChaCha8([32]byte{})
		var bodies []*body
		for _, early := range sizes {
			for _, late := range sizes {
				r, w := io.Pipe()
				b := &body{aheadReader: &aheadReader{src: r}, want: make([]byte, early+late)}
				random.Read(b.want)
				go func() {
					w.Write(b.want[:early])
					time.Sleep(2 * aheadTime)
					w.Write(b.want[early:])
					w.Close()
				}()
				if b.fill(aheadTime); len(b.buf) != min(early, aheadBytes) || cap(b.buf) > min(max(2*early, serverBuffer), aheadBytes) {
					t.Errorf("of %d bytes, it has read %d into a buffer of %d", early, len(b.buf), cap(b.buf))
				}
				io.CopyN(&b.got, b, int64(len(b.buf)))
				bodies = append(bodies, b)
			}
		}
		for i, b := range bodies {
			if _, err := b.got.ReadFrom(b); err != nil || !bytes.Equal(b.got.Bytes(), b.want) || b.storage != nil {
				t.Errorf("body %d: got %d bytes for %d, and kept a buffer of %d: %v", i, b.got.Len(), len(b.want), cap(b.storage), err)
			}
		}
	})
}

// The prefix of a sender can exceed aheadBytes.
func TestAheadReader_FillTo(t *testing.T) {
	for _, size := range []int{0, 1, aheadBytes, aheadBytes + 1, 2 * aheadBytes} {
		for _, available := range []int{size / 2, size, size + 1} {
			a := &aheadReader{src: bytes.NewReader(make([]byte, available))}
			if a.fillTo(size); len(a.buf) != min(size, available) {
				t.Errorf("it has read %d bytes of %d, want at most %d", len(a.buf), available, size)
			}
			if n, err := io.Copy(io.Discard, a); err != nil || n != int64(available) {
				t.Errorf("got %d bytes of %d: %v", n, available, err)
			}
		}
	}
}
