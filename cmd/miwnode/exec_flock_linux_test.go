package main

import (
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"
)

// wrappedShell returns bash in a new directory and Unix session. $X is the prefix that runs a
// command under the wrapper, which is "flock" or "exec".
func wrappedShell(ctx context.Context, t *testing.T, n *nodeProcess, wrapper string, args ...string) *exec.Cmd {
	t.Helper()
	for _, tool := range []string{"bash", "flock"} {
		if _, err := exec.LookPath(tool); err != nil {
			t.Skip(err)
		}
	}
	like := n.commandLine.command(ctx)
	cmd := exec.CommandContext(ctx, "bash", args...)
	cmd.Dir, cmd.SysProcAttr = t.TempDir(), &syscall.SysProcAttr{Setsid: true}
	flock, _ := exec.LookPath("flock")
	x, nested := flock+" -o "+cmd.Dir+"/lock", flock+" -o "+cmd.Dir+"/lock2" // -o keeps the lock file from the command
	if wrapper == "exec" {
		x = fmt.Sprintf("%s exec --key %x --", like.Path, t.Name())
		nested = fmt.Sprintf("env MIW_TEST_MAIN=1 %s exec --key inner%x --", like.Path, t.Name())
	}
	cmd.Env = append(like.Env, "X="+x, "Y="+nested, "LC_ALL=C", "TERM=dumb", "PS1=$ ", "HISTFILE=")
	return cmd
}

// A command sees the same under exec as under flock(1), and its caller gets the same status.
func TestProcess_ExecMatchesFlock(t *testing.T) {
	n := newCLI(t).startNode("miw-data", "--bind", "127.0.0.1:0")
	for _, test := range []struct {
		name, script string
		has          string // part of the output under flock, to show that the script works
		differs      string // the output under exec, for the documented differences
	}{
		{name: "arguments", script: `$X printf '[%s]' $'caf\xe9' '' ' a  b ' $'\n' --ttl '<&>' $'\xe2\x80\xa8'`, has: "[caf\xe9][]"},
		{name: "argv0", script: `ln -s /bin/sh $'s\xe9\t'; PATH=$PATH:. $X $'s\xe9\t' -c 'cat /proc/$$/cmdline'`, has: "s\xe9\t\x00-c"},
		{name: "environment", script: `env $'A=caf\xe9' $'\xe9=1' B= 'C=x=y' GOGC=7 GOMAXPROCS=3 GODEBUG=x=1 $X env | grep -av '^\(MIW_\|X=\|Y=\|PWD=\)'`, has: "A=caf\xe9\n"},
		{name: "no PATH", script: `env -u PATH $X echo found`, has: "found"},
		{name: "directory", script: `mkdir $'d\xe9'; cd $'d\xe9'; $X pwd -P | sed 's,.*/,,'`, has: "d\xe9"},
		{name: "removed directory", script: `mkdir d; cd d; rmdir ../d; $X readlink /proc/self/cwd | sed 's,.*/,,'`, has: "d (deleted)"},
		{name: "umask", script: `umask 027; $X sh -c umask`, has: "0027"},
		{name: "limits", script: `ulimit -Sn 200 -Sc 0 -Ss 4096 -St 999; $X cat /proc/self/limits`, has: " 200 "},
		{name: "scheduling", script: `echo 300 >/proc/self/oom_score_adj; nice -n 7 ionice -c3 chrt -b 0 taskset 1 $X sh -c 'nice; ionice; chrt -p $$ | cut -d: -f2; grep Cpus_allowed /proc/$$/status; cat /proc/$$/oom_score_adj /proc/$$/timerslack_ns /proc/$$/personality'`, has: "SCHED_BATCH"},
		{name: "credentials", script: `setpriv --no-new-privs $X sh -c 'grep -E "^(Uid|Gid|Groups|Cap|NoNewPrivs|Seccomp)" /proc/$$/status; cat /proc/$$/cgroup; readlink /proc/$$/ns/*'`, has: "NoNewPrivs:\t1"},
		{name: "descriptors", script: `echo in >in; $X bash -c 'cat <&3; echo out >&4; cat <&100; ls /proc/$$/fd' 3<in 4>&1 100<in`, has: "in\nout\nin\n"},
		{name: "many descriptors", script: `for i in {10..400}; do eval "exec $i</dev/null"; done; $X ls /proc/self/fd | wc -l`, has: "395"},
		{name: "process substitution", script: `$X cat <(echo a) <(echo b)`, has: "a\nb\n"},
		{name: "file offset", script: `printf abcdef >f; { $X dd bs=2 count=1 status=none; echo; cat; } <f`, has: "ab\ncdef"},
		{name: "descriptor flags", script: `: | { dd iflag=nonblock count=0 status=none; $X grep -h flags /proc/self/fdinfo/0 /proc/self/fdinfo/5 5>>log; }`, has: "04000"},
		{name: "binary streams", script: `printf '\0\377\r\n' | $X sh -c 'cat; echo err >&2' 2>err | od -An -tx1; cat err`, has: "00 ff 0d 0a\nerr"},
		{name: "closed pipe", script: `$X yes | head -1; echo ${PIPESTATUS[0]}`, has: "y\n141"},
		{name: "default signals", script: `$X grep ^Sig[BI] /proc/self/status`, has: "SigIgn"},
		{name: "ignored signals", script: `trap '' HUP INT TSTP TTIN TTOU; $X grep SigIgn /proc/self/status`, has: "380003"},
		{name: "blocked signals", script: `env --block-signal=USR1,ALRM $X grep SigBlk /proc/self/status`, has: "2200"},
		{name: "nohup", script: `mkfifo up go; nohup $X sh -c ': >up; : <go; echo done' 2>&1 & : <up; kill -HUP $!; : >go; wait $!; echo $?`, has: "done\n0"},
		{name: "exit status", script: `for s in 'exit 0' 'exit 1' 'exit 75' 'exit 130' 'exit 255' 'kill -KILL $$' 'kill -INT $$' 'kill -SEGV $$'; do $X sh -c "ulimit -c 0; $s"; echo $?; done`, has: "255\n137\n130\n139"},
		{name: "script without #!", script: `echo 'echo "$0 $1"' >s; chmod +x s; $X ./s a`, has: "./s a"},
		{name: "descendants finish", script: `$X bash -c 'seq 300000 | tee >(sleep 0.3; sort | gzip >o.gz) >/dev/null; exit 3' | cat; echo ${PIPESTATUS[0]}; zcat o.gz | wc -l`, has: "3\n300000"},
		{name: "daemon finishes", script: `$X sh -c 'env -i setsid -f sh -c "sleep 0.3; echo late"' | cat`, has: "late"},

		{name: "not found", script: `touch plain; for c in ./none ./plain; do $X $c 2>/dev/null; echo $?; done`, has: "69", differs: "127\n126\n"},
		{name: "process group", script: `$X sh -c 'set -- $(cat /proc/$$/stat); test $5 = $$ && echo own || echo shared'`, has: "shared", differs: "own\n"},
		{name: "other ignored signals", script: `trap '' TERM PIPE; $X sh -c 'kill $$; echo ignored'; echo $?`, has: "ignored\n0", differs: "143\n"},
		{name: "secret", script: `MIW_SECRET=s $X sh -c 'echo "[$MIW_SECRET]"'`, has: "[s]", differs: "[]\n"},
		{name: "nested lease", script: `$X $Y env | grep -c ^MIW_TOKEN=`, has: "0", differs: "1\n"},
	} {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			run := func(wrapper string) string {
				ctx, cancel := context.WithTimeout(t.Context(), limit)
				defer cancel()
				cmd := wrappedShell(ctx, t, n, wrapper, "-c", test.script)
				cmd.WaitDelay = limit
				out, _ := cmd.CombinedOutput()
				return string(out)
			}
			want := run("flock")
			if !strings.Contains(want, test.has) {
				t.Fatalf("under flock, the output lacks %q:\n%s", test.has, want)
			}
			if test.differs != "" {
				want = test.differs
			}
			if got := run("exec"); got != want {
				t.Errorf("got  %q\nwant %q", got, want)
			}
		})
	}
}

// terminal is an interactive bash on a pseudo-terminal.
type terminal struct {
	*running
	pty *os.File
}

func startTerminal(t *testing.T, n *nodeProcess, wrapper string) terminal {
	t.Helper()
	pty, err := os.OpenFile("/dev/ptmx", os.O_RDWR|unix.O_NOCTTY, 0)
	if err != nil {
		t.Skip(err)
	}
	var number uint32
	conn, _ := pty.SyscallConn()
	conn.Control(func(fd uintptr) {
		if err = unix.IoctlSetPointerInt(int(fd), unix.TIOCSPTLCK, 0); err == nil {
			number, err = unix.IoctlGetUint32(int(fd), unix.TIOCGPTN)
		}
	})
	if err != nil {
		t.Fatal(err)
	}
	tty, err := os.OpenFile(fmt.Sprint("/dev/pts/", number), os.O_RDWR|unix.O_NOCTTY, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer tty.Close()
	cmd := wrappedShell(context.Background(), t, n, wrapper, "--norc", "--noediting", "-ib")
	cmd.Stdin, cmd.Stdout, cmd.Stderr, cmd.SysProcAttr.Setctty = tty, tty, tty, true
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	p := &running{t: t, line: "bash with " + wrapper, cmd: cmd, done: make(chan struct{}), read: make(chan struct{}), wake: make(chan struct{})}
	go func() {
		defer close(p.read)
		_, _ = io.Copy(p, pty)
	}()
	t.Cleanup(func() {
		pty.Close() // a hangup ends the shell and its jobs
		<-p.read
		_ = cmd.Process.Signal(syscall.SIGHUP)
		_ = cmd.Wait()
	})
	return terminal{p, pty}
}

// converse alternates between typing and waiting for output.
func (term terminal) converse(steps ...string) {
	term.t.Helper()
	for i, step := range steps {
		if i%2 == 1 {
			term.says(step)
		} else if _, err := term.pty.WriteString(step); err != nil {
			term.t.Fatal(err)
		}
	}
}

// The same keys have the same effect under exec as under flock(1). The terminal echoes the
// input, so the expected output is always computed: $((1+1)) or a variable.
func TestProcess_ExecMatchesFlock_Terminal(t *testing.T) {
	n := newCLI(t).startNode("miw-data", "--bind", "127.0.0.1:0")
	const (
		ctrlC, ctrlZ = "\x03", "\x1a"
		define       = `export ASK='echo ask$((1+1)) >/dev/tty; read a </dev/tty; echo "got $a"' ` +
			`TWICE='read a; echo "got $a"; read a; echo "got $a"' WAIT='echo wait$((1+1)); exec sleep 100'` + "\n"
		status = "echo status $?\n"
		// Bash reports a job as stopped when the wrapper is. Until the command has stopped too, it
		// can read what is typed for bash.
		awaitStop = `until grep -q '^State:.T' /proc/$(cat reader)/status; do sleep 0.01; done; echo stopped$((1+1))` + "\n"
	)
	for name, steps := range map[string][]string{
		"prompt":                   {`$X sh -c "$ASK" </dev/null; ` + status, "ask2", "yes\n", "got yes", "", "status 0"},
		"prompt in a script":       {`sh -c '$X sh -c "$ASK"; read b; echo "then $b"'` + "\n", "ask2", "yes\n", "got yes", "more\n", "then more"},
		"prompt in a pipeline":     {`$X sh -c "$ASK; sleep 0.3" | sh -c 'head -1; read b </dev/tty; echo "then $b"'; ` + status, "ask2", "yes\n", "got yes", "more\n", "then more", "", "status 0"},
		"prompt when nested":       {`sh -c '$X $Y sh -c "$ASK"; echo status $?'` + "\n", "ask2", "yes\n", "got yes", "", "status 0"},
		"prompt in a substitution": {`x=$($X sh -c "$ASK"); echo "[$x]"` + "\n", "ask2", "yes\n", "[got yes]"},
		"password":                 {`sh -c '$X sh -c "stty -echo; $ASK; stty echo"; :'` + "\n", "ask2", "secret\n", "ask2\r\ngot secret"},
		"in the foreground":        {`$X sh -c 'set -- $(cat /proc/$$/stat); echo difference $(($5-$8))'` + "\n", "difference 0"},
		"cannot be run":            {`echo '#!/none' >s; chmod +x s; $X ./s; read b; echo "then $b"` + "\n", "./s", "more\n", "then more"},
		"Ctrl-C":                   {`$X sh -c "$WAIT"` + "\n", "wait2", ctrlC, "^C", status, "status 130"},
		"Ctrl-C is seen once":      {`$X bash -c 'trap "n=\$((n+1))" INT; echo wait$((1+1)); until ((n)); do sleep 0.05; done; sleep 0.2; echo count $n' | (trap '' INT; cat)` + "\n", "wait2", ctrlC, "count 1"},
		"Ctrl-C ends a script":     {`bash -c 'while :; do $X sh -c "$WAIT"; done'` + "\n", "wait2", ctrlC, "^C", status, "status 130"},
		"Ctrl-C after a prompt":    {`bash -c 'while :; do $X sh -c "$ASK; $WAIT"; done'` + "\n", "ask2", "yes\n", "wait2", ctrlC, "^C", status, "status 130"},
		"SIGINT for exec alone":    {`echo 'echo $$ >pid; exec $X sh -c "$ASK; kill -INT \$(cat pid); exec sleep 1"' >s; sh -c 'sh s; echo after$((1+1))'` + "\n", "ask2", "yes\n", "after2"},
		"Ctrl-Z":                   {`$X sh -c "echo \$\$ >reader; $TWICE"; ` + awaitStop + "1\n", "got 1", ctrlZ, "Stopped", "", "stopped2", "fg; " + status + "2\n", "got 2", "", "status 0"},
		"Ctrl-Z in a pipeline":     {`mkfifo f; $X sh -c 'echo wait$((1+1)); read a <f; echo "got $a"' | cat` + "\n", "wait2", ctrlZ, "Stopped", "bg; echo yes >f\n", "got yes"},
		"background read":          {`$X sh -c "$ASK" &` + "\n", "Stopped", "fg; " + status + "yes\n", "got yes", "", "status 0"},
		"window size":              {`$X sh -c 'trap "stty size; exit" WINCH; echo wait$((1+1)); while :; do sleep 0.05; done' | (head -1; stty rows 7 </dev/tty; cat)` + "\n", "7 0"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			for _, wrapper := range []string{"flock", "exec"} {
				term := startTerminal(t, n, wrapper)
				term.converse(define, "$ ")
				term.converse(steps...)
			}
		})
	}
	t.Run("terminal returns from a killed job", func(t *testing.T) {
		t.Parallel()
		term := startTerminal(t, n, "exec")
		term.converse(`echo 'sh -c "kill -9 \$PPID; exec sleep 100"; :' >rc; sh -c '$X bash --norc -ic ". ./rc"; read b; echo "then $b"'`+"\n", "left running", "more\n", "then more")
	})
	t.Run("suspended past the TTL", func(t *testing.T) {
		t.Parallel()
		term := startTerminal(t, n, "exec")
		term.converse(define+`${X% --} --ttl 2s -- sh -c "echo \$\$ >pid; $WAIT"`+"\n", "wait2", ctrlZ, "Stopped",
			`$X sh -c 'kill -0 $(cat pid) 2>/dev/null; echo old $?'`+"\n", "old 1", "fg; "+status, "status 75")
	})
}

// exec names the descendants that it has to stop, and holds the lease until they are gone.
func TestProcess_ExecLinger(t *testing.T) {
	c := newCLI(t)
	n := c.startNode("miw-data", "--bind", "127.0.0.1:0")
	c.run("exec", "--key", "k", "--linger", "300ms", "--", "sh", "-c", "sleep 100 & echo $! >left; exit 3").ends(3).
		complains(fmt.Sprintf(`"sleep" (pid %d)`, c.pidIn("left")), "--linger")
	if !gone(c.pidIn("left")) {
		t.Error("the descendant outlived exec")
	}

	e := c.start("exec", "--key", "k", "--linger", "1h", "--", "sh", "-c", `p=$$; (while grep -qv ') Z' /proc/$p/stat; do sleep 0.02; done; echo alone; exec sleep 100) &`)
	e.says("alone")
	if holder, _ := n.holder("k"); holder == "" {
		t.Error("the lease is free while a descendant runs")
	}
	e.signal(syscall.SIGINT)
	e.ends(130)
	e.says("left running")

	// The program has longer than the stop budget, although its script exits at once.
	c.write("program", `trap 'sleep 0.6 && echo finished; exit' TERM; sleep 0.02; echo began; while :; do sleep 0.02; done`)
	e = c.start("exec", "--key", "k", "--ttl", "2s", "--linger", "0s", "--", "sh", "-c", "sh program; :")
	e.says("began")
	e.signal(syscall.SIGTERM)
	e.ends(143)
	e.says("finished")
}
