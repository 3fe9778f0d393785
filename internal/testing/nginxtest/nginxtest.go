// Package nginxtest runs the installed nginx in front of the nodes of a test.
package nginxtest

import (
	"cmp"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"net"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// Config describes a proxy.
type Config struct {
	Example string   // the path of deploy/nginx.conf
	Nodes   []string // the API addresses of up to three nodes
	// NodeCA is the file that verifies the nodes. Without it, the proxy reaches them in plain text.
	NodeCA string
	// Defaults removes the example's tuning, which leaves nginx's default limits, HTTP/1.0 to the
	// nodes, and a Host header that is not the client's.
	Defaults bool
	// Directives are added to the http block.
	Directives string
}

// Proxy is a running nginx.
type Proxy struct {
	URL      string // with TLS, HTTP/2 and a path prefix
	PlainURL string // the same without TLS
	CA       string // the file that verifies URL
}

// Find returns the path of nginx, or skips the test.
func Find(t testing.TB) string {
	t.Helper()
	for _, name := range []string{"nginx", "/usr/sbin/nginx"} {
		if path, err := exec.LookPath(name); err == nil {
			return path
		}
	}
	t.Skip("nginx is not installed")
	return ""
}

const mainConfig = `daemon off;
pid nginx.pid;
error_log error.log warn;
events { worker_connections 768; }
http {
access_log off;
client_body_temp_path tmp; proxy_temp_path tmp; fastcgi_temp_path tmp; uwsgi_temp_path tmp; scgi_temp_path tmp;
gzip on;
%s
%s
}
`

var (
	tuning   = regexp.MustCompile(`(?m) max_fails=0|^ *(keepalive|proxy_http_version|proxy_set_header|proxy_connect_timeout|client_max_body_size) .*`)
	upstream = regexp.MustCompile(`(?m)^ *server \S+:\d+(.*;)`)
	listen   = regexp.MustCompile(`(?m)^ *listen [^\s;]+(.*;)`)
)

// Start runs nginx on loopback ports, with a directory of its own, until the test ends.
func Start(t testing.TB, cfg Config) Proxy {
	t.Helper()
	binary, dir := Find(t), t.TempDir()
	example, err := os.ReadFile(cfg.Example)
	check(t, err)
	site := strings.Replace(string(example), "/etc/nginx/miwnode/ca.crt", cmp.Or(cfg.NodeCA, "proxy.crt"), 1)
	site = strings.ReplaceAll(site, "/etc/nginx/miwnode/", "")
	if cfg.NodeCA == "" {
		site = strings.Replace(site, "proxy_pass https:", "proxy_pass http:", 1)
	}
	if cfg.Defaults {
		site = tuning.ReplaceAllString(site, "")
	}
	site = upstream.ReplaceAllStringFunc(site, func(line string) (server string) {
		if len(cfg.Nodes) > 0 {
			server, cfg.Nodes = upstream.ReplaceAllString(line, "server "+cfg.Nodes[0]+"$1"), cfg.Nodes[1:]
		}
		return server
	})

	// nginx inherits its sockets, so no other test can take the ports.
	cmd := exec.Command(binary, "-p", dir, "-c", "nginx.conf", "-e", "error.log")
	cmd.Env = append(os.Environ(), "NGINX=3;4;")
	if os.Geteuid() == 0 { // the default user of workers cannot enter dir
		cmd.Args = append(cmd.Args, "-g", "user root;")
	}
	secure, plain := inheritListener(t, cmd), inheritListener(t, cmd)
	site = listen.ReplaceAllString(site, "listen "+secure+"$1 listen "+plain+";")
	check(t, os.WriteFile(filepath.Join(dir, "nginx.conf"), fmt.Appendf(nil, mainConfig, cfg.Directives, site), 0o600))
	writeCertificate(t, dir)
	check(t, cmd.Start())
	for _, f := range cmd.ExtraFiles {
		f.Close()
	}
	t.Cleanup(func() {
		_ = cmd.Process.Signal(os.Interrupt)
		_ = cmd.Wait()
		if log, _ := os.ReadFile(filepath.Join(dir, "error.log")); t.Failed() {
			t.Logf("nginx:\n%s", log[max(0, len(log)-5000):])
		}
	})
	return Proxy{URL: "https://" + secure + "/miw", PlainURL: "http://" + plain + "/miw", CA: filepath.Join(dir, "proxy.crt")}
}

// inheritListener passes a new listener to cmd, and returns its address.
func inheritListener(t testing.TB, cmd *exec.Cmd) string {
	l, err := net.ListenTCP("tcp4", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
	check(t, err)
	defer l.Close()
	f, err := l.File()
	check(t, err)
	cmd.ExtraFiles = append(cmd.ExtraFiles, f)
	return l.Addr().String()
}

// writeCertificate writes the self-signed certificate of package httptest, and its key.
func writeCertificate(t testing.TB, dir string) {
	s := httptest.NewTLSServer(nil)
	defer s.Close()
	key, err := x509.MarshalPKCS8PrivateKey(s.TLS.Certificates[0].PrivateKey)
	check(t, err)
	for name, block := range map[string]*pem.Block{
		"proxy.crt": {Type: "CERTIFICATE", Bytes: s.Certificate().Raw},
		"proxy.key": {Type: "PRIVATE KEY", Bytes: key},
	} {
		check(t, os.WriteFile(filepath.Join(dir, name), pem.EncodeToMemory(block), 0o600))
	}
}

func check(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
