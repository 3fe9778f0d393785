package apptest

import (
	"crypto/rand"
	"net"
	"os"
	"testing"

	"github.com/miwnode/miwnode"
)

func TestRun_NotifiesSystemdOnlyOnRequest(t *testing.T) {
	for _, notify := range []bool{false, true} {
		socket := &net.UnixAddr{Net: "unixgram", Name: "@" + rand.Text()}
		systemd, err := net.ListenUnixgram(socket.Net, socket)
		if err != nil {
			t.Fatal(err)
		}
		defer systemd.Close()
		first := make(chan string)
		go func() {
			message := make([]byte, 4096)
			n, _ := systemd.Read(message)
			first <- string(message[:n])
		}()
		t.Setenv("NOTIFY_SOCKET", socket.Name)
		stop := start(t, newLocal(t, func(c *miwnode.Config) { c.NotifySystemd = notify }, miwnode.FromEnv()))
		stop()

		// The program can still send messages of its own.
		if _, err := systemd.WriteTo([]byte("WATCHDOG=1"), &net.UnixAddr{Net: socket.Net, Name: os.Getenv("NOTIFY_SOCKET")}); err != nil {
			t.Fatal(err)
		}
		if got := <-first; (got != "WATCHDOG=1") != notify {
			t.Errorf("NotifySystemd is %v, and the first message is %q", notify, got)
		}
	}
}
