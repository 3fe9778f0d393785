package harness

import (
	"bufio"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"time"
)

// pipeLog returns the file that a node's process writes its output to. The output
// is copied to the node's log, and a storage failure in it is recorded. It is a pipe
// because a process under the full-disk fault can't write to regular files. exited
// must be closed once cmd has been waited for; flush waits briefly for the last lines.
func (p *Processes) pipeLog(node, proc string, cmd *exec.Cmd, exited <-chan struct{}) (w *os.File, flush func(), err error) {
	log, err := os.OpenFile(filepath.Join(p.s.Dir, node+".log"), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
	if err != nil {
		return nil, nil, err
	}
	r, w, err := os.Pipe()
	if err != nil {
		log.Close()
		return nil, nil, err
	}
	copied := make(chan struct{})
	go func() {
		defer close(copied)
		defer log.Close()
		defer r.Close()
		for lines, recorded := bufio.NewReader(r), false; ; {
			line, err := lines.ReadString('\n')
			_, _ = log.WriteString(line) // keep reading, or the node would block
			if cause, failed := storageFailure(line); failed && !recorded {
				recorded = true
				change := p.r.Trouble(DiskFailure{Node: node, Proc: proc, What: cause})
				change(func(t *DiskFailure) { t.Said, t.Saying = t.At, strings.TrimSpace(line) })
				go func() {
					<-exited
					change(func(t *DiskFailure) { t.Ended, t.Killed = p.r.Now(), !cmd.ProcessState.Exited() })
				}()
			}
			if err != nil {
				return
			}
		}
	}()
	return w, func() {
		select {
		case <-copied:
		case <-time.After(100 * time.Millisecond): // its guard still has the pipe open
		}
	}, nil
}
