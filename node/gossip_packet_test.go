package node_test

import (
	"log/slog"
	"net"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/miwnode/miwnode/internal/testing/nodetest"
)

// Memberlist v0.6.0 reads six protocol versions from an alive message that has fewer.
func TestGossip_IgnoresAnAliveMessageWithTooFewVersions(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		logs := &logBuffer{}
		c := nodetest.New(t, nodetest.Config{Nodes: 1, Log: slog.New(slog.NewTextHandler(logs, &slog.HandlerOptions{Level: slog.LevelDebug}))})
		c.WaitReady()
		stranger := c.Net.Host("stranger")
		_, socket, err := stranger.Listen(stranger.IP() + ":9")
		must(t, err)
		defer socket.Close()
		to, err := net.ResolveUDPAddr("udp", c.Node(0).Addr())
		must(t, err)

		const alive = 4
		message := slices.Concat([]byte{alive, 0x83}, // a MessagePack map with three fields
			[]byte("\xabIncarnation\x01"), []byte("\xa4Node\xa1x"), []byte("\xa3Vsn\xa3\x01\x05\x02"))
		packet, err := memberlist.AddLabelHeaderToPacket(message, c.Node(0).ClusterID())
		must(t, err)
		_, err = socket.WriteTo(packet, to)
		must(t, err)
		time.Sleep(time.Second)

		if lines := logs.with("ignoring alive message for 'x'"); len(lines) != 1 {
			t.Errorf("the message is reported as %q, want one line", lines)
		}
		must(t, c.Node(0).ReadyErr())
	})
}
